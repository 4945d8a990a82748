//! The state of all emulated links, tracked separately for each direction.

use crate::dice::Dice;
use crate::lookup::Lookup;
use crate::meter::QUIC_PACKET_BYTES;
use crate::{Care, Loss, Meter, Parcel, Route, Topology, Weather};
use orbweave_model::Mono;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum number of simulated retransmission rounds for a stream message, after which the message counts as
/// delivered. A link with 100 % loss therefore delays a stream, but does not block it forever.
const RETRANSMISSION_ROUNDS_MAX: u32 = 12;
/// Maximum time before a receiver sends an acknowledgement (the default in RFC 9000).
const ACK_DELAY_MAX: Duration = Duration::from_millis(25);

/// The state of one direction of a link, created on first use.
#[derive(Debug)]
struct LinkDirection {
    route: Route,
    rng: Dice,
    /// Time at which the sender finishes transmitting all queued bytes.
    transmitting_until: Mono,
    /// Arrival time of the latest datagram. Jitter models queueing, so it never reorders datagrams.
    last_datagram_arrival: Mono,
    /// Arrival time of the latest ordered message.
    last_ordered_arrival: Mono,
    connection_epoch: u32,
    /// Sequence number of the next ordered message.
    next_ordered_sequence_number: u32,
    ordered_messages_in_flight: u32,
    /// Whether the link is in a loss burst.
    is_in_loss_burst: bool,
    /// Number of injected link failures ("cuts") that currently block this direction of the link.
    active_cut_count: u32,
    /// Whether an injected link failure has held back an ordered message. If so, later ordered messages must
    /// wait behind it.
    has_stalled_messages: bool,
}

/// The emulated links between a set of endpoints.
#[derive(Debug)]
pub struct Links<P> {
    rng: Dice,
    topology: Box<dyn Topology>,
    directions: Lookup<(u32, u32), LinkDirection>,
    /// Ordered messages that are held back by a link cut, by sender and receiver. They are resent when the
    /// cut is removed.
    stalled_messages: BTreeMap<(u32, u32), Vec<Parcel<P>>>,
    blocked_directions: BTreeSet<(u32, u32)>,
    /// Impairments applied to every link, in addition to those of its model.
    pub weather: Weather,
    /// Bytes sent, by endpoint and link class.
    pub meter: Meter,
}

impl<P: Clone> Links<P> {
    /// Creates links whose random choices derive from `seed`.
    pub fn new(seed: u64, topology: impl Topology + 'static) -> Self {
        Self {
            rng: Dice::new(seed),
            topology: Box::new(topology),
            directions: Lookup::default(),
            stalled_messages: BTreeMap::new(),
            blocked_directions: BTreeSet::new(),
            weather: Weather::default(),
            meter: Meter::default(),
        }
    }

    /// Switches to another topology. Messages in flight keep their arrival times.
    pub fn follow(&mut self, topology: impl Topology + 'static) {
        self.directions.change_each(|(from, to), direction| {
            direction.route = topology.route(*from, *to);
            direction.last_datagram_arrival = Mono(0);
        });
        self.topology = Box::new(topology);
    }

    /// Sends a message, deciding its loss and delay immediately. Calls `on_arrival` with the arrival time and
    /// the message: once, twice if it is duplicated, or not at all if it is lost or stalled.
    pub fn send(&mut self, now: Mono, mut parcel: Parcel<P>, mut on_arrival: impl FnMut(Mono, Parcel<P>)) {
        let weather = self.weather;
        let (from, to) = (parcel.from, parcel.to);
        let direction =
            Self::get_or_insert_direction(&mut self.directions, &*self.topology, self.rng, from, to);
        parcel.connection_epoch = direction.connection_epoch;
        if parcel.care == Care::Ordered {
            parcel.sequence_number = direction.next_ordered_sequence_number;
            direction.next_ordered_sequence_number += 1;
            if direction.active_cut_count > 0 || direction.has_stalled_messages {
                direction.has_stalled_messages = true;
                self.stalled_messages.entry((from, to)).or_default().push(parcel);
                return;
            }
        }
        let on_wire = self.meter.count_message(direction.route.model.class, &parcel);
        let Some(sent_at) = direction.enqueue(now, parcel.care, on_wire) else { return };
        match parcel.care {
            Care::Lossy => {
                let lost = direction.should_drop_packet(&weather) || !direction.route.model.is_open(now);
                let rng = &mut direction.rng;
                if rng.chance(direction.route.model.duplicate_ppm.saturating_add(weather.duplicate_ppm)) {
                    let extra_delay = rng.duration((Duration::ZERO, weather.reorder_by));
                    on_arrival(direction.sample_arrival_time(sent_at) + extra_delay, parcel.clone());
                }
                if lost {
                    return;
                }
                let at = direction.sample_arrival_time(sent_at).max(direction.last_datagram_arrival);
                direction.last_datagram_arrival = at;
                let rng = &mut direction.rng;
                let model = &direction.route.model;
                let is_reordered = rng.chance(model.reorder_ppm.saturating_add(weather.reorder_ppm));
                let reorder_delay_max = model.reorder_by.max(weather.reorder_by);
                let extra_delay = if is_reordered {
                    rng.duration((Duration::ZERO, reorder_delay_max))
                } else {
                    Duration::ZERO
                };
                on_arrival(at + extra_delay, parcel);
            }
            Care::Ordered => {
                let (retransmission_delay, packets) =
                    direction.simulate_retransmissions(&weather, sent_at, parcel.bytes);
                if packets > 0 {
                    self.meter.count_retransmissions(direction.route.model.class, from, packets);
                }
                let departure = direction.route.model.opens(sent_at);
                let at = (direction.sample_arrival_time(departure) + retransmission_delay)
                    .max(direction.last_ordered_arrival);
                direction.last_ordered_arrival = at;
                direction.ordered_messages_in_flight += 1;
                on_arrival(at, parcel);
            }
        }
    }

    /// Handles a message that has reached the end of its link. Returns the message, unless an injected link
    /// failure or a connection reset has intercepted it. If its arrival unblocks stalled messages, they are
    /// passed to `on_arrival`.
    pub fn arrive(
        &mut self,
        now: Mono,
        parcel: Parcel<P>,
        on_arrival: impl FnMut(Mono, Parcel<P>),
    ) -> Option<Parcel<P>> {
        if parcel.care == Care::Lossy && self.blocked_directions.is_empty() {
            return Some(parcel);
        }
        let key = (parcel.from, parcel.to);
        let direction = self.directions.get_mut(&key)?;
        if parcel.care == Care::Lossy {
            return (direction.active_cut_count == 0).then_some(parcel);
        }
        if direction.connection_epoch != parcel.connection_epoch {
            return None;
        }
        direction.ordered_messages_in_flight -= 1;
        if direction.active_cut_count == 0 && !direction.has_stalled_messages {
            return Some(parcel);
        }
        direction.has_stalled_messages = true;
        self.stalled_messages.entry(key).or_default().push(parcel);
        self.resend_stalled_messages(now, key, on_arrival);
        None
    }

    /// Blocks all traffic from `from` to `to`, without affecting the reverse direction. Cuts are counted, and
    /// each needs its own [`Links::mend`].
    pub fn cut(&mut self, from: u32, to: u32) {
        self.direction_mut(from, to).active_cut_count += 1;
        self.blocked_directions.insert((from, to));
    }

    /// Undoes one [`Links::cut`] of the direction from `from` to `to`. After the last cut is removed, traffic
    /// flows again and stalled stream messages are resent.
    pub fn mend(&mut self, now: Mono, from: u32, to: u32, on_arrival: impl FnMut(Mono, Parcel<P>)) {
        let direction = self.direction_mut(from, to);
        direction.active_cut_count = direction.active_cut_count.saturating_sub(1);
        if direction.active_cut_count == 0 {
            self.blocked_directions.remove(&(from, to));
            self.resend_stalled_messages(now, (from, to), on_arrival);
        }
    }

    /// Removes all cuts from all links.
    pub fn mend_all(&mut self, now: Mono, mut on_arrival: impl FnMut(Mono, Parcel<P>)) {
        for (from, to) in std::mem::take(&mut self.blocked_directions) {
            self.direction_mut(from, to).active_cut_count = 0;
            self.resend_stalled_messages(now, (from, to), &mut on_arrival);
        }
    }

    /// Resends stalled messages in order, once the direction has no cuts and no earlier message is in flight.
    fn resend_stalled_messages(
        &mut self,
        now: Mono,
        key: (u32, u32),
        mut on_arrival: impl FnMut(Mono, Parcel<P>),
    ) {
        let Some(direction) = self.directions.get_mut(&key) else { return };
        if direction.active_cut_count > 0 || direction.ordered_messages_in_flight > 0 {
            return;
        }
        direction.has_stalled_messages = false;
        let mut stalled = self.stalled_messages.remove(&key).unwrap_or_default();
        stalled.sort_by_key(|parcel| parcel.sequence_number);
        for parcel in stalled {
            self.send(now, parcel, &mut on_arrival);
        }
    }

    /// Returns whether messages can pass in both directions at time `now`.
    pub fn passes(&self, now: Mono, a: u32, b: u32) -> bool {
        [(a, b), (b, a)].iter().all(|key| match self.directions.get(key) {
            Some(direction) => direction.active_cut_count == 0 && direction.route.model.is_open(now),
            None => self.topology.route(key.0, key.1).model.is_open(now),
        })
    }

    /// Returns the end of the current contact between two endpoints, or `None` if the link is closed or never
    /// closes.
    pub fn closes(&self, now: Mono, a: u32, b: u32) -> Option<Mono> {
        self.topology.route(a, b).model.closes(now)
    }

    /// Returns whether the direction from `from` to `to` is cut.
    pub fn is_cut(&self, from: u32, to: u32) -> bool {
        self.blocked_directions.contains(&(from, to))
    }

    /// Returns `true` if no link is cut in either direction.
    pub fn is_whole(&self) -> bool {
        self.blocked_directions.is_empty()
    }

    /// Resets the connection between two endpoints, discarding its undelivered stream messages.
    pub fn reset(&mut self, a: u32, b: u32) {
        for (from, to) in [(a, b), (b, a)] {
            if let Some(direction) = self.directions.get_mut(&(from, to)) {
                direction.connection_epoch = direction.connection_epoch.wrapping_add(1);
                direction.last_ordered_arrival = Mono(0);
                (direction.ordered_messages_in_flight, direction.has_stalled_messages) = (0, false);
            }
            self.stalled_messages.remove(&(from, to));
        }
    }

    /// Returns the mean round-trip time between two endpoints, without queueing or loss.
    pub fn round_trip(&mut self, now: Mono, a: u32, b: u32) -> Duration {
        self.direction_mut(a, b).mean_delay(now) + self.direction_mut(b, a).mean_delay(now)
    }

    /// Returns the link model and extra delay for the direction from `from` to `to`.
    pub fn route(&self, from: u32, to: u32) -> Route {
        self.topology.route(from, to)
    }

    fn direction_mut(&mut self, from: u32, to: u32) -> &mut LinkDirection {
        Self::get_or_insert_direction(&mut self.directions, &*self.topology, self.rng, from, to)
    }

    fn get_or_insert_direction<'a>(
        directions: &'a mut Lookup<(u32, u32), LinkDirection>,
        topology: &dyn Topology,
        rng: Dice,
        from: u32,
        to: u32,
    ) -> &'a mut LinkDirection {
        directions.get_or_insert_with((from, to), || LinkDirection {
            route: topology.route(from, to),
            rng: rng.child((u64::from(from) << 32) | u64::from(to)),
            transmitting_until: Mono(0),
            last_datagram_arrival: Mono(0),
            last_ordered_arrival: Mono(0),
            connection_epoch: 0,
            next_ordered_sequence_number: 0,
            ordered_messages_in_flight: 0,
            is_in_loss_burst: false,
            active_cut_count: 0,
            has_stalled_messages: false,
        })
    }
}

impl LinkDirection {
    /// Queues a message for transmission and returns the time at which it is fully sent. Returns `None` for a
    /// datagram if the queue is full.
    fn enqueue(&mut self, now: Mono, care: Care, bytes: u64) -> Option<Mono> {
        let Some(rate) = self.route.model.bits_per_s else { return Some(now) };
        let start = self.transmitting_until.max(now);
        let queued_bytes = u128::from(start.since(now).as_nanos() as u64) * u128::from(rate) / 8_000_000_000;
        if care == Care::Lossy && queued_bytes > u128::from(self.route.model.queue_bytes) {
            return None;
        }
        let nanos = u128::from(bytes) * 8_000_000_000 / u128::from(rate.max(1));
        self.transmitting_until = start + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        Some(self.transmitting_until)
    }

    /// Returns the arrival time of a message that is sent at `at`, with random jitter.
    fn sample_arrival_time(&mut self, at: Mono) -> Mono {
        let model = &self.route.model;
        let jitter = if model.jitter.is_zero() { Duration::ZERO } else { self.rng.exponential(model.jitter) };
        at + model.propagation_delay(at) + self.route.extra + jitter
    }

    fn mean_delay(&self, now: Mono) -> Duration {
        self.route.model.propagation_delay(now) + self.route.extra + self.route.model.jitter
    }

    fn should_drop_packet(&mut self, weather: &Weather) -> bool {
        let Loss { independent_ppm, burst } = self.route.model.loss;
        let mut ppm = independent_ppm.saturating_add(weather.loss_ppm);
        if let Some(burst) = burst {
            let transition_ppm = if self.is_in_loss_burst { burst.leave_ppm } else { burst.enter_ppm };
            self.is_in_loss_burst ^= self.rng.chance(transition_ppm);
            if self.is_in_loss_burst {
                ppm = ppm.saturating_add(burst.loss_ppm);
            }
        }
        self.rng.chance(ppm)
    }

    /// Simulates packet loss for a stream message, and returns the added delay and the number of
    /// retransmitted packets. Each round of losses costs one round trip plus the acknowledgement delay.
    fn simulate_retransmissions(&mut self, weather: &Weather, now: Mono, bytes: u32) -> (Duration, u64) {
        let is_lossless = self.route.model.loss == Loss::NONE && weather.loss_ppm == 0;
        if is_lossless {
            return (Duration::ZERO, 0);
        }
        let mut missing = u64::from(bytes).div_ceil(QUIC_PACKET_BYTES).max(1);
        let (mut rounds, mut retransmitted) = (0, 0);
        while rounds < RETRANSMISSION_ROUNDS_MAX {
            missing = (0..missing).filter(|_| self.should_drop_packet(weather)).count() as u64;
            if missing == 0 {
                break;
            }
            rounds += 1;
            retransmitted += missing;
        }
        ((self.mean_delay(now) * 2 + ACK_DELAY_MAX) * rounds, retransmitted)
    }
}
