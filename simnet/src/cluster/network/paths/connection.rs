//! Models the parts of QUIC that path selection observes and depends on: acknowledgements, probes after a
//! loss, keep-alives, and streams that survive a change of path. There is no congestion control.

use crate::cluster::network::Packet;
use orbweave_model::{Backoff, Mono};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

/// Maximum delay before a packet is acknowledged. This value, `KEEP_ALIVE_INTERVAL` and `IDLE_TIMEOUT` match
/// the production QUIC settings.
const ACK_DELAY: Duration = Duration::from_millis(25);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// Packets sent when the probe timeout expires (RFC 9002).
const PROBE_PACKET_COUNT: usize = 2;
const BACKOFF_DOUBLINGS_MAX: u32 = 16;

/// A segment of a simulated QUIC connection. It carries one message from the node, a ping, or only an
/// acknowledgement.
#[derive(Debug, Clone)]
pub(super) struct Segment {
    pub connection_id: u64,
    sequence_number: u64,
    /// The highest segment number that the sender has received.
    largest_received_segment_number: u64,
    /// The next stream position that this segment's sender expects to receive. It acknowledges all messages
    /// before this position. Later messages are acknowledged in `out_of_order_positions`.
    next_expected_position: u64,
    out_of_order_positions: Vec<u64>,
    content: SegmentContent,
}

#[derive(Debug, Clone)]
enum SegmentContent {
    Ack,
    Ping,
    Datagram(u32, Packet),
    /// A stream message: its length, its position in the stream, and its payload.
    Stream(u32, u64, Packet),
}

impl Segment {
    pub fn payload_bytes(&self) -> u32 {
        match self.content {
            SegmentContent::Ack | SegmentContent::Ping => 0,
            SegmentContent::Datagram(bytes, _) | SegmentContent::Stream(bytes, ..) => bytes,
        }
    }
}

#[derive(Debug)]
struct UnacknowledgedMessage {
    size_bytes: u32,
    packet: Packet,
    /// Number of the segment that last carried the message.
    segment_number: u64,
}

/// One end of a connection.
#[derive(Debug)]
pub(super) struct Connection {
    pub id: u64,
    /// The peer's address. Segments are sent to it and accepted only from it.
    pub remote_address: SocketAddr,
    rtt: Duration,
    last_sent_segment_number: u64,
    last_sent_at: Mono,
    /// Number and send time of the last segment that is still awaiting an acknowledgement.
    last_in_flight_segment: Option<(u64, Mono)>,
    backoff_doublings: u32,
    next_write_position: u64,
    unacknowledged_messages: BTreeMap<u64, UnacknowledgedMessage>,
    largest_received_segment_number: u64,
    last_received_at: Mono,
    next_read_position: u64,
    out_of_order_packets: BTreeMap<u64, Packet>,
    ack_due_at: Option<Mono>,
}

impl Connection {
    pub fn new(now: Mono, id: u64, remote: SocketAddr, rtt: Duration) -> Self {
        Self {
            id,
            remote_address: remote,
            rtt,
            last_sent_segment_number: 0,
            last_sent_at: now,
            last_in_flight_segment: None,
            backoff_doublings: 0,
            next_write_position: 0,
            unacknowledged_messages: BTreeMap::new(),
            largest_received_segment_number: 0,
            last_received_at: now,
            next_read_position: 0,
            out_of_order_packets: BTreeMap::new(),
            ack_due_at: None,
        }
    }

    pub fn send_datagram(&mut self, now: Mono, bytes: u32, packet: Packet) -> Segment {
        self.build_segment(now, SegmentContent::Datagram(bytes, packet))
    }

    pub fn send_on_stream(&mut self, now: Mono, bytes: u32, packet: Packet) -> Segment {
        let position = self.next_write_position;
        self.next_write_position += 1;
        let segment = self.build_segment(now, SegmentContent::Stream(bytes, position, packet.clone()));
        self.unacknowledged_messages.insert(
            position,
            UnacknowledgedMessage { size_bytes: bytes, packet, segment_number: segment.sequence_number },
        );
        segment
    }

    /// Processes a segment. Returns the messages for the node, and the segments to retransmit.
    pub fn receive(&mut self, now: Mono, segment: Segment) -> (Vec<Packet>, Vec<Segment>) {
        (self.last_received_at, self.largest_received_segment_number) =
            (now, self.largest_received_segment_number.max(segment.sequence_number));
        if let Some((number, at)) = self
            .last_in_flight_segment
            .take_if(|(number, _)| *number <= segment.largest_received_segment_number)
        {
            self.backoff_doublings = 0;
            if number == segment.largest_received_segment_number {
                self.rtt = (self.rtt * 7 + now.since(at).saturating_sub(ACK_DELAY)) / 8;
            }
        }
        self.unacknowledged_messages.retain(|position, _| {
            *position >= segment.next_expected_position && !segment.out_of_order_positions.contains(position)
        });
        if !matches!(segment.content, SegmentContent::Ack) {
            self.ack_due_at.get_or_insert(now + ACK_DELAY);
        }
        let mut delivered = Vec::new();
        match segment.content {
            SegmentContent::Datagram(_, packet) => delivered.push(packet),
            SegmentContent::Stream(_, position, packet) if position >= self.next_read_position => {
                self.out_of_order_packets.insert(position, packet);
                while let Some(packet) = self.out_of_order_packets.remove(&self.next_read_position) {
                    self.next_read_position += 1;
                    delivered.push(packet);
                }
            }
            SegmentContent::Ack | SegmentContent::Ping | SegmentContent::Stream(..) => {}
        }
        let lost = self
            .unacknowledged_messages
            .iter()
            .filter(|(_, message)| message.segment_number < segment.largest_received_segment_number);
        let lost: Vec<u64> = lost.map(|(position, _)| *position).collect();
        (delivered, lost.into_iter().filter_map(|position| self.retransmit(now, position)).collect())
    }

    /// Sets the round-trip time and resets the backoff after a path change.
    pub fn reset_after_path_change(&mut self, rtt: Duration) {
        (self.rtt, self.backoff_doublings) = (rtt, 0);
    }

    pub fn has_idle_timeout_expired(&self, now: Mono) -> bool {
        now >= self.last_received_at + IDLE_TIMEOUT
    }

    pub fn next_timeout(&self) -> Mono {
        let always = self.next_keep_alive_at().min(self.last_received_at + IDLE_TIMEOUT);
        self.ack_due_at.into_iter().chain(self.probe_deadline()).fold(always, Mono::min)
    }

    pub fn handle_timeout(&mut self, now: Mono) -> Vec<Segment> {
        if self.probe_deadline().is_some_and(|at| at <= now) {
            self.backoff_doublings = (self.backoff_doublings + 1).min(BACKOFF_DOUBLINGS_MAX);
            (0..PROBE_PACKET_COUNT).map(|_| self.build_segment(now, SegmentContent::Ping)).collect()
        } else if self.next_keep_alive_at() <= now {
            vec![self.build_segment(now, SegmentContent::Ping)]
        } else if self.ack_due_at.is_some_and(|at| at <= now) {
            vec![self.build_segment(now, SegmentContent::Ack)]
        } else {
            Vec::new()
        }
    }

    fn next_keep_alive_at(&self) -> Mono {
        self.last_received_at.max(self.last_sent_at) + KEEP_ALIVE_INTERVAL
    }

    fn probe_deadline(&self) -> Option<Mono> {
        let timeout = self.rtt * 3 / 2 + ACK_DELAY + Duration::from_millis(1);
        let timeouts = Backoff { initial_delay: timeout, max_delay: Duration::MAX };
        self.last_in_flight_segment.map(|(_, at)| at + timeouts.delay_after_failures(self.backoff_doublings))
    }

    fn retransmit(&mut self, now: Mono, position: u64) -> Option<Segment> {
        let message = self.unacknowledged_messages.get_mut(&position)?;
        message.segment_number = self.last_sent_segment_number + 1;
        let content = SegmentContent::Stream(message.size_bytes, position, message.packet.clone());
        Some(self.build_segment(now, content))
    }

    fn build_segment(&mut self, now: Mono, content: SegmentContent) -> Segment {
        (self.last_sent_segment_number, self.last_sent_at, self.ack_due_at) =
            (self.last_sent_segment_number + 1, now, None);
        if !matches!(content, SegmentContent::Ack) {
            self.last_in_flight_segment = Some((self.last_sent_segment_number, now));
        }
        let (connection, number, largest, expected) = (
            self.id,
            self.last_sent_segment_number,
            self.largest_received_segment_number,
            self.next_read_position,
        );
        Segment {
            connection_id: connection,
            sequence_number: number,
            largest_received_segment_number: largest,
            next_expected_position: expected,
            out_of_order_positions: self.out_of_order_packets.keys().copied().collect(),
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
