//! Emulated links with a built-in delivery queue, for callers without an event queue of their own.

use crate::{Links, Parcel, Queue, Topology};
use orbweave_model::Mono;

/// A link emulator that queues sent messages and returns each at its arrival time.
#[derive(Debug)]
pub struct Emulator<P> {
    links: Links<P>,
    in_flight: InFlightMessages<P>,
}

impl<P: Clone> Emulator<P> {
    /// Creates an emulator whose random choices derive from `seed`.
    pub fn new(seed: u64, topology: impl Topology + 'static) -> Self {
        Self {
            links: Links::new(seed, topology),
            in_flight: InFlightMessages { queue: Queue::default(), total_bytes: 0 },
        }
    }

    /// Sends a message over the emulated link.
    pub fn send(&mut self, now: Mono, parcel: Parcel<P>) {
        self.links.send(now, parcel, |at, parcel| self.in_flight.enqueue(at, parcel));
    }

    /// Returns the time at which to call [`Emulator::poll`] next.
    pub fn next_due(&self) -> Option<Mono> {
        self.in_flight.queue.next_at()
    }

    /// Returns the next message that has arrived by `now`.
    pub fn poll(&mut self, now: Mono) -> Option<Parcel<P>> {
        while let Some(parcel) = self.in_flight.pop_arrived(now) {
            let Self { links, in_flight } = self;
            if let Some(parcel) = links.arrive(now, parcel, |at, parcel| in_flight.enqueue(at, parcel)) {
                return Some(parcel);
            }
        }
        None
    }

    /// Returns the total size of all messages in flight.
    pub fn bytes_on_the_way(&self) -> u64 {
        self.in_flight.total_bytes
    }

    /// Cuts the link in the direction from `from` to `to`, blocking all traffic.
    pub fn cut(&mut self, from: u32, to: u32) {
        self.links.cut(from, to);
    }

    /// Undoes one [`Emulator::cut`] of the direction from `from` to `to`.
    pub fn mend(&mut self, now: Mono, from: u32, to: u32) {
        self.links.mend(now, from, to, |at, parcel| self.in_flight.enqueue(at, parcel));
    }

    /// Returns the underlying links, for setting network impairments or reading traffic counters.
    pub fn links(&mut self) -> &mut Links<P> {
        &mut self.links
    }
}

#[derive(Debug)]
struct InFlightMessages<P> {
    queue: Queue<Parcel<P>>,
    total_bytes: u64,
}

impl<P> InFlightMessages<P> {
    fn enqueue(&mut self, at: Mono, parcel: Parcel<P>) {
        self.total_bytes += u64::from(parcel.bytes);
        self.queue.put(at, parcel);
    }

    fn pop_arrived(&mut self, now: Mono) -> Option<Parcel<P>> {
        let (_, parcel) = self.queue.pop(now)?;
        self.total_bytes -= u64::from(parcel.bytes);
        Some(parcel)
    }
}
