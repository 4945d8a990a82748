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

/// Interval at which a busy flow drains the bottleneck's queue to remeasure the RTT.
pub(super) const DRAIN_PERIOD: Duration = Duration::from_secs(10);
/// Minimum duration of a drain. It covers the clock offset between nodes that share a bottleneck.
const DRAIN_HOLD_MIN: Duration = Duration::from_millis(100);
/// The fraction of the bandwidth-delay product that is in flight during a drain.
const DRAIN_GAIN: f64 = 0.75;
/// If a drain changes the base RTT by a factor outside this range, a queue may remain and the drain is
/// repeated.
const DRAIN_SETTLED: Range<f64> = 0.8..1.5;
/// A mean RTT above this multiple of the lowest sample is attributed to a queue, not to jitter.
const JITTER_MAX: f64 = 1.5;
/// If the bandwidth estimate falls to this fraction of its peak, the RTT may have grown, so the flow drains
/// early.
const COLLAPSED_RATE: f64 = 0.25;
/// Lower limit of the modelled RTT. Shorter RTTs are dominated by scheduling and batching in the two hosts.
const RTT_FLOOR: Duration = Duration::from_millis(5);

const INITIAL_PACKETS: u64 = 10;
const MIN_PACKETS: u64 = 4;
/// Maximum window in packets. quinn closes a connection when a stream has more than 1,024 gaps, and each gap
/// takes two packets.
const PACKETS_MAX: u64 = 2048;
/// Startup ends when the RTT has grown by this fraction.
const STARTUP_DELAY_MAX: f64 = 0.125;
/// Below this window, startup adds two bytes per acknowledged byte instead of one.
const FAST_STARTUP_BYTES: u64 = 512 * 1024;
/// The target queue size of a flow is the geometric mean of this value and the flow's bandwidth-delay
/// product.
const QUEUE_SCALE_BYTES: f64 = 16.0 * 1024.0;
/// Maximum RTT used to size the target queue. Paths with a longer RTT are treated as having this one.
const QUEUE_RTT_MAX: Duration = Duration::from_millis(200);
/// Sustained loss of up to this fraction of the delivered bytes is treated as random loss, not congestion.
const LOSS_TOLERANCE: f64 = 0.04;
/// A burst loss of up to this fraction of the window, plus three packets, is treated as random loss.
const LOSS_BURST: f64 = 0.02;
/// After congestion loss, the window is this fraction of the bytes that the path delivered in one RTT.
const LOSS_BACKOFF: f64 = 0.9;
/// Maximum number of loss probes assumed in flight beyond the window. quinn sends two per timeout.
const PROBE_PACKETS_MAX: u64 = 64;

/// The congestion controller of one connection. Clones share only the restart flag.
#[derive(Debug, Clone)]
pub(super) struct BdpController {
    restart_requested: Arc<AtomicBool>,
    mtu: u64,
    next_drain: Instant,
    /// An upper estimate of the bytes in flight. quinn reports the exact number only with an acknowledgement.
    in_flight: u64,
    in_flight_at_ack: u64,
    /// Bytes in flight on earlier paths. They do not count against the window of this path.
    stale_bytes: u64,
    /// The packets covered by the acknowledgement that quinn is currently reporting.
    batch: AckBatch,
    path: PathModel,
}

impl BdpController {
    /// Creates a controller whose periodic drains start at `first_drain` and repeat every [`DRAIN_PERIOD`].
    pub(super) fn new(now: Instant, mtu: u64, first_drain: Instant) -> Self {
        Self {
            restart_requested: Arc::default(),
            mtu,
            next_drain: first_drain,
            in_flight: 0,
            in_flight_at_ack: 0,
            stale_bytes: 0,
            batch: AckBatch::default(),
            path: PathModel::new(now, INITIAL_PACKETS * mtu),
        }
    }

    /// Requests that this controller, or the one that it was cloned from, discard its model of the path.
    pub(super) fn request_restart(&self) {
        self.restart_requested.store(true, Ordering::Relaxed);
    }

    fn restart_if_requested(&mut self, now: Instant) {
        if self.restart_requested.load(Ordering::Relaxed) {
            self.restart_requested.store(false, Ordering::Relaxed);
            self.stale_bytes = self.in_flight;
            self.batch = AckBatch::default();
            self.path = PathModel::new(now, self.initial_window());
        }
    }

    fn take_due_drain(&mut self, now: Instant) -> bool {
        let Some(late) = now.checked_duration_since(self.next_drain) else { return false };
        let into_period = Duration::from_nanos((late.as_nanos() % DRAIN_PERIOD.as_nanos()) as u64);
        self.next_drain = now + (DRAIN_PERIOD - into_period);
        true
    }
}

impl Controller for BdpController {
    fn on_sent(&mut self, now: Instant, bytes: u64, _: u64) {
        self.restart_if_requested(now);
        // `bytes` includes ACK-only packets, which never count as in flight.
        let possible = self.window().max(self.in_flight_at_ack) + PROBE_PACKETS_MAX * self.mtu;
        self.in_flight = (self.in_flight + bytes).min(possible);
        self.path.rate.on_sent(now, self.path.rtt());
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool, rtt: &RttEstimator) {
        self.restart_if_requested(now);
        if sent < self.path.since {
            self.stale_bytes = self.stale_bytes.saturating_sub(bytes);
            return;
        }
        // The peer delays the acknowledgement of a lone packet. quinn's estimate excludes that delay.
        let elapsed = now.duration_since(sent);
        let sample =
            if app_limited && self.path.base_rtt.is_some() { elapsed.min(rtt.get()) } else { elapsed };
        self.batch.bytes += bytes;
        self.batch.rtt.add(sample);
        self.batch.newest = Some(NewestAcked { sent, rtt: elapsed, smoothed_rtt: rtt.get() });
        self.path.on_rtt_sample(sent, sample);
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, app_limited: bool, _: Option<u64>) {
        self.restart_if_requested(now);
        (self.in_flight, self.in_flight_at_ack) = (in_flight, in_flight);
        self.stale_bytes = self.stale_bytes.min(in_flight);
        let batch = std::mem::take(&mut self.batch);
        let Some(newest) = batch.newest else { return };
        if self.path.base_rtt.is_some() {
            // The first acknowledgement on this path made quinn declare the older packets lost.
            self.stale_bytes = 0;
        }
        let in_flight = in_flight - self.stale_bytes;
        let is_busy = !app_limited && in_flight + batch.bytes >= self.path.window / 2;
        let drain_is_due = is_busy && self.take_due_drain(now);
        self.path.measure(now, &batch, newest, is_busy);
        match self.path.phase {
            Phase::Startup if !app_limited => self.path.continue_startup(batch.bytes, newest, self.mtu),
            Phase::Startup => {}
            Phase::Drain(drain) => self.path.continue_drain(now, drain, newest.sent, in_flight),
            Phase::Steady if drain_is_due || self.path.has_collapsed() => {
                self.path.start_drain(Duration::MAX)
            }
            Phase::Steady => {}
        }
        self.path.update_window(self.mtu);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost_bytes: u64) {
        self.restart_if_requested(now);
        self.in_flight = self.in_flight.saturating_sub(lost_bytes);
        self.stale_bytes = self.stale_bytes.saturating_sub(lost_bytes);
        if sent < self.path.since {
            return;
        }
        if is_persistent {
            self.stale_bytes = 0;
            self.path = PathModel::new(now, MIN_PACKETS * self.mtu);
        } else {
            self.path.on_loss(now, sent, lost_bytes, self.mtu);
        }
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.mtu = mtu.into();
        self.path.window = self.path.window.max(MIN_PACKETS * self.mtu);
    }

    fn window(&self) -> u64 {
        if self.restart_requested.load(Ordering::Relaxed) {
            self.in_flight + self.initial_window()
        } else {
            self.stale_bytes + self.path.window
        }
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        INITIAL_PACKETS * self.mtu
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

/// The model of the current path, and the congestion window derived from it.
#[derive(Debug, Clone)]
struct PathModel {
    /// Packets sent before this time carry no information about this path.
    since: Instant,
    phase: Phase,
    window: u64,
    rate: DeliveryRate,
    /// The RTT without this flow's queue. After startup it is a mean, so that it includes jitter.
    base_rtt: Option<Duration>,
    lowest_rtt: Duration,
    /// Lost bytes in excess of [`LOSS_TOLERANCE`], as a leaky bucket that acknowledged bytes drain.
    excess_loss: f64,
    round: Round,
    previous_round_was_busy: bool,
    /// The highest bandwidth estimate since the last drain.
    peak_rate: f64,
    /// The RTT of the packets sent during the current drain.
    drained_rtt: RttSamples,
    ceiling: Option<Ceiling>,
}

#[derive(Debug, Clone, Copy)]
enum Phase {
    /// The window grows exponentially until a queue forms or overflows.
    Startup,
    /// The window is below the BDP, to empty the queue and measure the base RTT.
    Drain(Drain),
    /// The window is the BDP plus a short queue, which also discovers free bandwidth.
    Steady,
}

#[derive(Debug, Clone, Copy)]
struct Drain {
    window: u64,
    /// The highest base RTT that this drain may set. Except in a periodic drain, other flows are not draining
    /// at the same time, and their queues must not raise the base RTT repeatedly.
    base_rtt_max: Duration,
    /// The start and end of the period for which the window is held. Set once the bytes in flight have fallen
    /// to the window.
    hold: Option<(Instant, Instant)>,
}

/// A limit on the window after congestion loss, for queues too short to show up as delay.
#[derive(Debug, Clone, Copy)]
struct Ceiling {
    bytes: u64,
    /// The size of the next increase. It grows by half with every round without congestion.
    step: u64,
    since: Instant,
}

/// Statistics of one round trip. A round ends when a packet sent after its start is acknowledged.
#[derive(Debug, Clone, Copy)]
struct Round {
    start: Instant,
    /// Whether the window limited the sender. Only such rounds can show that the bandwidth fell.
    is_busy: bool,
    acked_bytes: u64,
    lost_bytes: u64,
    rtt: RttSamples,
}

impl Round {
    fn new(start: Instant) -> Self {
        Self { start, is_busy: false, acked_bytes: 0, lost_bytes: 0, rtt: RttSamples::default() }
    }
}

impl PathModel {
    fn new(now: Instant, window: u64) -> Self {
        Self {
            since: now,
            phase: Phase::Startup,
            window,
            rate: DeliveryRate::default(),
            base_rtt: None,
            lowest_rtt: Duration::MAX,
            excess_loss: 0.0,
            round: Round::new(now),
            previous_round_was_busy: false,
            peak_rate: 0.0,
            drained_rtt: RttSamples::default(),
            ceiling: None,
        }
    }

    fn rtt(&self) -> Duration {
        self.base_rtt.unwrap_or_default().max(RTT_FLOOR)
    }

    fn lower_base_rtt(&mut self, rtt: Duration) {
        self.base_rtt = Some(self.base_rtt.map_or(rtt, |base| base.min(rtt)));
    }

    fn on_rtt_sample(&mut self, sent: Instant, rtt: Duration) {
        if let Phase::Drain(Drain { hold: Some((from, until)), .. }) = self.phase
            && (from..=until).contains(&sent)
        {
            self.drained_rtt.add(rtt);
        }
    }

    fn measure(&mut self, now: Instant, batch: &AckBatch, newest: NewestAcked, is_busy: bool) {
        self.rate.on_acked(now, newest.sent, batch.bytes);
        if matches!(self.phase, Phase::Startup) {
            self.lower_base_rtt(newest.rtt);
        }
        self.lowest_rtt = self.lowest_rtt.min(newest.rtt);
        self.excess_loss = (self.excess_loss - LOSS_TOLERANCE * batch.bytes as f64).max(0.0);
        self.round.is_busy |= is_busy;
        self.round.acked_bytes += batch.bytes;
        self.round.rtt.merge(batch.rtt);
        if newest.sent >= self.round.start && now.duration_since(self.round.start) >= RTT_FLOOR {
            self.end_round(now);
        }
    }

    fn end_round(&mut self, now: Instant) {
        let round = std::mem::replace(&mut self.round, Round::new(now));
        // A round acknowledges the packets that the previous round sent.
        let was_busy = std::mem::replace(&mut self.previous_round_was_busy, round.is_busy);
        let Some(rtt) = round.rtt.mean().filter(|_| was_busy && round.is_busy) else { return };
        self.lower_base_rtt(rtt);
        self.peak_rate = self.peak_rate.max(self.rate.max());
        self.rate.end_round(rtt.div_duration_f64(self.rtt()) as usize);
        if let Some(ceiling) = &mut self.ceiling
            && ceiling.since <= round.start
            && ceiling.bytes <= self.window
            && round.lost_bytes as f64 <= LOSS_TOLERANCE * round.acked_bytes as f64
        {
            ceiling.bytes += ceiling.step;
            ceiling.step = (ceiling.step * 3 / 2).min(ceiling.bytes / 4);
        }
    }

    fn continue_startup(&mut self, acked_bytes: u64, newest: NewestAcked, mtu: u64) {
        if !(self.round.is_busy || self.previous_round_was_busy) {
            return;
        }
        let queue_delay = newest.rtt.min(newest.smoothed_rtt).saturating_sub(self.lowest_rtt);
        if queue_delay > self.rtt().mul_f64(STARTUP_DELAY_MAX).max(RTT_FLOOR)
            || self.window >= PACKETS_MAX * mtu
        {
            self.end_startup();
        } else {
            self.window += if self.window < FAST_STARTUP_BYTES { 2 * acked_bytes } else { acked_bytes };
        }
    }

    fn end_startup(&mut self) {
        self.start_drain(self.rtt().mul_f64(JITTER_MAX));
    }

    fn has_collapsed(&self) -> bool {
        self.rate.max() < COLLAPSED_RATE * self.peak_rate
    }

    fn start_drain(&mut self, base_rtt_max: Duration) {
        // The base RTT may include the queues of other flows, so the lowest RTT sizes the window.
        let rtt = self.lowest_rtt.clamp(self.rtt() / 4, self.rtt()).max(RTT_FLOOR);
        let window = (DRAIN_GAIN * self.rate.recent() * rtt.as_secs_f64()) as u64;
        self.phase = Phase::Drain(Drain { window, base_rtt_max, hold: None });
        self.drained_rtt = RttSamples::default();
    }

    fn continue_drain(&mut self, now: Instant, drain: Drain, sent: Instant, in_flight: u64) {
        match drain.hold {
            None if in_flight <= self.window => {
                let hold = Some((now, now + (self.rtt() / 2).max(DRAIN_HOLD_MIN)));
                self.phase = Phase::Drain(Drain { hold, ..drain });
            }
            Some((_, until)) if sent > until => {
                let before = self.rtt();
                if let Some(mean) = self.drained_rtt.mean() {
                    let jittered = self.drained_rtt.lowest().max(RTT_FLOOR).mul_f64(JITTER_MAX);
                    self.base_rtt = Some(mean.min(jittered).min(drain.base_rtt_max));
                }
                self.peak_rate = 0.0;
                self.phase = Phase::Steady;
                if !DRAIN_SETTLED.contains(&self.rtt().div_duration_f64(before)) {
                    self.start_drain(self.rtt());
                }
            }
            // The packets for the RTT samples have been sent, so the window can open before they are
            // acknowledged.
            Some((_, until)) if now > until => {
                self.phase = Phase::Drain(Drain { window: u64::MAX, ..drain });
            }
            _ => {}
        }
    }

    /// Handles a congestion event. `lost_bytes` is zero for an ECN mark, which always means congestion.
    fn on_loss(&mut self, now: Instant, sent: Instant, lost_bytes: u64, mtu: u64) {
        if self.ceiling.is_some_and(|ceiling| sent <= ceiling.since) {
            return;
        }
        self.round.lost_bytes += lost_bytes;
        self.excess_loss += lost_bytes as f64;
        if lost_bytes > 0 && self.excess_loss <= LOSS_BURST * self.window as f64 + 3.0 * mtu as f64 {
            return;
        }
        let delivered = self.rate.last_flight_bytes().min(self.ceiling.map_or(u64::MAX, |old| old.bytes));
        let bytes = ((LOSS_BACKOFF * delivered as f64) as u64).max(self.window / 2).max(MIN_PACKETS * mtu);
        self.ceiling = Some(Ceiling { bytes, step: (bytes / 128).max(mtu / 4), since: now });
        self.excess_loss = 0.0;
        if matches!(self.phase, Phase::Startup) {
            self.end_startup();
        }
        self.update_window(mtu);
    }

    fn update_window(&mut self, mtu: u64) {
        let wanted = match self.phase {
            Phase::Startup => self.window,
            Phase::Drain(drain) => drain.window.min(self.steady_window(mtu)),
            Phase::Steady => self.steady_window(mtu),
        };
        let ceiling = self.ceiling.map_or(u64::MAX, |ceiling| ceiling.bytes);
        self.window = wanted.min(ceiling).clamp(MIN_PACKETS * mtu, PACKETS_MAX * mtu);
    }

    /// Returns the steady-state window. A smaller flow queues more in proportion to its size, so flows
    /// converge to equal shares.
    fn steady_window(&self, mtu: u64) -> u64 {
        let rate = self.rate.max();
        let queue_max = rate * self.rtt().min(QUEUE_RTT_MAX).as_secs_f64();
        let queue = (queue_max * QUEUE_SCALE_BYTES).sqrt().min(queue_max);
        (rate * self.rtt().as_secs_f64() + queue + 2.0 * mtu as f64) as u64
    }
}

#[derive(Debug, Clone, Default)]
struct AckBatch {
    bytes: u64,
    rtt: RttSamples,
    newest: Option<NewestAcked>,
}

/// The most recently sent packet that an acknowledgement covers.
#[derive(Debug, Clone, Copy)]
struct NewestAcked {
    sent: Instant,
    rtt: Duration,
    smoothed_rtt: Duration,
}
