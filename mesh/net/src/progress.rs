//! Timeouts that measure a lack of progress instead of total time, so that transfers finish on thin links.

use crate::limit::{SEND_WINDOW_BYTES, STREAM_WINDOW_BYTES};
use std::io;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Number of round trips that are added to a timeout. They cover the repeated loss of a packet, and the turns
/// of other streams on a saturated link.
const STALL_ROUND_TRIPS: u32 = 16;
/// Maximum time that those round trips add, because a peer can inflate them.
const STALL_EXTENSION_MAX: Duration = Duration::from_secs(120);
/// Lowest rate at which a stream counts as progressing: its share of a busy link of 9.6 kbit/s.
const STREAM_BYTES_PER_SECOND_MIN: u64 = 200;

/// Times the operations on the streams of one link. Each `base` is the timeout on a fast link.
#[derive(Debug, Clone)]
pub struct LinkProgress(pub(crate) quinn::Connection);

impl LinkProgress {
    /// Waits for one step of a transfer, such as the next bytes of a stream.
    pub async fn step<T>(&self, base: Duration, step: impl Future<Output = T>) -> io::Result<T> {
        let mut step = pin!(step);
        if let Ok(output) = timeout(base, &mut step).await {
            return Ok(output);
        }
        let extension = self.extension();
        timeout(extension, step).await.map_err(|_| stalled(base + extension))
    }

    /// Waits for something that happens only after up to `bytes` of written data have reached the peer.
    ///
    /// QUIC does not report how much of one stream has been acknowledged. The wait therefore continues while the
    /// link delivers data of any stream, until it has had the time or the volume to deliver these bytes too.
    pub async fn while_sending<T>(
        &self,
        base: Duration,
        bytes: usize,
        operation: impl Future<Output = T>,
    ) -> io::Result<T> {
        let (mut operation, started) = (pin!(operation), Instant::now());
        if let Poll::Ready(output) = futures::poll!(&mut operation) {
            return Ok(output);
        }
        let buffered_bytes = (bytes as u64).min(STREAM_WINDOW_BYTES.into());
        let time_max = base + Duration::from_secs(buffered_bytes / STREAM_BYTES_PER_SECOND_MIN);
        let mut before = self.counters();
        let sent_bytes_max = before.sent_bytes.saturating_add(SEND_WINDOW_BYTES);
        loop {
            let error = match self.step(base, &mut operation).await {
                Ok(output) => return Ok(output),
                Err(error) => error,
            };
            let now = self.counters();
            let is_delivering = now.stream_frames > before.stream_frames && now.acks > before.acks;
            if !is_delivering || now.sent_bytes > sent_bytes_max || started.elapsed() > time_max {
                return Err(error);
            }
            before = now;
        }
    }

    /// Returns the time that the link's round trips add to a timeout.
    pub(crate) fn extension(&self) -> Duration {
        self.0.rtt().saturating_mul(STALL_ROUND_TRIPS).min(STALL_EXTENSION_MAX)
    }

    fn counters(&self) -> SendCounters {
        let stats = self.0.stats();
        SendCounters {
            sent_bytes: stats.udp_tx.bytes,
            stream_frames: stats.frame_tx.stream,
            acks: stats.frame_rx.acks,
        }
    }
}

struct SendCounters {
    sent_bytes: u64,
    stream_frames: u64,
    acks: u64,
}

pub(crate) fn stalled(time: Duration) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("the transfer made no progress for {} s", time.as_secs()))
}
