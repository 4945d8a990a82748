//! The part of QUIC that path selection observes and depends on: acknowledgements, probes after a loss,
//! keep-alives, and streams that survive a change of path. There is no congestion control.

use crate::cluster::network::Packet;
use orbweave_model::{Backoff, Mono};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

/// These three are the production settings.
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
    /// The sender has all stream messages below this position, and those in `ahead`.
    expected: u64,
    ahead: Vec<u64>,
    content: Content,
}

#[derive(Debug, Clone)]
enum Content {
    Ack,
    Ping,
    Datagram(u32, Packet),
    /// With its position in the stream.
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
    /// The segment that carried it last.
    number: u64,
}

/// One end of a connection.
#[derive(Debug)]
pub(super) struct Connection {
    pub id: u64,
    /// Segments go to this address, and are accepted only from it.
    pub remote: SocketAddr,
    rtt: Duration,
    sent: u64,
    sent_at: Mono,
    /// The last segment that needs an acknowledgement and has none, and when it was sent.
    in_flight: Option<(u64, Mono)>,
    backoff: u32,
    written: u64,
    unacknowledged: BTreeMap<u64, Unacknowledged>,
    largest: u64,
    received_at: Mono,
    expected: u64,
    ahead: BTreeMap<u64, Packet>,
    ack_at: Option<Mono>,
}

impl Connection {
    pub fn new(now: Mono, id: u64, remote: SocketAddr, rtt: Duration) -> Self {
        Self {
            id,
            remote,
            rtt,
            sent: 0,
            sent_at: now,
            in_flight: None,
            backoff: 0,
            written: 0,
            unacknowledged: BTreeMap::new(),
            largest: 0,
            received_at: now,
            expected: 0,
            ahead: BTreeMap::new(),
            ack_at: None,
        }
    }

    pub fn send_datagram(&mut self, now: Mono, bytes: u32, packet: Packet) -> Segment {
        self.segment(now, Content::Datagram(bytes, packet))
    }

    pub fn send_on_stream(&mut self, now: Mono, bytes: u32, packet: Packet) -> Segment {
        let position = self.written;
        self.written += 1;
        let segment = self.segment(now, Content::Stream(bytes, position, packet.clone()));
        self.unacknowledged.insert(position, Unacknowledged { bytes, packet, number: segment.number });
        segment
    }

    /// Returns the messages for the node, and the segments to retransmit.
    pub fn receive(&mut self, now: Mono, segment: Segment) -> (Vec<Packet>, Vec<Segment>) {
        (self.received_at, self.largest) = (now, self.largest.max(segment.number));
        if let Some((number, at)) = self.in_flight.take_if(|(number, _)| *number <= segment.largest) {
            self.backoff = 0;
            if number == segment.largest {
                self.rtt = (self.rtt * 7 + now.since(at).saturating_sub(ACK_DELAY)) / 8;
            }
        }
        self.unacknowledged
            .retain(|position, _| *position >= segment.expected && !segment.ahead.contains(position));
        if !matches!(segment.content, Content::Ack) {
            self.ack_at.get_or_insert(now + ACK_DELAY);
        }
        let mut delivered = Vec::new();
        match segment.content {
            Content::Datagram(_, packet) => delivered.push(packet),
            Content::Stream(_, position, packet) if position >= self.expected => {
                self.ahead.insert(position, packet);
                while let Some(packet) = self.ahead.remove(&self.expected) {
                    self.expected += 1;
                    delivered.push(packet);
                }
            }
            Content::Ack | Content::Ping | Content::Stream(..) => {}
        }
        let lost = self.unacknowledged.iter().filter(|(_, message)| message.number < segment.largest);
        let lost: Vec<u64> = lost.map(|(position, _)| *position).collect();
        (delivered, lost.into_iter().filter_map(|position| self.retransmit(now, position)).collect())
    }

    /// The path changed: its round-trip time is new, and the backoff of the old one is forgotten.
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
            (0..PROBE_PACKETS).map(|_| self.segment(now, Content::Ping)).collect()
        } else if self.keep_alive_at() <= now {
            vec![self.segment(now, Content::Ping)]
        } else if self.ack_at.is_some_and(|at| at <= now) {
            vec![self.segment(now, Content::Ack)]
        } else {
            Vec::new()
        }
    }

    fn keep_alive_at(&self) -> Mono {
        self.received_at.max(self.sent_at) + KEEP_ALIVE
    }

    fn probe_at(&self) -> Option<Mono> {
        let timeout = self.rtt * 3 / 2 + ACK_DELAY + Duration::from_millis(1);
        let timeouts = Backoff { first: timeout, longest: Duration::MAX };
        self.in_flight.map(|(_, at)| at + timeouts.after(self.backoff))
    }

    fn retransmit(&mut self, now: Mono, position: u64) -> Option<Segment> {
        let message = self.unacknowledged.get_mut(&position)?;
        message.number = self.sent + 1;
        let content = Content::Stream(message.bytes, position, message.packet.clone());
        Some(self.segment(now, content))
    }

    fn segment(&mut self, now: Mono, content: Content) -> Segment {
        (self.sent, self.sent_at, self.ack_at) = (self.sent + 1, now, None);
        if !matches!(content, Content::Ack) {
            self.in_flight = Some((self.sent, now));
        }
        let (connection, number, largest, expected) = (self.id, self.sent, self.largest, self.expected);
        Segment {
            connection,
            number,
            largest,
            expected,
            ahead: self.ahead.keys().copied().collect(),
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
