//! Authentication of frames between two linked nodes.

use crate::frame::{HEADER_BYTES, Header, MAC_BYTES, REPLAY_COUNTER_OFFSET};
use orbweave_model::NodeId;

/// Size of the replay window in 64-bit words. A reordered frame is still accepted after up to 64 ×
/// (`REPLAY_WINDOW_WORDS` − 1) later frames.
const REPLAY_WINDOW_WORDS: u64 = 16;

/// The frame keys and counters derived from one QUIC connection.
pub(crate) struct FrameSession {
    send_key: [u8; 32],
    receive_key: [u8; 32],
    send_counter: u64,
    highest_received_counter: u64,
    /// The replay window: a ring with one bit for each recent counter value.
    replay_window: [u64; REPLAY_WINDOW_WORDS as usize],
}

impl FrameSession {
    pub fn new(secret: &[u8; 32], me: NodeId, peer: NodeId) -> Self {
        let key = |sender: NodeId| *blake3::keyed_hash(secret, sender.as_bytes()).as_bytes();
        Self {
            send_key: key(me),
            receive_key: key(peer),
            send_counter: 0,
            highest_received_counter: 0,
            replay_window: [0; REPLAY_WINDOW_WORDS as usize],
        }
    }

    /// Appends an authenticated frame to `out`.
    pub fn seal_frame(&mut self, header: &Header, payload: &[u8], out: &mut Vec<u8>) {
        let start = out.len();
        self.send_counter += 1;
        header.write(out);
        out.extend_from_slice(&(self.send_counter as u32).to_be_bytes());
        out.extend_from_slice(payload);
        let mac = compute_mac(&self.send_key, &out[start..], self.send_counter);
        out.extend_from_slice(&mac);
    }

    /// Verifies a frame and records it as seen. Returns `true` if its MAC is valid and it is not a replay.
    pub fn accept_frame(&mut self, frame: &[u8]) -> bool {
        let Some((body, given)) = frame.split_last_chunk::<MAC_BYTES>() else { return false };
        let Some(&[a, b, c, d]) = body.get(REPLAY_COUNTER_OFFSET..HEADER_BYTES) else { return false };
        let distance =
            u32::from_be_bytes([a, b, c, d]).wrapping_sub(self.highest_received_counter as u32).cast_signed();
        let Some(counter) = self.highest_received_counter.checked_add_signed(distance.into()) else {
            return false;
        };
        let expected = compute_mac(&self.receive_key, body, counter);
        let difference = expected.iter().zip(given).fold(0, |sum, (a, b)| sum | (a ^ b));
        std::hint::black_box(difference) == 0 && self.mark_seen(counter)
    }

    fn mark_seen(&mut self, counter: u64) -> bool {
        let (word, newest) = (counter / 64, self.highest_received_counter / 64);
        if word + REPLAY_WINDOW_WORDS <= newest {
            return false;
        }
        for fresh in newest + 1..=word.min(newest + REPLAY_WINDOW_WORDS) {
            self.replay_window[(fresh % REPLAY_WINDOW_WORDS) as usize] = 0;
        }
        self.highest_received_counter = self.highest_received_counter.max(counter);
        let (slot, bit) =
            (&mut self.replay_window[(word % REPLAY_WINDOW_WORDS) as usize], 1 << (counter % 64));
        let is_new = *slot & bit == 0;
        *slot |= bit;
        is_new
    }
}

fn compute_mac(key: &[u8; 32], body: &[u8], counter: u64) -> [u8; MAC_BYTES] {
    let hash = blake3::Hasher::new_keyed(key).update(body).update(&counter.to_be_bytes()).finalize();
    std::array::from_fn(|i| hash.as_bytes()[i])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::{Kind, ShortId};

    fn pair() -> (FrameSession, FrameSession) {
        let (a, b) = (NodeId([1; 32]), NodeId([2; 32]));
        (FrameSession::new(&[9; 32], a, b), FrameSession::new(&[9; 32], b, a))
    }

    fn frame(session: &mut FrameSession) -> Vec<u8> {
        let (source, destination) = (ShortId(1), ShortId(2));
        let header = Header {
            kind: Kind::ReroutedQuic,
            relays_traversed: 0,
            is_probe_only: false,
            source,
            destination,
        };
        let mut out = Vec::new();
        session.seal_frame(&header, b"packet", &mut out);
        out
    }

    #[test]
    fn a_frame_is_accepted_once_and_never_by_its_sender() {
        let (mut a, mut b) = pair();
        let frames: Vec<_> = (0..900).map(|_| frame(&mut a)).collect();
        assert!(!a.accept_frame(&frames[0]));
        assert!(frames.iter().rev().all(|frame| b.accept_frame(frame)));
        assert!(!frames.iter().any(|frame| b.accept_frame(frame)));
    }

    #[test]
    fn a_frame_older_than_the_window_is_rejected() {
        let (mut a, mut b) = pair();
        let old = frame(&mut a);
        a.send_counter += 64 * REPLAY_WINDOW_WORDS;
        assert!(b.accept_frame(&frame(&mut a)));
        assert!(!b.accept_frame(&old));
    }

    #[test]
    fn the_counter_continues_past_32_bits() {
        let (mut a, mut b) = pair();
        let first = frame(&mut a);
        (a.send_counter, b.highest_received_counter) = (u64::from(u32::MAX) - 2, u64::from(u32::MAX) - 2);
        assert!((0..3).all(|_| b.accept_frame(&frame(&mut a))));
        assert!(
            !b.accept_frame(&first),
            "an old frame is rejected although its low counter bits match the next counter"
        );
        assert!(b.accept_frame(&frame(&mut a)));
    }
}
