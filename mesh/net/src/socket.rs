//! The socket beneath quinn. It sends each packet on the path that [`Paths`] selected, and presents each
//! received packet as coming from its connection's *home* address, the remote address of the handshake.

mod tunnels;

use crate::ip::canonical_address;
use crate::limit::{LINKS_MAX, TUNNEL_INBOX_PACKETS_MAX, UDP_RECEIVE_BUFFER_BYTES};
use bytes::Bytes;
use orbweave_model::Mono;
use orbweave_paths::frame::OVERHEAD_BYTES;
use orbweave_paths::{FrameAction, Output, Paths, Route, is_frame, is_placeholder, is_tunnel};
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use socket2::{Domain, Protocol, Type};
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tunnels::TunnelTable;

/// Maximum number of IP addresses that are remembered as having been removed from the host's interfaces.
const REMOVED_INTERFACE_IPS_MAX: usize = 64;
/// The bit in the first byte of a QUIC packet that marks a long header.
const QUIC_LONG_HEADER_BIT: u8 = 0x80;

/// One UDP socket and any number of tunnels, presented to quinn as one IPv6 socket.
pub(crate) struct MultipathSocket {
    udp_socket: Arc<dyn AsyncUdpSocket>,
    local_address: SocketAddr,
    pub(crate) tunnels: TunnelTable,
    state: Mutex<SocketState>,
    /// Received packets that quinn has not read yet. A packet is queued here if it arrived through a tunnel
    /// or did not fit in quinn's receive buffers.
    inbox: Mutex<PacketInbox>,
    path_task_wakeup: Notify,
    started_at: Instant,
}

struct SocketState {
    paths: Paths,
    /// The time at which [`MultipathSocket::wait_for_path_outputs`] wakes to run the path timers, unless it
    /// is notified earlier.
    path_timers_due_at: Option<Mono>,
    /// The local IP address at which each neighbour reached this node, keyed by the neighbour's address. On a
    /// host with several addresses, frames must be sent from that local address to pass the neighbour's
    /// firewall.
    local_ip_by_remote: BTreeMap<SocketAddr, IpAddr>,
    /// IP addresses that were removed from the host's interfaces. They are tracked because quinn keeps
    /// sending from a connection's first local address even after that address is removed.
    removed_interface_ips: VecDeque<IpAddr>,
}

#[derive(Default)]
struct PacketInbox {
    packets: VecDeque<(SocketAddr, Bytes)>,
    waker: Option<Waker>,
}

/// Binds a UDP socket. `::` also accepts IPv4, regardless of the system's default.
pub(crate) fn bind_udp(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = socket2::Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    // The system may limit the buffer size.
    let _ = socket.set_recv_buffer_size(UDP_RECEIVE_BUFFER_BYTES);
    socket.bind(&address.into())?;
    Ok(socket.into())
}

fn to_ipv6_mapped(address: SocketAddr) -> SocketAddr {
    match address {
        SocketAddr::V4(v4) => SocketAddr::new(v4.ip().to_ipv6_mapped().into(), v4.port()),
        SocketAddr::V6(_) => address,
    }
}

impl MultipathSocket {
    pub(crate) fn new(udp: Arc<dyn AsyncUdpSocket>, paths: Paths) -> io::Result<Arc<Self>> {
        let state = SocketState {
            paths,
            path_timers_due_at: None,
            local_ip_by_remote: BTreeMap::new(),
            removed_interface_ips: VecDeque::new(),
        };
        Ok(Arc::new(Self {
            local_address: udp.local_addr()?,
            udp_socket: udp,
            tunnels: TunnelTable::default(),
            state: Mutex::new(state),
            inbox: Mutex::default(),
            path_task_wakeup: Notify::new(),
            started_at: Instant::now(),
        }))
    }

    /// Returns the local address of the UDP socket.
    pub(crate) fn udp_local_address(&self) -> SocketAddr {
        self.local_address
    }

    /// Runs the closure `call` on the path state machine, and wakes the path task if the closure produced
    /// outputs or moved the next timeout earlier.
    pub(crate) fn with_paths<T>(&self, call: impl FnOnce(&mut Paths, Mono) -> T) -> T {
        self.with_state(|state, now| call(&mut state.paths, now))
    }

    fn with_state<T>(&self, call: impl FnOnce(&mut SocketState, Mono) -> T) -> T {
        let mut state = self.lock_state();
        let result = call(&mut state, self.now());
        let is_sooner =
            state.paths.next_timeout().is_some_and(|due| state.path_timers_due_at.is_none_or(|at| due < at));
        if is_sooner || state.paths.has_output() {
            self.path_task_wakeup.notify_one();
        }
        result
    }

    /// Drives the path state machine by running its timers and sending its frames. Returns as soon as it
    /// produces outputs other than frames to send.
    pub(crate) async fn wait_for_path_outputs(&self) -> Vec<Output> {
        loop {
            let (mut outputs, wait) = {
                let (mut state, now) = (self.lock_state(), self.now());
                state.paths.handle_timeout(now);
                state.path_timers_due_at = state.paths.next_timeout();
                let outputs: Vec<_> = std::iter::from_fn(|| state.paths.poll_output()).collect();
                (outputs, state.path_timers_due_at.map_or(Duration::from_secs(3_600), |at| at.since(now)))
            };
            outputs.retain(|output| {
                let Output::Send { to, frame } = output else { return true };
                let local_ip = self.lock_state().local_ip_by_remote.get(to).copied();
                // If the socket buffer is full, the probe is lost, as on any network.
                let _ = self.send(*to, frame, None, local_ip);
                false
            });
            if !outputs.is_empty() {
                return outputs;
            }
            let _ = tokio::time::timeout(wait, self.path_task_wakeup.notified()).await;
        }
    }

    /// Sets the source address of the frames sent to `remote`.
    pub(crate) fn set_local_ip(&self, remote: SocketAddr, local_ip: Option<IpAddr>) {
        self.lock_state().set_local_ip(remote, local_ip);
    }

    /// Handles a change of the host's interface addresses.
    pub(crate) fn handle_interface_change(&self, current: &[IpAddr], removed: &[IpAddr]) {
        self.with_state(|state, now| {
            state.local_ip_by_remote.retain(|_, local| !removed.contains(&local.to_canonical()));
            state.removed_interface_ips.retain(|ip| !current.contains(ip));
            removed.iter().for_each(|ip| state.removed_interface_ips.push_front(*ip));
            state.removed_interface_ips.truncate(REMOVED_INTERFACE_IPS_MAX);
            state.paths.handle_network_change(now);
        });
    }

    /// Handles a datagram received through a tunnel.
    pub(crate) fn receive_tunnelled(&self, tunnel: SocketAddr, datagram: &Bytes) {
        if let Some((from, packet)) = self.extract_quic_packet(tunnel, None, datagram) {
            self.enqueue_received_packet(from, datagram.slice(packet));
        }
    }

    /// Handles one received datagram. If it holds a QUIC packet for this node, returns the packet's source
    /// address and byte range.
    fn extract_quic_packet(
        &self,
        from: SocketAddr,
        local_ip: Option<IpAddr>,
        datagram: &[u8],
    ) -> Option<(SocketAddr, std::ops::Range<usize>)> {
        if !is_frame(datagram) {
            self.with_paths(|paths, now| paths.handle_plain_quic_packets(now, from));
            return Some((from, 0..datagram.len()));
        }
        let mut forwarded = None;
        let delivered = self.with_state(|state, now| {
            let received = state.paths.handle_frame(now, from, datagram);
            if received != FrameAction::AuthenticationFailed {
                state.set_local_ip(from, local_ip);
            }
            match received {
                FrameAction::Deliver { from, packet } => {
                    let start = packet.as_ptr().addr() - datagram.as_ptr().addr();
                    return Some((from, start..start + packet.len()));
                }
                FrameAction::Forward { hop, packet } => {
                    let mut frame = Vec::with_capacity(datagram.len());
                    state.paths.seal_frame(&hop, packet, &mut frame);
                    forwarded = Some((hop.to, frame, state.local_ip_by_remote.get(&hop.to).copied()));
                }
                FrameAction::AuthenticationFailed | FrameAction::NothingToDo => {}
            }
            None
        });
        if let Some((to, frame, local_ip)) = forwarded {
            // If the socket buffer is full, drop the packet, as a router does.
            let _ = self.send(to, &frame, None, local_ip);
        }
        delivered
    }

    /// Replaces the datagrams in one of quinn's receive buffers with the QUIC packets that they contain.
    fn extract_quic_packets_in_place(&self, buffer: &mut [u8], meta: &mut RecvMeta) {
        let (from, length, stride) = (canonical_address(meta.addr), meta.len, meta.stride.max(1));
        if is_placeholder(from) {
            meta.len = 0;
            return;
        }
        if !buffer[..length].chunks(stride).any(is_frame) {
            self.with_paths(|paths, now| paths.handle_plain_quic_packets(now, from));
            meta.addr = to_ipv6_mapped(from);
            return;
        }
        let local_ip = meta.dst_ip;
        *meta = RecvMeta::default();
        for start in (0..length).step_by(stride) {
            let datagram = &buffer[start..length.min(start + stride)];
            let Some((source, packet)) = self.extract_quic_packet(from, local_ip, datagram) else { continue };
            let packet = start + packet.start..start + packet.end;
            if meta.len == 0 {
                (meta.addr, meta.stride) = (to_ipv6_mapped(source), packet.len());
            }
            // A batch has one source, and only its last packet may be shorter.
            if meta.addr == to_ipv6_mapped(source)
                && packet.len() <= meta.stride
                && meta.len.is_multiple_of(meta.stride)
            {
                buffer.copy_within(packet.clone(), meta.len);
                meta.len += packet.len();
            } else {
                self.enqueue_received_packet(source, Bytes::copy_from_slice(&buffer[packet]));
            }
        }
    }

    fn enqueue_received_packet(&self, from: SocketAddr, packet: Bytes) {
        let mut inbox = self.inbox.lock().unwrap_or_else(PoisonError::into_inner);
        if inbox.packets.len() < TUNNEL_INBOX_PACKETS_MAX {
            inbox.packets.push_back((from, packet));
            inbox.waker.iter().for_each(Waker::wake_by_ref);
        }
    }

    /// Moves queued packets into quinn's receive buffers, and returns their number.
    fn drain_inbox(&self, cx: &Context<'_>, bufs: &mut [IoSliceMut<'_>], meta: &mut [RecvMeta]) -> usize {
        let mut inbox = self.inbox.lock().unwrap_or_else(PoisonError::into_inner);
        if !inbox.waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            inbox.waker = Some(cx.waker().clone());
        }
        let mut filled = 0;
        for (buffer, meta) in bufs.iter_mut().zip(meta) {
            let Some((from, packet)) = inbox.packets.pop_front() else { break };
            let len = packet.len().min(buffer.len());
            buffer[..len].copy_from_slice(&packet[..len]);
            *meta = RecvMeta { addr: to_ipv6_mapped(from), len, stride: len, ecn: None, dst_ip: None };
            filled += 1;
        }
        filled
    }

    fn send(
        &self,
        to: SocketAddr,
        contents: &[u8],
        segment_size: Option<usize>,
        src_ip: Option<IpAddr>,
    ) -> io::Result<()> {
        self.transmit(&Transmit { destination: to, ecn: None, contents, segment_size, src_ip })
    }

    fn transmit(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let to = transmit.destination;
        if is_tunnel(to) {
            self.tunnels.send(to, transmit.contents.chunks(transmit.segment_size.unwrap_or(usize::MAX)));
            return Ok(());
        }
        if is_placeholder(to)
            || transmit.contents.is_empty()
            || (self.local_address.is_ipv4() && to.is_ipv6())
        {
            return Ok(());
        }
        let destination = if self.local_address.is_ipv4() { to } else { to_ipv6_mapped(to) };
        self.udp_socket.try_send(&Transmit { destination, ..*transmit })
    }

    fn now(&self) -> Mono {
        Mono(0) + self.started_at.elapsed()
    }

    fn lock_state(&self) -> MutexGuard<'_, SocketState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SocketState {
    fn set_local_ip(&mut self, remote: SocketAddr, local_ip: Option<IpAddr>) {
        let Some(ip) = local_ip else { return };
        if self.local_ip_by_remote.insert(remote, ip).is_none()
            && self.local_ip_by_remote.len() > 4 * LINKS_MAX
        {
            // Entries that are in use are restored by the next frame.
            self.local_ip_by_remote.clear();
        }
    }
}

impl AsyncUdpSocket for MultipathSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.udp_socket).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let (to, contents) = (canonical_address(transmit.destination), transmit.contents);
        let packets = contents.chunks(transmit.segment_size.unwrap_or(usize::MAX));
        let is_handshake = contents.first().is_some_and(|first| first & QUIC_LONG_HEADER_BIT != 0);
        let mut frames = Vec::new();
        let (route, src_ip) = self.with_state(|state, now| {
            let route = state.paths.route(now, to, packets.len(), is_handshake);
            let Route::Framed(hop) = &route else {
                return (
                    route,
                    transmit.src_ip.filter(|ip| !state.removed_interface_ips.contains(&ip.to_canonical())),
                );
            };
            frames.reserve(contents.len() + packets.len() * OVERHEAD_BYTES);
            packets.for_each(|packet| state.paths.seal_frame(hop, packet, &mut frames));
            (route, state.local_ip_by_remote.get(&hop.to).copied())
        });
        match route {
            Route::Unframed => self.transmit(&Transmit { destination: to, src_ip, ..*transmit }),
            Route::Framed(hop) => {
                self.send(hop.to, &frames, transmit.segment_size.map(|size| size + OVERHEAD_BYTES), src_ip)
            }
            Route::Drop => Ok(()),
        }
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        // The last buffer is left for UDP, so that tunnels cannot starve it.
        let for_inbox = bufs.len().saturating_sub(1).max(1);
        let queued = self.drain_inbox(cx, &mut bufs[..for_inbox], meta);
        let (bufs, meta) = (&mut bufs[queued..], &mut meta[queued..]);
        let received =
            if bufs.is_empty() { Poll::Pending } else { self.udp_socket.poll_recv(cx, bufs, meta) };
        match received {
            Poll::Ready(Ok(count)) => {
                for (buffer, meta) in bufs.iter_mut().zip(meta).take(count) {
                    self.extract_quic_packets_in_place(buffer, meta);
                }
                Poll::Ready(Ok(queued + count))
            }
            _ if queued > 0 => Poll::Ready(Ok(queued)),
            other => other,
        }
    }

    /// Returns the local address as IPv6. Otherwise quinn would refuse to dial the placeholder addresses of
    /// relayed peers and tunnels.
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(to_ipv6_mapped(self.local_address))
    }

    fn max_transmit_segments(&self) -> usize {
        self.udp_socket.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.udp_socket.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.udp_socket.may_fragment()
    }
}

impl std::fmt::Debug for MultipathSocket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MultipathSocket").field("local", &self.local_address).finish_non_exhaustive()
    }
}
