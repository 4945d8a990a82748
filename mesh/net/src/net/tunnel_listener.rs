//! Accepts incoming TCP tunnels. Until its peer is linked, each tunnel counts against a limit for its source
//! address.

use super::SharedNetState;
use crate::counters::increment;
use crate::limit::{HELLO_DEADLINE, TcpLimits};
use crate::tls;
use crate::tunnel::{PendingTunnelPermit, spawn_tunnel, websocket_limits};
use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_websockets::ServerBuilder;
use tracing::debug;

#[derive(Default)]
struct TunnelLimiter(Vec<Weak<IpAddr>>);

impl TunnelLimiter {
    fn try_acquire(&mut self, limits: TcpLimits, ip: IpAddr) -> Option<PendingTunnelPermit> {
        let source = match ip.to_canonical() {
            IpAddr::V6(ip) => Ipv6Addr::from(u128::from(ip) >> 64 << 64).into(),
            ip => ip,
        };
        self.0.retain(|permit| permit.strong_count() > 0);
        let from_source = self.0.iter().filter_map(Weak::upgrade).filter(|other| **other == source).count();
        if self.0.len() >= limits.pending_tunnels || from_source >= limits.pending_tunnels_per_ip {
            return None;
        }
        let permit = Arc::new(source);
        self.0.push(Arc::downgrade(&permit));
        Some(permit)
    }
}

/// Accepts the tunnels that libp2p hands over from the mesh port, and those on the fallback port.
pub(crate) async fn accept_tunnels(
    shared: Arc<SharedNetState>,
    mut from_mesh_port: mpsc::Receiver<TcpStream>,
    fallback: Option<TcpListener>,
) {
    let (mut limiter, limits) =
        (TunnelLimiter::default(), TcpLimits::within(shared.options.tcp_connections_max));
    loop {
        let on_fallback_port = async { Some(fallback.as_ref()?.accept().await) };
        let accepted = tokio::select! {
            Some(stream) = from_mesh_port.recv() => Ok(stream),
            Some(accepted) = on_fallback_port => accepted.map(|(stream, _)| stream),
            else => return,
        };
        let Ok(stream) = accepted else {
            // Most likely the process is out of file descriptors.
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        match stream.peer_addr().ok().and_then(|source| limiter.try_acquire(limits, source.ip())) {
            Some(permit) => shared.spawn(accept_tunnel(Arc::clone(&shared), stream, permit)),
            None => increment(&shared.counters.handshakes_refused),
        }
    }
}

async fn accept_tunnel(shared: Arc<SharedNetState>, stream: TcpStream, permit: PendingTunnelPermit) {
    let handshake = async {
        stream.set_nodelay(true)?;
        let stream = shared.tls.accept(stream).await?;
        let peer = tls::stream_peer_id(stream.get_ref().1).ok_or(io::ErrorKind::InvalidData)?;
        let server = ServerBuilder::new().limits(websocket_limits());
        let (_, websocket) = server.accept(stream).await.map_err(io::Error::other)?;
        Ok::<_, io::Error>((peer, websocket))
    };
    match timeout(HELLO_DEADLINE, handshake).await {
        Ok(Ok((peer, websocket))) => drop(spawn_tunnel(&shared.socket, peer, websocket, Some(permit))),
        Ok(Err(error)) => debug!(%error, "a tunnel handshake failed"),
        Err(_) => debug!("a tunnel handshake timed out"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limit::{PENDING_TUNNELS_MAX, PENDING_TUNNELS_PER_IP_MAX};

    #[test]
    fn few_open_files_allow_few_connections() {
        let (mut limiter, limits) = (TunnelLimiter::default(), TcpLimits::within(128));
        let held: Vec<_> =
            (0..250).filter_map(|n| limiter.try_acquire(limits, [192, 0, 2, n].into())).collect();
        assert!((100..=128).contains(&(held.len() as u32 + limits.established + 2 * limits.pending)));
    }

    #[test]
    fn one_source_cannot_take_all_permits() {
        let mut limiter = TunnelLimiter::default();
        let mut admit =
            |ip: String| limiter.try_acquire(TcpLimits::within(usize::MAX), ip.parse().expect("an address"));
        let mut held: Vec<_> = (0..500).filter_map(|n| admit(format!("2001:db8::{n}"))).collect();
        assert_eq!(held.len(), PENDING_TUNNELS_PER_IP_MAX);
        held.extend((0..250).filter_map(|n| admit(format!("::ffff:192.0.2.{n}"))));
        assert_eq!(held.len(), PENDING_TUNNELS_MAX);
        held.swap_remove(0);
        assert!(admit("2001:db8::1".into()).is_some());
    }
}
