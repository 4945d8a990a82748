//! A congestion controller that keeps one bandwidth-delay product (BDP) and a short queue in flight.
//!
//! It models the path as BBR does, by its highest delivery rate and its round-trip time (RTT) without
//! a queue. Unlike BBR it acts through the window alone, because quinn derives the pacing rate from
//! the window. It reads no clock and draws no random numbers.

use super::rate::DeliveryRate;
use super::samples::RttSamples;
use quinn::congestion::Controller;
use quinn_proto::RttEstimator;
use std::any::Any;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Interval at which a window-limited flow drains the bottleneck's queue to remeasure the RTT.
pub(super) const QUEUE_DRAIN_PERIOD: Duration = Duration::from_secs(10);
/// Minimum time for which a flow holds its reduced window to drain the bottleneck's queue. It is long enough
/// to cover the clock offset between nodes that share a bottleneck.
const QUEUE_DRAIN_HOLD_MIN: Duration = Duration::from_millis(100);
/// The fraction of the bandwidth-delay product that a flow keeps in flight while it drains the bottleneck's
/// queue.
const QUEUE_DRAIN_BDP_FRACTION: f64 = 0.75;
/// The range within which the base RTT counts as stable, as a ratio of its value after a queue drain to its
/// value before. Outside this range the bottleneck's queue may not be empty, so the drain is repeated.
const STABLE_BASE_RTT_RATIO: Range<f64> = 0.8..1.5;
/// Maximum ratio of the mean RTT to the lowest RTT sample that jitter alone can explain. Any excess is
/// attributed to queueing.
const JITTER_RTT_RATIO_MAX: f64 = 1.5;
/// Threshold for detecting a collapse in bandwidth, as a fraction of the peak estimate. Below it, the flow
/// drains the bottleneck's queue early to remeasure the RTT, because a longer RTT may have caused the drop.
const BANDWIDTH_COLLAPSE_THRESHOLD: f64 = 0.25;
/// Lower limit of the modelled RTT. Shorter RTTs are dominated by scheduling and batching in the two hosts.
const RTT_FLOOR: Duration = Duration::from_millis(5);

const INITIAL_WINDOW_PACKETS: u64 = 10;
const WINDOW_PACKETS_MIN: u64 = 4;
/// Maximum congestion window, in packets. The limit exists because quinn closes a connection when a stream's
/// received data has more than 1,024 gaps, and each gap takes two packets.
const WINDOW_PACKETS_MAX: u64 = 2048;
/// The growth of the RTT, as a fraction of the base RTT, at which the congestion controller leaves its
/// startup phase.
const STARTUP_RTT_GROWTH_MAX: f64 = 0.125;
/// Congestion window threshold for fast startup, in bytes. Below it, the startup phase grows the window by
/// two bytes per acknowledged byte instead of one.
const FAST_STARTUP_WINDOW_BYTES: u64 = 512 * 1024;
/// Scale parameter for the number of bytes that a flow aims to keep queued at the bottleneck. That target is
/// the geometric mean of this value and the flow's bandwidth-delay product.
const TARGET_QUEUE_SCALE_BYTES: f64 = 16.0 * 1024.0;
/// Upper limit on the RTT in the formula for a flow's target queue size at the bottleneck. A longer RTT is
/// clamped to this value.
const TARGET_QUEUE_RTT_CAP: Duration = Duration::from_millis(200);
/// Maximum sustained loss, as a fraction of the delivered bytes, that is treated as random loss rather than
/// congestion.
const SUSTAINED_LOSS_TOLERANCE: f64 = 0.04;
/// Maximum burst of loss, as a fraction of the congestion window, that is treated as random loss rather than
/// congestion. Three more packets are tolerated on top of it.
const BURST_LOSS_TOLERANCE: f64 = 0.02;
/// The back-off factor for loss caused by congestion: the window is reduced to this fraction of the bytes
/// that the path delivered in one RTT.
const LOSS_BACKOFF_FACTOR: f64 = 0.9;
/// Maximum number of QUIC loss probe packets that are assumed to be in flight in addition to the congestion
/// window. quinn sends two per probe timeout.
const LOSS_PROBE_PACKETS_MAX: u64 = 64;

/// The congestion controller of one connection. Clones share only the restart flag.
#[derive(Debug, Clone)]
pub(super) struct BdpController {
    restart_requested: Arc<AtomicBool>,
    mtu: u64,
    next_queue_drain_at: Instant,
    /// An upper estimate of the bytes in flight. quinn reports the exact number only with an acknowledgement.
    bytes_in_flight: u64,
    bytes_in_flight_at_last_ack: u64,
    /// Bytes in flight on earlier paths. They do not count against the window of this path.
    old_path_bytes_in_flight: u64,
    /// The packets covered by the acknowledgement that quinn is currently reporting.
    ack_batch: AckBatch,
    path_model: PathModel,
}

impl BdpController {
    /// Creates a controller that first drains the bottleneck's queue at `first_drain`, and then every
    /// [`QUEUE_DRAIN_PERIOD`].
    pub(super) fn new(now: Instant, mtu: u64, first_drain: Instant) -> Self {
        Self {
            restart_requested: Arc::default(),
            mtu,
            next_queue_drain_at: first_drain,
            bytes_in_flight: 0,
            bytes_in_flight_at_last_ack: 0,
            old_path_bytes_in_flight: 0,
            ack_batch: AckBatch::default(),
            path_model: PathModel::new(now, INITIAL_WINDOW_PACKETS * mtu),
        }
    }

    /// Requests that the congestion controller discard its model of the network path. The request also
    /// reaches the original controller if this is a clone.
    pub(super) fn request_restart(&self) {
        self.restart_requested.store(true, Ordering::Relaxed);
    }

    fn restart_if_requested(&mut self, now: Instant) {
        if self.restart_requested.load(Ordering::Relaxed) {
            self.restart_requested.store(false, Ordering::Relaxed);
            self.old_path_bytes_in_flight = self.bytes_in_flight;
            self.ack_batch = AckBatch::default();
            self.path_model = PathModel::new(now, self.initial_window());
        }
    }

    fn advance_queue_drain_timer_if_due(&mut self, now: Instant) -> bool {
        let Some(late) = now.checked_duration_since(self.next_queue_drain_at) else { return false };
        let into_period = Duration::from_nanos((late.as_nanos() % QUEUE_DRAIN_PERIOD.as_nanos()) as u64);
        self.next_queue_drain_at = now + (QUEUE_DRAIN_PERIOD - into_period);
        true
    }
}

impl Controller for BdpController {
    fn on_sent(&mut self, now: Instant, bytes: u64, _: u64) {
        self.restart_if_requested(now);
        // `bytes` includes ACK-only packets, which never count as in flight.
        let possible =
            self.window().max(self.bytes_in_flight_at_last_ack) + LOSS_PROBE_PACKETS_MAX * self.mtu;
        self.bytes_in_flight = (self.bytes_in_flight + bytes).min(possible);
        self.path_model.delivery_rate.on_sent(now, self.path_model.modelled_rtt());
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool, rtt: &RttEstimator) {
        self.restart_if_requested(now);
        if sent < self.path_model.created_at {
            self.old_path_bytes_in_flight = self.old_path_bytes_in_flight.saturating_sub(bytes);
            return;
        }
        // The peer delays the acknowledgement of a lone packet. quinn's estimate excludes that delay.
        let elapsed = now.duration_since(sent);
        let sample =
            if app_limited && self.path_model.base_rtt.is_some() { elapsed.min(rtt.get()) } else { elapsed };
        self.ack_batch.acked_bytes += bytes;
        self.ack_batch.rtt_samples.add(sample);
        self.ack_batch.newest_packet =
            Some(NewestAckedPacket { sent_at: sent, rtt: elapsed, smoothed_rtt: rtt.get() });
        self.path_model.on_rtt_sample(sent, sample);
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, app_limited: bool, _: Option<u64>) {
        self.restart_if_requested(now);
        (self.bytes_in_flight, self.bytes_in_flight_at_last_ack) = (in_flight, in_flight);
        self.old_path_bytes_in_flight = self.old_path_bytes_in_flight.min(in_flight);
        let batch = std::mem::take(&mut self.ack_batch);
        let Some(newest) = batch.newest_packet else { return };
        if self.path_model.base_rtt.is_some() {
            // The first acknowledgement on this path made quinn declare the older packets lost.
            self.old_path_bytes_in_flight = 0;
        }
        let in_flight = in_flight - self.old_path_bytes_in_flight;
        let is_busy = !app_limited && in_flight + batch.acked_bytes >= self.path_model.window_bytes / 2;
        let drain_is_due = is_busy && self.advance_queue_drain_timer_if_due(now);
        self.path_model.record_ack_batch(now, &batch, newest, is_busy);
        match self.path_model.phase {
            CongestionPhase::Startup if !app_limited => {
                self.path_model.continue_startup(batch.acked_bytes, newest, self.mtu)
            }
            CongestionPhase::Startup => {}
            CongestionPhase::Drain(drain) => {
                self.path_model.continue_queue_drain(now, drain, newest.sent_at, in_flight)
            }
            CongestionPhase::Steady if drain_is_due || self.path_model.has_bandwidth_collapsed() => {
                self.path_model.start_queue_drain(Duration::MAX)
            }
            CongestionPhase::Steady => {}
        }
        self.path_model.update_window(self.mtu);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost_bytes: u64) {
        self.restart_if_requested(now);
        self.bytes_in_flight = self.bytes_in_flight.saturating_sub(lost_bytes);
        self.old_path_bytes_in_flight = self.old_path_bytes_in_flight.saturating_sub(lost_bytes);
        if sent < self.path_model.created_at {
            return;
        }
        if is_persistent {
            self.old_path_bytes_in_flight = 0;
            self.path_model = PathModel::new(now, WINDOW_PACKETS_MIN * self.mtu);
        } else {
            self.path_model.on_loss(now, sent, lost_bytes, self.mtu);
        }
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.mtu = mtu.into();
        self.path_model.window_bytes = self.path_model.window_bytes.max(WINDOW_PACKETS_MIN * self.mtu);
    }

    fn window(&self) -> u64 {
        if self.restart_requested.load(Ordering::Relaxed) {
            self.bytes_in_flight + self.initial_window()
        } else {
            self.old_path_bytes_in_flight + self.path_model.window_bytes
        }
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        INITIAL_WINDOW_PACKETS * self.mtu
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

/// The model of the current path, and the congestion window derived from it.
#[derive(Debug, Clone)]
struct PathModel {
    /// The time at which this model of the path was created. Packets sent before this time carry no
    /// information about the path.
    created_at: Instant,
    phase: CongestionPhase,
    window_bytes: u64,
    delivery_rate: DeliveryRate,
    /// The path's RTT without the delay of this flow's own queue. After the startup phase it is a mean of
    /// samples, so that it includes jitter.
    base_rtt: Option<Duration>,
    lowest_rtt: Duration,
    /// Number of lost bytes in excess of [`SUSTAINED_LOSS_TOLERANCE`]. It works as a leaky bucket: losses
    /// increase it, and acknowledged bytes decrease it.
    excess_lost_bytes: f64,
    current_round: RoundTripStats,
    previous_round_was_window_limited: bool,
    /// The highest bandwidth estimate since the bottleneck's queue was last drained, in bytes per second.
    peak_bytes_per_s: f64,
    /// RTT samples of the packets sent during the current drain of the bottleneck's queue.
    queue_drain_rtt_samples: RttSamples,
    window_ceiling: Option<WindowCeiling>,
}

#[derive(Debug, Clone, Copy)]
enum CongestionPhase {
    /// The window grows exponentially until a queue forms or overflows.
    Startup,
    /// The window is held below the bandwidth-delay product, to empty the bottleneck's queue and measure the
    /// base RTT.
    Drain(QueueDrain),
    /// The window is the bandwidth-delay product plus a short queue. The extra bytes let the flow discover
    /// free bandwidth.
    Steady,
}

#[derive(Debug, Clone, Copy)]
struct QueueDrain {
    window_bytes: u64,
    /// Upper limit on the base RTT that this queue drain may measure. Other flows empty their queues only
    /// during the periodic drains. At other times, this limit keeps their queues from raising the base RTT
    /// repeatedly.
    base_rtt_max: Duration,
    /// The start and end of the period for which the reduced window is held. `None` until the bytes in flight
    /// have fallen to that window.
    reduced_window_period: Option<(Instant, Instant)>,
}

/// A limit on the congestion window that is set after loss caused by congestion. It is needed where the
/// bottleneck's queue is too short to be detected as delay.
#[derive(Debug, Clone, Copy)]
struct WindowCeiling {
    limit_bytes: u64,
    /// Number of bytes by which the window limit is raised next. The step grows by 50 % with every round trip
    /// without congestion.
    next_increase_bytes: u64,
    set_at: Instant,
}

/// Statistics of one round trip. A round ends when a packet sent after its start is acknowledged.
#[derive(Debug, Clone, Copy)]
struct RoundTripStats {
    started_at: Instant,
    /// Whether the congestion window limited the sender during this round trip. Only such round trips can
    /// show that the bandwidth fell.
    is_window_limited: bool,
    acked_bytes: u64,
    lost_bytes: u64,
    rtt_samples: RttSamples,
}

impl RoundTripStats {
    fn new(start: Instant) -> Self {
        Self {
            started_at: start,
            is_window_limited: false,
            acked_bytes: 0,
            lost_bytes: 0,
            rtt_samples: RttSamples::default(),
        }
    }
}

impl PathModel {
    fn new(now: Instant, window: u64) -> Self {
        Self {
            created_at: now,
            phase: CongestionPhase::Startup,
            window_bytes: window,
            delivery_rate: DeliveryRate::default(),
            base_rtt: None,
            lowest_rtt: Duration::MAX,
            excess_lost_bytes: 0.0,
            current_round: RoundTripStats::new(now),
            previous_round_was_window_limited: false,
            peak_bytes_per_s: 0.0,
            queue_drain_rtt_samples: RttSamples::default(),
            window_ceiling: None,
        }
    }

    fn modelled_rtt(&self) -> Duration {
        self.base_rtt.unwrap_or_default().max(RTT_FLOOR)
    }

    fn update_base_rtt_if_lower(&mut self, rtt: Duration) {
        self.base_rtt = Some(self.base_rtt.map_or(rtt, |base| base.min(rtt)));
    }

    fn on_rtt_sample(&mut self, sent: Instant, rtt: Duration) {
        if let CongestionPhase::Drain(QueueDrain { reduced_window_period: Some((from, until)), .. }) =
            self.phase
            && (from..=until).contains(&sent)
        {
            self.queue_drain_rtt_samples.add(rtt);
        }
    }

    fn record_ack_batch(&mut self, now: Instant, batch: &AckBatch, newest: NewestAckedPacket, is_busy: bool) {
        self.delivery_rate.on_acked(now, newest.sent_at, batch.acked_bytes);
        if matches!(self.phase, CongestionPhase::Startup) {
            self.update_base_rtt_if_lower(newest.rtt);
        }
        self.lowest_rtt = self.lowest_rtt.min(newest.rtt);
        self.excess_lost_bytes =
            (self.excess_lost_bytes - SUSTAINED_LOSS_TOLERANCE * batch.acked_bytes as f64).max(0.0);
        self.current_round.is_window_limited |= is_busy;
        self.current_round.acked_bytes += batch.acked_bytes;
        self.current_round.rtt_samples.merge(batch.rtt_samples);
        if newest.sent_at >= self.current_round.started_at
            && now.duration_since(self.current_round.started_at) >= RTT_FLOOR
        {
            self.end_round_trip(now);
        }
    }

    fn end_round_trip(&mut self, now: Instant) {
        let round = std::mem::replace(&mut self.current_round, RoundTripStats::new(now));
        // A round acknowledges the packets that the previous round sent.
        let was_busy =
            std::mem::replace(&mut self.previous_round_was_window_limited, round.is_window_limited);
        let Some(rtt) = round.rtt_samples.mean().filter(|_| was_busy && round.is_window_limited) else {
            return;
        };
        self.update_base_rtt_if_lower(rtt);
        self.peak_bytes_per_s = self.peak_bytes_per_s.max(self.delivery_rate.bandwidth_estimate());
        self.delivery_rate.end_window_limited_round(rtt.div_duration_f64(self.modelled_rtt()) as usize);
        if let Some(ceiling) = &mut self.window_ceiling
            && ceiling.set_at <= round.started_at
            && ceiling.limit_bytes <= self.window_bytes
            && round.lost_bytes as f64 <= SUSTAINED_LOSS_TOLERANCE * round.acked_bytes as f64
        {
            ceiling.limit_bytes += ceiling.next_increase_bytes;
            ceiling.next_increase_bytes = (ceiling.next_increase_bytes * 3 / 2).min(ceiling.limit_bytes / 4);
        }
    }

    fn continue_startup(&mut self, acked_bytes: u64, newest: NewestAckedPacket, mtu: u64) {
        if !(self.current_round.is_window_limited || self.previous_round_was_window_limited) {
            return;
        }
        let queue_delay = newest.rtt.min(newest.smoothed_rtt).saturating_sub(self.lowest_rtt);
        if queue_delay > self.modelled_rtt().mul_f64(STARTUP_RTT_GROWTH_MAX).max(RTT_FLOOR)
            || self.window_bytes >= WINDOW_PACKETS_MAX * mtu
        {
            self.end_startup();
        } else {
            self.window_bytes +=
                if self.window_bytes < FAST_STARTUP_WINDOW_BYTES { 2 * acked_bytes } else { acked_bytes };
        }
    }

    fn end_startup(&mut self) {
        self.start_queue_drain(self.modelled_rtt().mul_f64(JITTER_RTT_RATIO_MAX));
    }

    fn has_bandwidth_collapsed(&self) -> bool {
        self.delivery_rate.bandwidth_estimate() < BANDWIDTH_COLLAPSE_THRESHOLD * self.peak_bytes_per_s
    }

    fn start_queue_drain(&mut self, base_rtt_max: Duration) {
        // The base RTT may include the queues of other flows, so the lowest RTT sizes the window.
        let rtt = self.lowest_rtt.clamp(self.modelled_rtt() / 4, self.modelled_rtt()).max(RTT_FLOOR);
        let window =
            (QUEUE_DRAIN_BDP_FRACTION * self.delivery_rate.recent_peak_rate() * rtt.as_secs_f64()) as u64;
        self.phase = CongestionPhase::Drain(QueueDrain {
            window_bytes: window,
            base_rtt_max,
            reduced_window_period: None,
        });
        self.queue_drain_rtt_samples = RttSamples::default();
    }

    fn continue_queue_drain(&mut self, now: Instant, drain: QueueDrain, sent: Instant, in_flight: u64) {
        match drain.reduced_window_period {
            None if in_flight <= self.window_bytes => {
                let hold = Some((now, now + (self.modelled_rtt() / 2).max(QUEUE_DRAIN_HOLD_MIN)));
                self.phase = CongestionPhase::Drain(QueueDrain { reduced_window_period: hold, ..drain });
            }
            Some((_, until)) if sent > until => {
                let before = self.modelled_rtt();
                if let Some(mean) = self.queue_drain_rtt_samples.mean() {
                    let jittered =
                        self.queue_drain_rtt_samples.lowest().max(RTT_FLOOR).mul_f64(JITTER_RTT_RATIO_MAX);
                    self.base_rtt = Some(mean.min(jittered).min(drain.base_rtt_max));
                }
                self.peak_bytes_per_s = 0.0;
                self.phase = CongestionPhase::Steady;
                if !STABLE_BASE_RTT_RATIO.contains(&self.modelled_rtt().div_duration_f64(before)) {
                    self.start_queue_drain(self.modelled_rtt());
                }
            }
            // The packets for the RTT samples have been sent, so the window can open before they are
            // acknowledged.
            Some((_, until)) if now > until => {
                self.phase = CongestionPhase::Drain(QueueDrain { window_bytes: u64::MAX, ..drain });
            }
            _ => {}
        }
    }

    /// Handles a congestion event. `lost_bytes` is zero for an ECN mark, which always means congestion.
    fn on_loss(&mut self, now: Instant, sent: Instant, lost_bytes: u64, mtu: u64) {
        if self.window_ceiling.is_some_and(|ceiling| sent <= ceiling.set_at) {
            return;
        }
        self.current_round.lost_bytes += lost_bytes;
        self.excess_lost_bytes += lost_bytes as f64;
        if lost_bytes > 0
            && self.excess_lost_bytes <= BURST_LOSS_TOLERANCE * self.window_bytes as f64 + 3.0 * mtu as f64
        {
            return;
        }
        let delivered = self
            .delivery_rate
            .bytes_acked_while_last_packet_in_flight()
            .min(self.window_ceiling.map_or(u64::MAX, |old| old.limit_bytes));
        let bytes = ((LOSS_BACKOFF_FACTOR * delivered as f64) as u64)
            .max(self.window_bytes / 2)
            .max(WINDOW_PACKETS_MIN * mtu);
        self.window_ceiling = Some(WindowCeiling {
            limit_bytes: bytes,
            next_increase_bytes: (bytes / 128).max(mtu / 4),
            set_at: now,
        });
        self.excess_lost_bytes = 0.0;
        if matches!(self.phase, CongestionPhase::Startup) {
            self.end_startup();
        }
        self.update_window(mtu);
    }

    fn update_window(&mut self, mtu: u64) {
        let wanted = match self.phase {
            CongestionPhase::Startup => self.window_bytes,
            CongestionPhase::Drain(drain) => drain.window_bytes.min(self.steady_window(mtu)),
            CongestionPhase::Steady => self.steady_window(mtu),
        };
        let ceiling = self.window_ceiling.map_or(u64::MAX, |ceiling| ceiling.limit_bytes);
        self.window_bytes = wanted.min(ceiling).clamp(WINDOW_PACKETS_MIN * mtu, WINDOW_PACKETS_MAX * mtu);
    }

    /// Returns the steady-state congestion window, in bytes: the bandwidth-delay product plus a target queue.
    /// A smaller flow gets a proportionally larger queue, so flows converge to equal shares.
    fn steady_window(&self, mtu: u64) -> u64 {
        let rate = self.delivery_rate.bandwidth_estimate();
        let queue_max = rate * self.modelled_rtt().min(TARGET_QUEUE_RTT_CAP).as_secs_f64();
        let queue = (queue_max * TARGET_QUEUE_SCALE_BYTES).sqrt().min(queue_max);
        (rate * self.modelled_rtt().as_secs_f64() + queue + 2.0 * mtu as f64) as u64
    }
}

#[derive(Debug, Clone, Default)]
struct AckBatch {
    acked_bytes: u64,
    rtt_samples: RttSamples,
    newest_packet: Option<NewestAckedPacket>,
}

/// The most recently sent packet that an acknowledgement covers.
#[derive(Debug, Clone, Copy)]
struct NewestAckedPacket {
    sent_at: Instant,
    rtt: Duration,
    smoothed_rtt: Duration,
}
