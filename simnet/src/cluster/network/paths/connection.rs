//! The part of QUIC that path selection observes and depends on: acknowledgements, probes after a loss,
//! keep-alives, and streams that survive a change of path. There is no congestion control.

use crate::cluster::network::Packet;
use orbweave_model::{Backoff, Mono};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

/// Maximum acknowledgement delay. This and the next two constants match the production settings.
const ACK_DELAY: Duration = Duration::from_millis(25);
const KEEP_ALIVE: Duration = Duration::from_secs(15);
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// Packets sent when the probe timeout expires (RFC 9002).
const PROBE_PACKETS: usize = 2;
const BACKOFF_DOUBLINGS_MAX: u32 = 16;

/// One message of the node with its length, or one acknowledgement.
#[derive(Debug, Clone)]
pub(super) struct Segment {
    pub connection: u64,
    number: u64,
    /// The highest segment number that the sender has received.
    largest: u64,
    /// The next stream position that the sender expects. It has received all earlier messages, and those in
    /// `out_of_order`.
    expected: u64,
    out_of_order: Vec<u64>,
    content: Content,
}

#[derive(Debug, Clone)]
enum Content {
    Ack,
    Ping,
    Datagram(u32, Packet),
    /// A stream message: its length, its position in the stream, and its payload.
    Stream(u32, u64, Packet),
}

impl Segment {
    pub fn bytes(&self) -> u32 {
        match self.content {
            Content::Ack | Content::Ping => 0,
            Content::Datagram(bytes, _) | Content::Stream(bytes, ..) => bytes,
        }
    }
}

#[derive(Debug)]
struct Unacknowledged {
    bytes: u32,
    packet: Packet,
    /// Number of the segment that last carried the message.
    number: u64,
}

/// One end of a connection.
#[derive(Debug)]
pub(super) struct Connection {
    pub id: u64,
    /// The peer's address. Segments are sent to it and accepted only from it.
    pub remote: SocketAddr,
    rtt: Duration,
    last_sent_number: u64,
    sent_at: Mono,
    /// Number and send time of the last segment that is still awaiting an acknowledgement.
    in_flight: Option<(u64, Mono)>,
    backoff: u32,
    next_write_position: u64,
    unacknowledged: BTreeMap<u64, Unacknowledged>,
    largest_received: u64,
    received_at: Mono,
    next_read_position: u64,
    out_of_order: BTreeMap<u64, Packet>,
    ack_at: Option<Mono>,
}

impl Connection {
    pub fn new(now: Mono, id: u64, remote: SocketAddr, rtt: Duration) -> Self {
        Self {
            id,
            remote,
            rtt,
            last_sent_number: 0,
            sent_at: now,
            in_flight: None,
            backoff: 0,
            next_write_position: 0,
            unacknowledged: BTreeMap::new(),
            largest_received: 0,
            received_at: now,
            next_read_position: 0,
            out_of_order: BTreeMap::new(),
            ack_at: None,
        }
    }

    pub fn send_datagram(&mut self, now: Mono, bytes: u32, packet: Packet) -> Segment {
        self.build_segment(now, Content::Datagram(bytes, packet))
    }

    pub fn send_on_stream(&mut self, now: Mono, bytes: u32, packet: Packet) -> Segment {
        let position = self.next_write_position;
        self.next_write_position += 1;
        let segment = self.build_segment(now, Content::Stream(bytes, position, packet.clone()));
        self.unacknowledged.insert(position, Unacknowledged { bytes, packet, number: segment.number });
        segment
    }

    /// Processes a segment. Returns the messages for the node, and the segments to retransmit.
    pub fn receive(&mut self, now: Mono, segment: Segment) -> (Vec<Packet>, Vec<Segment>) {
        (self.received_at, self.largest_received) = (now, self.largest_received.max(segment.number));
        if let Some((number, at)) = self.in_flight.take_if(|(number, _)| *number <= segment.largest) {
            self.backoff = 0;
            if number == segment.largest {
                self.rtt = (self.rtt * 7 + now.since(at).saturating_sub(ACK_DELAY)) / 8;
            }
        }
        self.unacknowledged
            .retain(|position, _| *position >= segment.expected && !segment.out_of_order.contains(position));
        if !matches!(segment.content, Content::Ack) {
            self.ack_at.get_or_insert(now + ACK_DELAY);
        }
        let mut delivered = Vec::new();
        match segment.content {
            Content::Datagram(_, packet) => delivered.push(packet),
            Content::Stream(_, position, packet) if position >= self.next_read_position => {
                self.out_of_order.insert(position, packet);
                while let Some(packet) = self.out_of_order.remove(&self.next_read_position) {
                    self.next_read_position += 1;
                    delivered.push(packet);
                }
            }
            Content::Ack | Content::Ping | Content::Stream(..) => {}
        }
        let lost = self.unacknowledged.iter().filter(|(_, message)| message.number < segment.largest);
        let lost: Vec<u64> = lost.map(|(position, _)| *position).collect();
        (delivered, lost.into_iter().filter_map(|position| self.retransmit(now, position)).collect())
    }

    /// Sets the round-trip time and resets the backoff after a path change.
    pub fn reset_path(&mut self, rtt: Duration) {
        (self.rtt, self.backoff) = (rtt, 0);
    }

    pub fn is_idle(&self, now: Mono) -> bool {
        now >= self.received_at + IDLE_TIMEOUT
    }

    pub fn next_timeout(&self) -> Mono {
        let always = self.keep_alive_at().min(self.received_at + IDLE_TIMEOUT);
        self.ack_at.into_iter().chain(self.probe_at()).fold(always, Mono::min)
    }

    pub fn handle_timeout(&mut self, now: Mono) -> Vec<Segment> {
        if self.probe_at().is_some_and(|at| at <= now) {
            self.backoff = (self.backoff + 1).min(BACKOFF_DOUBLINGS_MAX);
            (0..PROBE_PACKETS).map(|_| self.build_segment(now, Content::Ping)).collect()
        } else if self.keep_alive_at() <= now {
            vec![self.build_segment(now, Content::Ping)]
        } else if self.ack_at.is_some_and(|at| at <= now) {
            vec![self.build_segment(now, Content::Ack)]
        } else {
            Vec::new()
        }
    }

    fn keep_alive_at(&self) -> Mono {
        self.received_at.max(self.sent_at) + KEEP_ALIVE
    }

    fn probe_at(&self) -> Option<Mono> {
        let timeout = self.rtt * 3 / 2 + ACK_DELAY + Duration::from_millis(1);
        let timeouts = Backoff { initial: timeout, max: Duration::MAX };
        self.in_flight.map(|(_, at)| at + timeouts.delay(self.backoff))
    }

    fn retransmit(&mut self, now: Mono, position: u64) -> Option<Segment> {
        let message = self.unacknowledged.get_mut(&position)?;
        message.number = self.last_sent_number + 1;
        let content = Content::Stream(message.bytes, position, message.packet.clone());
        Some(self.build_segment(now, content))
    }

    fn build_segment(&mut self, now: Mono, content: Content) -> Segment {
        (self.last_sent_number, self.sent_at, self.ack_at) = (self.last_sent_number + 1, now, None);
        if !matches!(content, Content::Ack) {
            self.in_flight = Some((self.last_sent_number, now));
        }
        let (connection, number, largest, expected) =
            (self.id, self.last_sent_number, self.largest_received, self.next_read_position);
        Segment {
            connection,
            number,
            largest,
            expected,
            out_of_order: self.out_of_order.keys().copied().collect(),
            content,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dice::Dice;

    #[test]
    fn a_stream_arrives_once_and_in_order_despite_loss_and_an_outage() {
        let address = SocketAddr::from(([10, 0, 0, 1], 1));
        let mut ends = [0, 1].map(|_| Connection::new(Mono(0), 1, address, Duration::from_millis(20)));
        let (mut dice, mut arrived, mut wire) = (Dice::new(1), Vec::new(), Vec::<(usize, Segment)>::new());
        for tick in 0..3_000_u64 {
            let now = Mono(tick * 10_000_000);
            for (to, segment) in std::mem::take(&mut wire) {
                if !dice.chance(200_000) && !(100..400).contains(&tick) {
                    let (packets, again) = ends[to].receive(now, segment);
                    arrived.extend(packets);
                    wire.extend(again.into_iter().map(|segment| (1 - to, segment)));
                }
            }
            if tick < 300 {
                wire.push((1, ends[0].send_on_stream(now, 1, Packet::Gossip(tick))));
            }
            for (from, end) in ends.iter_mut().enumerate() {
                wire.extend(end.handle_timeout(now).into_iter().map(|segment| (1 - from, segment)));
            }
        }
        assert_eq!(arrived.len(), 300);
        assert!((0..).zip(arrived).all(|(n, packet)| matches!(packet, Packet::Gossip(id) if id == n)));
    }
}
