//! Authentication of frames between two linked nodes.

use crate::frame::{COUNTER_AT, HEADER_BYTES, Header, MAC_BYTES};
use orbweave_model::NodeId;

/// Words of the replay window. A frame may be overtaken by up to 64 × (`WORDS` − 1) others.
const WORDS: u64 = 16;

/// Keys and counters derived from one QUIC connection.
pub(crate) struct Session {
    send_key: [u8; 32],
    receive_key: [u8; 32],
    sent: u64,
    highest: u64,
    /// A ring with one bit for each recent counter.
    seen: [u64; WORDS as usize],
}

impl Session {
    pub fn new(secret: &[u8; 32], me: NodeId, peer: NodeId) -> Self {
        let key = |sender: NodeId| *blake3::keyed_hash(secret, sender.as_bytes()).as_bytes();
        Self { send_key: key(me), receive_key: key(peer), sent: 0, highest: 0, seen: [0; WORDS as usize] }
    }

    /// Appends a frame to `out`.
    pub fn seal(&mut self, header: &Header, payload: &[u8], out: &mut Vec<u8>) {
        let start = out.len();
        self.sent += 1;
        header.write(out);
        out.extend_from_slice(&(self.sent as u32).to_be_bytes());
        out.extend_from_slice(payload);
        let mac = mac(&self.send_key, &out[start..], self.sent);
        out.extend_from_slice(&mac);
    }

    /// Whether the peer sealed this frame, and it was not accepted before.
    pub fn accept(&mut self, frame: &[u8]) -> bool {
        let Some((body, given)) = frame.split_last_chunk::<MAC_BYTES>() else { return false };
        let Some(&[a, b, c, d]) = body.get(COUNTER_AT..HEADER_BYTES) else { return false };
        let distance = u32::from_be_bytes([a, b, c, d]).wrapping_sub(self.highest as u32).cast_signed();
        let Some(counter) = self.highest.checked_add_signed(distance.into()) else { return false };
        let expected = mac(&self.receive_key, body, counter);
        let difference = expected.iter().zip(given).fold(0, |sum, (a, b)| sum | (a ^ b));
        std::hint::black_box(difference) == 0 && self.mark(counter)
    }

    fn mark(&mut self, counter: u64) -> bool {
        let (word, newest) = (counter / 64, self.highest / 64);
        if word + WORDS <= newest {
            return false;
        }
        for fresh in newest + 1..=word.min(newest + WORDS) {
            self.seen[(fresh % WORDS) as usize] = 0;
        }
        self.highest = self.highest.max(counter);
        let (slot, bit) = (&mut self.seen[(word % WORDS) as usize], 1 << (counter % 64));
        let is_new = *slot & bit == 0;
        *slot |= bit;
        is_new
    }
}

fn mac(key: &[u8; 32], body: &[u8], counter: u64) -> [u8; MAC_BYTES] {
    let hash = blake3::Hasher::new_keyed(key).update(body).update(&counter.to_be_bytes()).finalize();
    std::array::from_fn(|i| hash.as_bytes()[i])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::{Kind, ShortId};

    fn pair() -> (Session, Session) {
        let (a, b) = (NodeId([1; 32]), NodeId([2; 32]));
        (Session::new(&[9; 32], a, b), Session::new(&[9; 32], b, a))
    }

    fn frame(session: &mut Session) -> Vec<u8> {
        let (source, destination) = (ShortId(1), ShortId(2));
        let header = Header { kind: Kind::Diverted, hops: 0, is_refused: false, source, destination };
        let mut out = Vec::new();
        session.seal(&header, b"packet", &mut out);
        out
    }

    #[test]
    fn a_frame_is_accepted_once_and_never_by_its_sender() {
        let (mut a, mut b) = pair();
        let frames: Vec<_> = (0..900).map(|_| frame(&mut a)).collect();
        assert!(!a.accept(&frames[0]));
        assert!(frames.iter().rev().all(|frame| b.accept(frame)));
        assert!(!frames.iter().any(|frame| b.accept(frame)));
    }

    #[test]
    fn a_frame_older_than_the_window_is_rejected() {
        let (mut a, mut b) = pair();
        let old = frame(&mut a);
        a.sent += 64 * WORDS;
        assert!(b.accept(&frame(&mut a)));
        assert!(!b.accept(&old));
    }

    #[test]
    fn the_counter_outgrows_its_four_bytes() {
        let (mut a, mut b) = pair();
        let first = frame(&mut a);
        (a.sent, b.highest) = (u64::from(u32::MAX) - 2, u64::from(u32::MAX) - 2);
        assert!((0..3).all(|_| b.accept(&frame(&mut a))));
        assert!(!b.accept(&first), "its low bits are the next counter's");
        assert!(b.accept(&frame(&mut a)));
    }
}
