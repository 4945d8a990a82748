//! Splits a turn into frames of limited size, within the session's byte budget.

use super::frame::{Frame, Turn};
use super::{RECORD_BYTES_PER_FRAME_MAX, SESSION_BYTES_MAX};
use minicbor::bytes::ByteVec;
use orbweave_model::wire;
use std::sync::Arc;

/// Encodes the outgoing frames of a reconciliation session, and limits the total size of the records that
/// they carry.
#[derive(Debug, Default)]
pub(super) struct FrameEncoder {
    bytes_sent: usize,
}

impl FrameEncoder {
    /// Encodes a turn and its records as frames. Records beyond the session's budget are omitted, and the
    /// next session finds them again.
    pub fn encode_frames(&mut self, turn: Turn, envelopes: Vec<Arc<[u8]>>) -> Vec<Vec<u8>> {
        let (mut frames, mut records, mut size) = (Vec::new(), Vec::new(), 0);
        for bytes in envelopes {
            if self.bytes_sent + bytes.len() > SESSION_BYTES_MAX {
                break;
            }
            self.bytes_sent += bytes.len();
            if size + bytes.len() > RECORD_BYTES_PER_FRAME_MAX && !records.is_empty() {
                let records = Some(std::mem::take(&mut records));
                let part = Turn { records, has_more_frames: Some(true), ..Turn::default() };
                frames.push(wire::encode(&Frame::Turn(part)));
                size = 0;
            }
            size += bytes.len();
            records.push(ByteVec::from(bytes.to_vec()));
        }
        let records = (!records.is_empty()).then_some(records);
        frames.push(wire::encode(&Frame::Turn(Turn { records, ..turn })));
        frames
    }
}
