//! Decides which addresses one socket may bind to, connect to, send to and receive from.

use super::{AcceptedPermits, lock};
use crate::limit;
use crate::providers::network::{Network, SocketPlace};
use crate::stdio::log::ServiceLog;
use orbweave_model::uses::ListenPort;
use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use wasmtime_wasi::WasiCtx;
use wasmtime_wasi::sockets::{SocketAddrUse, WasiSocketsCtx};

/// Minimum interval between log lines about refused incoming traffic, which anyone on the network can cause.
const INCOMING_DENIAL_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The address check of one socket.
pub(crate) struct SocketCheck {
    /// Without a provider, everything is denied.
    pub network: Option<Arc<dyn Network>>,
    pub logs: Arc<ServiceLog>,
    pub accepted: Arc<AcceptedPermits>,
}

#[derive(Default)]
struct SocketState {
    /// The granted port to which the socket is bound.
    port: Option<ListenPort>,
    /// The addresses from which a UDP listener has received datagrams, least recent first.
    senders: VecDeque<(IpAddr, u16)>,
    incoming_denial_logged_at: Option<Instant>,
}

impl SocketCheck {
    /// Returns the context in which to create the socket. The socket keeps a copy of the context's address
    /// check, and thereby holds `permit` until it is dropped.
    pub(crate) fn into_context(self, permit: Arc<SocketPlace>) -> WasiSocketsCtx {
        let state = Mutex::default();
        let mut wasi = WasiCtx::builder();
        wasi.allow_tcp(true).allow_udp(true).socket_addr_check(move |address, usage| {
            let _permit = &permit;
            Box::pin(std::future::ready(self.allows(&mut lock(&state), address, usage)))
        });
        wasi.build().sockets().clone()
    }

    fn allows(&self, state: &mut SocketState, address: SocketAddr, usage: SocketAddrUse) -> bool {
        let Some(network) = self.network.as_deref() else { return false };
        let Err(reason) = state.check(network, &self.accepted, address, usage) else { return true };
        let action = match usage {
            SocketAddrUse::TcpBind | SocketAddrUse::UdpBind => "binding to",
            SocketAddrUse::TcpListen => "listening on",
            SocketAddrUse::TcpConnect => "connecting to",
            SocketAddrUse::UdpSend => "sending a datagram to",
            SocketAddrUse::TcpAccept => "a connection from",
            SocketAddrUse::UdpReceive => "a datagram from",
        };
        if matches!(usage, SocketAddrUse::TcpAccept | SocketAddrUse::UdpReceive) {
            if state.incoming_denial_logged_at.is_some_and(|at| at.elapsed() < INCOMING_DENIAL_LOG_INTERVAL) {
                return false;
            }
            state.incoming_denial_logged_at = Some(Instant::now());
        }
        self.logs.log_host_message(format!("{action} {address} was denied: {reason}"));
        false
    }
}

impl SocketState {
    fn check(
        &mut self,
        network: &dyn Network,
        accepted: &AcceptedPermits,
        address: SocketAddr,
        usage: SocketAddrUse,
    ) -> Result<(), String> {
        let require =
            |is_allowed: bool, reason: &str| is_allowed.then_some(()).ok_or_else(|| reason.to_owned());
        let peer = (address.ip(), address.port());
        match usage {
            SocketAddrUse::TcpBind | SocketAddrUse::UdpBind if address.port() != 0 => {
                self.use_port(network, address.port(), matches!(usage, SocketAddrUse::UdpBind))
            }
            // The implicit bind before a connect.
            SocketAddrUse::TcpBind => require(address.ip().is_unspecified(), NO_PORT),
            SocketAddrUse::UdpBind => {
                // An earlier bind may have passed this check, and then failed.
                self.port = None;
                require(network.has_udp_destinations(), NO_UDP)
            }
            SocketAddrUse::TcpListen if address.port() == 0 => Err(NO_PORT.to_owned()),
            SocketAddrUse::TcpListen => self.use_port(network, address.port(), false),
            SocketAddrUse::TcpAccept => {
                network.check_listen(self.port.ok_or(NO_PORT)?)?;
                lock(accepted).push(network.socket().ok_or(NO_PERMIT)?);
                Ok(())
            }
            SocketAddrUse::TcpConnect => require(network.may_connect(address), NOT_A_TCP_DESTINATION),
            SocketAddrUse::UdpSend => {
                let is_reply = self.is_listening(network) && self.senders.contains(&peer);
                require(is_reply || network.is_udp_destination(address), NOT_A_UDP_DESTINATION)
            }
            // wasmtime also checks this for a connect, but only after `UdpSend` has passed.
            SocketAddrUse::UdpReceive if self.is_listening(network) => {
                self.remember_sender(peer);
                Ok(())
            }
            SocketAddrUse::UdpReceive => require(network.is_udp_destination(address), NOT_A_LISTENER),
        }
    }

    fn use_port(&mut self, network: &dyn Network, number: u16, is_udp: bool) -> Result<(), String> {
        let port = ListenPort { number, is_udp };
        network.check_listen(port)?;
        self.port = Some(port);
        Ok(())
    }

    /// Returns whether the socket is bound to a port that is still granted.
    fn is_listening(&self, network: &dyn Network) -> bool {
        self.port.is_some_and(|port| network.check_listen(port).is_ok())
    }

    fn remember_sender(&mut self, sender: (IpAddr, u16)) {
        if let Some(index) = self.senders.iter().rposition(|known| *known == sender) {
            self.senders.remove(index);
        } else if self.senders.len() >= limit::UDP_SENDERS_MAX {
            self.senders.pop_front();
        }
        self.senders.push_back(sender);
    }
}

const NO_PORT: &str = "to listen, bind to a port in `uses.listen` of the manifest";
const NO_UDP: &str = "the manifest grants no UDP destination: add it to `uses.udp`, or bind to a port in \
                      `uses.listen`";
const NO_PERMIT: &str = "the workload or the node has reached its limit of open connections: close \
                         connections that are idle";
const NOT_A_TCP_DESTINATION: &str = "a workload may connect only to the hosts in `uses.tcp` of its manifest, \
                                     and to private addresses only if the node allows it";
const NOT_A_UDP_DESTINATION: &str = "a workload may send only replies, and datagrams to the hosts in `uses.udp` \
                                     of its manifest; to private addresses only if the node allows it";
const NOT_A_LISTENER: &str = "the sender is not in `uses.udp` of the manifest: add it, or bind the socket to a \
                              port in `uses.listen`";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::providers::network::LookupError;
    use SocketAddrUse::{TcpAccept, TcpBind, TcpListen, UdpBind, UdpReceive, UdpSend};
    use futures::future::BoxFuture;
    use tokio::sync::Semaphore;

    const DEVICE: u16 = 502;
    const GRANTED: u16 = 5005;

    /// Grants one UDP destination, one listening port and one connection.
    struct Grants(Arc<Semaphore>);

    impl Network for Grants {
        fn look_up(&self, _: String, _: Duration) -> BoxFuture<'static, Result<Vec<IpAddr>, LookupError>> {
            Box::pin(async { Err(LookupError::Denied) })
        }

        fn may_connect(&self, _: SocketAddr) -> bool {
            false
        }

        fn socket(&self) -> Option<SocketPlace> {
            Some(Box::new(Arc::clone(&self.0).try_acquire_owned().ok()?))
        }

        fn has_udp_destinations(&self) -> bool {
            true
        }

        fn is_udp_destination(&self, address: SocketAddr) -> bool {
            address.port() == DEVICE
        }

        fn check_listen(&self, port: ListenPort) -> Result<(), String> {
            (port.number == GRANTED).then_some(()).ok_or_else(String::new)
        }
    }

    /// Returns a function that checks the uses of one socket.
    fn socket() -> impl FnMut(SocketAddrUse, u16) -> bool {
        let (grants, accepted) = (Grants(Arc::new(Semaphore::new(1))), AcceptedPermits::default());
        let mut state = SocketState::default();
        move |usage, port| state.check(&grants, &accepted, SocketAddr::from(([0; 4], port)), usage).is_ok()
    }

    #[test]
    fn a_udp_socket_on_another_port_exchanges_datagrams_only_with_its_destinations() {
        let mut allows = socket();
        assert!(!allows(UdpBind, GRANTED + 1));
        // The first bind passes the check, but the port is in use.
        assert!(allows(UdpBind, GRANTED) && allows(UdpBind, 0));
        assert!(allows(UdpSend, DEVICE) && allows(UdpReceive, DEVICE));
        assert!(!allows(UdpReceive, 7) && !allows(UdpSend, 7));
    }

    #[test]
    fn a_udp_listener_replies_only_to_recent_senders() {
        let mut allows = socket();
        assert!(allows(UdpBind, GRANTED) && !allows(UdpSend, 7));
        assert!(allows(UdpReceive, 7) && allows(UdpSend, 7));
        assert!((10_000..).take(limit::UDP_SENDERS_MAX).all(|port| allows(UdpReceive, port)));
        assert!(allows(UdpSend, 10_000) && !allows(UdpSend, 7));
    }

    #[test]
    fn a_tcp_listener_needs_a_granted_port_and_a_permit_for_each_connection() {
        let mut allows = socket();
        assert!(allows(TcpBind, 0) && !allows(TcpListen, 0) && !allows(TcpListen, 40_000));
        assert!(allows(TcpBind, GRANTED) && allows(TcpListen, GRANTED));
        assert!(allows(TcpAccept, 7) && !allows(TcpAccept, 8));
    }
}
