//! A node whose links are emulated: what its QUIC socket sends waits as long as the model says, or is
//! lost. It needs no privileges, and nothing of the machine is changed.
//!
//! Each node emulates what it sends, so that two of them make both directions of a link. What happens
//! to a packet is decided by [`Outbound`]; here are its clock, its socket and its timer.

use crate::ip::canonical;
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

/// With nothing on its way the task only waits to be woken.
const LONG: Duration = Duration::from_secs(3_600);

/// The emulated links of one node. Clones are the same ones.
#[derive(Debug, Clone)]
pub struct EmulatedLinks {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    outbound: Mutex<Outbound<Packet>>,
    /// Something was sent that may be due before all else.
    sent: Notify,
    /// The wall clock is read once, so that setting it does not hold up packets.
    began: (Instant, Mono),
}

#[derive(Debug, Clone)]
struct Packet {
    to: SocketAddr,
    from: Option<IpAddr>,
    ecn: Option<EcnCodepoint>,
    bytes: Bytes,
}

impl EmulatedLinks {
    /// Links of the node `me` under a plan, whose time begins to count at `wall`: now.
    pub fn new(me: Member, plan: Plan, wall: Wall) -> Self {
        let now = mono_of(wall);
        let outbound = Mutex::new(Outbound::new(me, plan, now));
        Self { shared: Arc::new(Shared { outbound, sent: Notify::new(), began: (Instant::now(), now) }) }
    }

    /// Goes on under another plan.
    pub fn follow(&self, plan: Plan) {
        self.outbound().follow(plan, self.now());
    }

    /// A node has this name, where that is known, and is reached at these addresses too. Until then its
    /// link is one to a stranger.
    pub fn know(&self, node: NodeId, name: Option<&str>, addresses: &[SocketAddr]) {
        self.outbound().know(node, name, addresses, self.now());
    }

    /// Names in the plan that mean nobody who is known.
    pub fn unmet(&self) -> Vec<String> {
        self.outbound().unmet()
    }

    /// Nodes to which there is no radio contact now.
    pub fn out_of_contact(&self) -> Vec<NodeId> {
        self.outbound().out_of_contact(self.now())
    }

    fn now(&self) -> Mono {
        let (instant, mono) = self.shared.began;
        mono + instant.elapsed()
    }

    fn outbound(&self) -> MutexGuard<'_, Outbound<Packet>> {
        self.shared.outbound.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn send(&self, transmit: &Transmit<'_>) {
        let mut outbound = self.outbound();
        let now = self.now();
        for bytes in transmit.contents.chunks(transmit.segment_size.unwrap_or(usize::MAX)) {
            let packet = Packet {
                to: transmit.destination,
                from: transmit.src_ip,
                ecn: transmit.ecn,
                bytes: Bytes::copy_from_slice(bytes),
            };
            outbound.send(now, canonical(packet.to), u32::try_from(bytes.len()).unwrap_or(u32::MAX), packet);
        }
        self.shared.sent.notify_one();
    }

    /// The next packet that is due, or how long there is none.
    fn next(&self) -> Result<Packet, Duration> {
        let mut outbound = self.outbound();
        let now = self.now();
        match outbound.poll(now) {
            Some(packet) => Ok(packet),
            None => Err(outbound.next_due().map_or(LONG, |due| due.since(now))),
        }
    }

    /// Sends what is due, until the socket is given up.
    async fn carry(self, socket: Arc<dyn AsyncUdpSocket>, given_up: CancellationToken) {
        let mut poller = Arc::clone(&socket).create_io_poller();
        loop {
            match self.next() {
                Ok(packet) => put(&*socket, &mut poller, &packet).await,
                Err(wait) => tokio::select! {
                    () = given_up.cancelled() => return,
                    () = self.shared.sent.notified() => {}
                    () = sleep(wait) => {}
                },
            }
        }
    }
}

async fn put(socket: &dyn AsyncUdpSocket, poller: &mut Pin<Box<dyn UdpPoller>>, packet: &Packet) {
    let transmit = Transmit {
        destination: packet.to,
        ecn: packet.ecn,
        contents: &packet.bytes,
        segment_size: None,
        src_ip: packet.from,
    };
    while let Err(error) = socket.try_send(&transmit) {
        let is_full = error.kind() == io::ErrorKind::WouldBlock;
        if !is_full || poll_fn(|cx| poller.as_mut().poll_writable(cx)).await.is_err() {
            // As on any network: what cannot be sent is lost.
            return debug!(to = %packet.to, %error, "a packet was not sent");
        }
    }
}

impl EmulatedLinks {
    /// Puts the links beneath a socket.
    pub(crate) fn wrap(&self, inner: Arc<dyn AsyncUdpSocket>) -> Arc<dyn AsyncUdpSocket> {
        let given_up = CancellationToken::new();
        tokio::spawn(self.clone().carry(Arc::clone(&inner), given_up.clone()));
        Arc::new(Socket { inner, links: self.clone(), _given_up: given_up.drop_guard() })
    }
}

/// Receives as the socket below it does. It sends one packet at a time, since each has its own fate,
/// and is never full: a queue that is drops.
#[derive(Debug)]
struct Socket {
    inner: Arc<dyn AsyncUdpSocket>,
    links: EmulatedLinks,
    _given_up: DropGuard,
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.inner).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.links.send(transmit);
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
