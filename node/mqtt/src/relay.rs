//! Passes packets between the socket and the MQTT client, and supplies three things that the client lacks:
//!
//! - It stops reading while too many messages wait, but keeps the connection alive.
//! - It removes the payload of an oversized message. The client would disconnect, and receive it again for ever.
//! - It hides that the broker has resumed a session. The client for MQTT 5 would otherwise either disconnect or refuse
//!   to publish, because it has no state of that session.

use std::convert::Infallible;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, DuplexStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, timeout};

/// Maximum size of a packet: the mesh's largest message, with a topic and properties.
pub(crate) const PACKET_BYTES_MAX: usize = 1 << 20;
/// Maximum number of messages that have been read but are not durable yet.
pub(crate) const BUFFERED_MESSAGES_MAX: usize = 8_192;
/// Their maximum total size.
const BUFFERED_BYTES_MAX: usize = 8 << 20;
const CHUNK_BYTES: usize = 64 * 1024;
/// Interval at which the client is assured that the broker is alive, while its response may be stuck behind messages.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// Time that the client gets to process the packets that arrived before the connection closed.
pub(crate) const LAST_PACKET_WAIT: Duration = Duration::from_millis(100);

const CONNACK: u8 = 2;
const PUBLISH: u8 = 3;
const QOS_BITS: u8 = 0b110;
const PINGRESP: [u8; 2] = [0xD0, 0];

/// Accompanies each message that is passed to the client, in the same order.
pub(crate) struct Arrival {
    /// The size of the packet, if its payload was removed.
    pub oversized_bytes: Option<usize>,
    _buffer_share: OwnedSemaphorePermit,
}

/// Relays until the connection fails, and returns the reason. Sets `is_resumed` when the broker responds.
pub(crate) async fn run(
    socket: impl AsyncRead + AsyncWrite,
    client: &mut DuplexStream,
    is_version_5: bool,
    arrivals: mpsc::Sender<Arrival>,
    is_resumed: &OnceLock<bool>,
) -> String {
    let ((from_broker, mut to_broker), (mut from_client, to_client)) =
        (tokio::io::split(socket), tokio::io::split(client));
    let broker = BufReader::with_capacity(CHUNK_BYTES, from_broker);
    let mut reader = Reader { broker, client: to_client, is_version_5, last_heartbeat: Instant::now() };
    let error = tokio::select! {
        Err(error) = reader.run(arrivals, is_resumed) => error,
        Err(error) = tokio::io::copy(&mut from_client, &mut to_broker) => error,
    };
    match error.kind() {
        io::ErrorKind::UnexpectedEof if is_resumed.get().is_none() => {
            "the broker closed the connection without a response: check the port, TLS and the protocol version".to_owned()
        }
        io::ErrorKind::UnexpectedEof => {
            "the broker closed the connection: it has stopped, or another client uses this client ID".to_owned()
        }
        _ => error.to_string(),
    }
}

struct Reader<B, C> {
    broker: B,
    client: C,
    is_version_5: bool,
    last_heartbeat: Instant,
}

impl<B: AsyncRead + Unpin, C: AsyncWrite + Unpin> Reader<B, C> {
    async fn run(
        &mut self,
        arrivals: mpsc::Sender<Arrival>,
        is_resumed: &OnceLock<bool>,
    ) -> io::Result<Infallible> {
        let buffer = Arc::new(Semaphore::new(BUFFERED_BYTES_MAX));
        loop {
            let first = self.broker.read_u8().await?;
            if is_resumed.get().is_none() && first >> 4 != CONNACK {
                return Err(malformed());
            }
            let len = self.read_length().await?;
            let mut body;
            if first >> 4 == PUBLISH {
                let share = self.reserve(&buffer, len).await?;
                let oversized_bytes = (len > PACKET_BYTES_MAX).then_some(len);
                body = match oversized_bytes {
                    Some(_) => self.read_without_payload(first, len).await?,
                    None => self.read(len).await?,
                };
                arrivals
                    .send(Arrival { oversized_bytes, _buffer_share: share })
                    .await
                    .map_err(io::Error::other)?;
            } else if len <= PACKET_BYTES_MAX {
                body = vec![0; len];
                self.broker.read_exact(&mut body).await?;
                if let (CONNACK, Some(flags)) = (first >> 4, body.first_mut()) {
                    is_resumed.get_or_init(|| *flags & 1 == 1);
                    *flags &= !1;
                }
            } else {
                return Err(malformed());
            }
            self.client.write_all(&header(first, body.len())).await?;
            self.client.write_all(&body).await?;
        }
    }

    async fn read_length(&mut self) -> io::Result<usize> {
        let mut len = 0;
        for shift in [0, 7, 14, 21] {
            let byte = self.broker.read_u8().await?;
            len |= usize::from(byte & 0x7F) << shift;
            if byte < 0x80 {
                return Ok(len);
            }
        }
        Err(malformed())
    }

    /// Waits until the buffer has room for a message.
    async fn reserve(&mut self, buffer: &Arc<Semaphore>, len: usize) -> io::Result<OwnedSemaphorePermit> {
        let bytes = len.clamp(BUFFERED_BYTES_MAX / BUFFERED_MESSAGES_MAX, PACKET_BYTES_MAX) as u32;
        loop {
            match timeout(HEARTBEAT_INTERVAL, Arc::clone(buffer).acquire_many_owned(bytes)).await {
                Ok(share) => return share.map_err(io::Error::other),
                Err(_) => self.send_heartbeat().await?,
            }
        }
    }

    async fn read(&mut self, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(len);
        while bytes.len() < len {
            if (&mut self.broker).take((len - bytes.len()) as u64).read_buf(&mut bytes).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.send_heartbeat().await?;
        }
        Ok(bytes)
    }

    /// Reads a message that is longer than any topic, and returns only its topic and packet ID.
    async fn read_without_payload(&mut self, first: u8, len: usize) -> io::Result<Vec<u8>> {
        let topic_len = self.broker.read_u16().await?;
        let id_len = if first & QOS_BITS == 0 { 0 } else { 2 };
        let mut kept = topic_len.to_be_bytes().to_vec();
        kept.extend(self.read(usize::from(topic_len) + id_len).await?);
        let mut left = len.saturating_sub(kept.len());
        while left > 0 {
            left -= self.read(left.min(CHUNK_BYTES)).await?.len();
        }
        // An empty list of properties.
        kept.extend(self.is_version_5.then_some(0));
        Ok(kept)
    }

    async fn send_heartbeat(&mut self) -> io::Result<()> {
        if self.last_heartbeat.elapsed() >= HEARTBEAT_INTERVAL {
            self.last_heartbeat = Instant::now();
            self.client.write_all(&PINGRESP).await?;
        }
        Ok(())
    }
}

fn header(first: u8, mut len: usize) -> Vec<u8> {
    let mut header = vec![first];
    while len >= 0x80 {
        header.push((len & 0x7F) as u8 | 0x80);
        len >>= 7;
    }
    header.push(len as u8);
    header
}

fn malformed() -> io::Error {
    io::Error::other(
        "the server's response is not MQTT: check the port, and whether the broker expects mqtts://",
    )
}
