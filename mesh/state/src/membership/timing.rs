//! Timeouts and intervals of the membership protocol.

use std::time::Duration;

/// Heartbeat and probe timing for one class of link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WatchTiming {
    /// Interval at which a node sends heartbeats to its watchers.
    pub heartbeat: Duration,
    /// Time without contact after which a node probes a peer whose heartbeats it monitors. It is the
    /// heartbeat interval plus a margin for delivery.
    pub patience: Duration,
    /// Number of consecutive probes that must fail before the node counts as missing.
    pub attempts: u8,
    /// Minimum timeout of one probe. Twice the measured round-trip time is used if that is longer.
    pub timeout_min: Duration,
}

/// Timeouts and intervals of the membership protocol. The defaults suit a LAN, and timeouts grow
/// automatically with the measured round-trip time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timing {
    /// Watcher timing for links with a round-trip time below [`Timing::wan_from`].
    pub lan: WatchTiming,
    /// Watcher timing for wide-area links.
    pub wan: WatchTiming,
    /// Round-trip time at or above which a link counts as wide-area.
    pub wan_from: Duration,
    /// Probe timeout while no round-trip time has been measured.
    pub timeout_unmeasured: Duration,
    /// Time for which a watcher's report that a node is unresponsive stays valid.
    pub verdict_window: Duration,
    /// Maximum time to wait for an unresponsive watcher. After this time, the decision whether another member
    /// is down is made without that watcher's report.
    pub unreachable_grace: Duration,
    /// SWIM's probe period.
    pub swim_period: Duration,
    /// Minimum timeout of a direct SWIM probe. Three round trips are used if that is longer.
    pub swim_timeout_min: Duration,
    /// Minimum time from SWIM suspecting a member until SWIM declares it down.
    pub swim_suspicion: Duration,
    /// SWIM's gossip period. Nothing is sent while there are no updates.
    pub gossip_period: Duration,
    /// Threshold for detecting a process freeze: if a timer fires at least this late, the node assumes that
    /// its process was frozen.
    pub late_wake: Duration,
    /// Time after a process freeze during which no member is declared down.
    pub thaw_grace: Duration,
    /// Time window for detecting this node's own isolation. Peers declared down within this window count as
    /// having been lost together.
    pub doubt_window: Duration,
    /// Maximum time for which this node postpones declaring members down while it suspects that it is
    /// isolated.
    pub doubt_max: Duration,
    /// Interval at which one down peer is probed, in case a partition has healed.
    pub down_probe_period: Duration,
    /// Initial backoff between announcements to a node that has not responded.
    pub announce_min: Duration,
    /// Maximum backoff between announcements.
    pub announce_max: Duration,
    /// Minimum interval between increases of this node's generation. The node increases its generation when a
    /// peer reports it as down.
    pub renewal_spacing: Duration,
    /// Cooldown for each peer that reports this node as down. During the cooldown, further reports from that
    /// peer alone do not increase this node's generation.
    pub accuser_cooldown: Duration,
    /// Minimum interval at which a changed load report is sent to one peer.
    pub load_spacing: Duration,
    /// Interval at which an unchanged load report is resent, in case it was lost.
    pub load_refresh: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        let (ms, s) = (Duration::from_millis, Duration::from_secs);
        Self {
            // Heartbeats arrive before a watcher of the previous version probes, at 750 ms and 2 s. Four
            // short attempts take one second, as two attempts of 500 ms would.
            lan: WatchTiming { heartbeat: ms(700), patience: ms(780), attempts: 4, timeout_min: ms(250) },
            wan: WatchTiming { heartbeat: ms(1_900), patience: ms(2_200), attempts: 4, timeout_min: ms(500) },
            wan_from: ms(50),
            timeout_unmeasured: s(1),
            verdict_window: s(5),
            unreachable_grace: s(2),
            swim_period: s(5),
            swim_timeout_min: ms(500),
            swim_suspicion: s(4),
            gossip_period: ms(500),
            late_wake: s(1),
            thaw_grace: s(2),
            doubt_window: s(30),
            doubt_max: s(20),
            down_probe_period: s(10),
            announce_min: s(1),
            announce_max: s(30),
            renewal_spacing: s(2),
            accuser_cooldown: s(30),
            load_spacing: s(2),
            load_refresh: s(10),
        }
    }
}

impl Timing {
    pub(super) fn watch_timing_for_rtt(&self, rtt: Option<Duration>) -> WatchTiming {
        match rtt {
            None => WatchTiming { timeout_min: self.timeout_unmeasured, ..self.lan },
            Some(rtt) if rtt >= self.wan_from => self.wan,
            Some(_) => self.lan,
        }
    }

    /// Returns the timeout of one probe to a watched node.
    pub(super) fn watcher_probe_timeout(&self, rtt: Option<Duration>) -> Duration {
        self.watch_timing_for_rtt(rtt).timeout_min.max(rtt.unwrap_or_default().saturating_mul(2))
    }

    /// Returns roughly how long a node must be unresponsive before a watcher reports it. A report is
    /// considered false if this node has seen the reported node within that time.
    pub(super) fn silence_before_unresponsive_report(&self, rtt: Option<Duration>) -> Duration {
        let rtt = rtt.unwrap_or_default();
        let silence = self
            .watcher_probe_timeout(Some(rtt))
            .saturating_mul(u32::from(self.watch_timing_for_rtt(Some(rtt)).attempts));
        silence / 4 * 3
    }

    /// Returns the timeout of a direct SWIM probe.
    pub(super) fn swim_probe_timeout(&self, rtt: Option<Duration>) -> Duration {
        self.swim_timeout_min.max(rtt.unwrap_or_default().saturating_mul(3))
    }
}
