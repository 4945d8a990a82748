//! Link emulation: packets sent on the node's QUIC socket are delayed or dropped according to a link model.
//! It needs no privileges and changes nothing on the host.
//!
//! Each node emulates only its outgoing packets, so two nodes together emulate both directions of a link.
//! [`Outbound`] decides what happens to each packet; this module provides its clock, socket and timer.

use crate::ip::canonical_address;
use bytes::Bytes;
use orbweave_links::{Member, Outbound, Plan, mono_of};
use orbweave_model::{Mono, NodeId, Wall};
use quinn::udp::{EcnCodepoint, RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use std::future::poll_fn;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::debug;

/// Sleep duration of the sending task when no packet is queued. A new packet wakes it earlier.
const SEND_LOOP_IDLE_SLEEP: Duration = Duration::from_secs(3_600);

/// The emulated links of one node. Clones share the same state.
#[derive(Debug, Clone)]
pub struct EmulatedLinks {
    shared_state: Arc<EmulationState>,
}

#[derive(Debug)]
struct EmulationState {
    outbound: Mutex<Outbound<QueuedPacket>>,
    /// Notified when a packet is queued, because it may be due before all others.
    packet_queued: Notify,
    /// The start time on the real and the emulated clock. The wall clock is read only once, so that adjusting
    /// it does not delay packets.
    real_and_emulated_start: (Instant, Mono),
}

#[derive(Debug, Clone)]
struct QueuedPacket {
    destination: SocketAddr,
    source_ip: Option<IpAddr>,
    ecn: Option<EcnCodepoint>,
    bytes: Bytes,
}

impl EmulatedLinks {
    /// Creates the emulated links of node `me` under `plan`. `wall` is the current wall-clock time, from
    /// which the emulation's clock starts.
    pub fn new(me: Member, plan: Plan, wall: Wall) -> Self {
        let now = mono_of(wall);
        let outbound = Mutex::new(Outbound::new(me, plan, now));
        Self {
            shared_state: Arc::new(EmulationState {
                outbound,
                packet_queued: Notify::new(),
                real_and_emulated_start: (Instant::now(), now),
            }),
        }
    }

    /// Replaces the link plan that determines the emulated delay and loss.
    pub fn follow(&self, plan: Plan) {
        self.lock_outbound().follow(plan, self.now());
    }

    /// Registers a node's name, if known, and additional addresses. Packets to an unregistered node use the
    /// default link settings.
    pub fn know(&self, node: NodeId, name: Option<&str>, addresses: &[SocketAddr]) {
        self.lock_outbound().know(node, name, addresses, self.now());
    }

    /// Returns the names in the plan that match no known node.
    pub fn unmet(&self) -> Vec<String> {
        self.lock_outbound().unmet()
    }

    /// Returns the nodes with which there is currently no radio contact.
    pub fn out_of_contact(&self) -> Vec<NodeId> {
        self.lock_outbound().out_of_contact(self.now())
    }

    fn now(&self) -> Mono {
        let (instant, mono) = self.shared_state.real_and_emulated_start;
        mono + instant.elapsed()
    }

    fn lock_outbound(&self) -> MutexGuard<'_, Outbound<QueuedPacket>> {
        self.shared_state.outbound.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn enqueue_transmit(&self, transmit: &Transmit<'_>) {
        let mut outbound = self.lock_outbound();
        let now = self.now();
        for bytes in transmit.contents.chunks(transmit.segment_size.unwrap_or(usize::MAX)) {
            let packet = QueuedPacket {
                destination: transmit.destination,
                source_ip: transmit.src_ip,
                ecn: transmit.ecn,
                bytes: Bytes::copy_from_slice(bytes),
            };
            outbound.send(
                now,
                canonical_address(packet.destination),
                u32::try_from(bytes.len()).unwrap_or(u32::MAX),
                packet,
            );
        }
        self.shared_state.packet_queued.notify_one();
    }

    /// Returns the next packet that is due, or else the time to wait for one.
    fn next_due_packet(&self) -> Result<QueuedPacket, Duration> {
        let mut outbound = self.lock_outbound();
        let now = self.now();
        match outbound.poll(now) {
            Some(packet) => Ok(packet),
            None => Err(outbound.next_due().map_or(SEND_LOOP_IDLE_SLEEP, |due| due.since(now))),
        }
    }

    /// Sends packets as they become due, until the socket is dropped.
    async fn send_loop(self, socket: Arc<dyn AsyncUdpSocket>, closed: CancellationToken) {
        let mut poller = Arc::clone(&socket).create_io_poller();
        loop {
            match self.next_due_packet() {
                Ok(packet) => send_packet(&*socket, &mut poller, &packet).await,
                Err(wait) => tokio::select! {
                    () = closed.cancelled() => return,
                    () = self.shared_state.packet_queued.notified() => {}
                    () = sleep(wait) => {}
                },
            }
        }
    }
}

async fn send_packet(
    socket: &dyn AsyncUdpSocket,
    poller: &mut Pin<Box<dyn UdpPoller>>,
    packet: &QueuedPacket,
) {
    let transmit = Transmit {
        destination: packet.destination,
        ecn: packet.ecn,
        contents: &packet.bytes,
        segment_size: None,
        src_ip: packet.source_ip,
    };
    while let Err(error) = socket.try_send(&transmit) {
        let is_full = error.kind() == io::ErrorKind::WouldBlock;
        if !is_full || poll_fn(|cx| poller.as_mut().poll_writable(cx)).await.is_err() {
            // As on a real network, a packet that cannot be sent is lost.
            return debug!(to = %packet.destination, %error, "failed to send a packet");
        }
    }
}

impl EmulatedLinks {
    /// Wraps a socket so that its outgoing packets pass through the emulated links.
    pub(crate) fn wrap_socket(&self, inner: Arc<dyn AsyncUdpSocket>) -> Arc<dyn AsyncUdpSocket> {
        let closed = CancellationToken::new();
        tokio::spawn(self.clone().send_loop(Arc::clone(&inner), closed.clone()));
        Arc::new(EmulatedSocket { inner, links: self.clone(), _close_guard: closed.drop_guard() })
    }
}

/// A socket that sends through emulated links and receives directly from the inner socket. It sends one
/// packet at a time, because each is delayed or dropped individually. Sending never blocks: a full queue
/// drops the packet.
#[derive(Debug)]
struct EmulatedSocket {
    inner: Arc<dyn AsyncUdpSocket>,
    links: EmulatedLinks,
    _close_guard: DropGuard,
}

impl AsyncUdpSocket for EmulatedSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.inner).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.links.enqueue_transmit(transmit);
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.inner.poll_recv(cx, bufs, meta)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        1
    }

    fn max_receive_segments(&self) -> usize {
        self.inner.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.inner.may_fragment()
    }
}
