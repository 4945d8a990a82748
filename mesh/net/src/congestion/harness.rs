//! A test harness that runs real QUIC connections over one emulated bottleneck, in virtual time.

use crate::limit::LINK_WINDOW_BYTES;
use crate::tls::{TlsConfigs, server_name};
use bytes::{Bytes, BytesMut};
use orbweave_links::{Care, Emulator, LinkModel, Loss, Overhead, Parcel, Uniform};
use orbweave_model::Mono;
use orbweave_trust::SecretKey;
use quinn_proto::{
    ClientConfig, Connection, ConnectionHandle, DatagramEvent, Dir, Endpoint, EndpointConfig, Event,
    MtuDiscoveryConfig, ServerConfig, StreamId, TransportConfig,
};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

const HEARTBEAT_PERIOD: Duration = Duration::from_millis(100);
/// Size of the QUIC header in bytes. The link emulator adds this overhead to every packet, although real
/// packets already include it.
const QUIC_OVERHEAD_BYTES: u32 = Overhead::DATAGRAM as u32 - 28;
static PAYLOAD: [u8; 64 * 1024] = [0; 64 * 1024];

/// Returns a link model with no jitter and a 1 MiB queue.
pub(super) fn link_model(rtt_ms: u64, mbit_per_s: u64, loss_ppm: u32) -> LinkModel {
    LinkModel::wan()
        .delay(Duration::from_micros(rtt_ms * 500))
        .jitter(Duration::ZERO)
        .bits_per_s(mbit_per_s * 1_000_000)
        .loss(Loss::independent(loss_ppm))
}

/// A simulation of flows over one link, with all senders on the same side.
pub(super) struct Simulation {
    seed: u64,
    started_at: Instant,
    pub(super) now: Duration,
    emulator: Emulator<(usize, Bytes)>,
    pub(super) policer: Option<Policer>,
    pub(super) flows: Vec<Flow>,
}

/// A token bucket in front of the link that drops the senders' excess packets.
pub(super) struct Policer {
    bytes_per_s: f64,
    burst_bytes: f64,
    available_bytes: f64,
    last_refill: Duration,
}

/// One simulated QUIC connection. It carries a heartbeat every 100 ms, and a bulk stream on request.
pub(super) struct Flow {
    /// The flow's two endpoints: first the sender, then the receiver.
    sender_and_receiver: [FlowEndpoint; 2],
    outgoing_stream: Option<StreamId>,
    incoming_stream: Option<StreamId>,
    next_heartbeat: Duration,
    pub(super) unsent_bytes: u64,
    pub(super) received_bytes: u64,
    /// The one-way delay of each heartbeat that arrived, including its wait in the sender.
    pub(super) heartbeat_delays: Vec<Duration>,
}

struct FlowEndpoint {
    endpoint: Endpoint,
    connection: Option<(ConnectionHandle, Connection)>,
}

impl Simulation {
    pub(super) fn new(seed: u64, link: LinkModel) -> Self {
        let emulator = Emulator::new(seed, Uniform::new(link));
        Self {
            seed,
            started_at: Instant::now(),
            now: Duration::ZERO,
            emulator,
            policer: None,
            flows: Vec::new(),
        }
    }

    /// Adds a flow with the production configuration, and waits for its handshake.
    pub(super) fn connect_flow(&mut self) -> usize {
        self.connect_flow_with_config(|_| {})
    }

    /// Adds a flow whose sender's configuration is changed by `adjust`.
    pub(super) fn connect_flow_with_config(&mut self, adjust: impl FnOnce(&mut TransportConfig)) -> usize {
        let index = self.flows.len();
        let secret = SecretKey::from_bytes([1; 32]);
        let tls = TlsConfigs::new(&secret).expect("a TLS configuration");
        let mut server = ServerConfig::with_crypto(tls.quic_server_config);
        server.transport_config(Arc::new(self.transport_config()));
        let mut transport = self.transport_config();
        adjust(&mut transport);
        let mut client = ClientConfig::new(tls.quic_client_config);
        client.transport_config(Arc::new(transport));
        let seed = Some([(self.seed as u8).wrapping_add(index as u8); 32]);
        let mut ends = [None, Some(Arc::new(server))].map(|server| FlowEndpoint {
            endpoint: Endpoint::new(Arc::new(EndpointConfig::default()), server, true, seed),
            connection: None,
        });
        let name = server_name(&secret.node_id());
        let dialled =
            ends[0].endpoint.connect(self.started_at + self.now, client, endpoint_address(1), &name);
        ends[0].connection = Some(dialled.expect("a connection"));
        self.flows.push(Flow {
            sender_and_receiver: ends,
            outgoing_stream: None,
            incoming_stream: None,
            next_heartbeat: self.now,
            unsent_bytes: 0,
            received_bytes: 0,
            heartbeat_delays: Vec::new(),
        });
        let deadline = self.now + Duration::from_secs(60);
        assert!(self.run_until(deadline, |world| !world.flows[index].heartbeat_delays.is_empty()));
        index
    }

    fn transport_config(&self) -> TransportConfig {
        let mut transport = TransportConfig::default();
        super::configure_transport_with_first_drain_at(
            &mut transport,
            self.started_at + super::QUEUE_DRAIN_PERIOD,
        );
        let mut mtu = MtuDiscoveryConfig::default();
        mtu.upper_bound(1420);
        transport
            .receive_window(LINK_WINDOW_BYTES.into())
            .mtu_discovery_config(Some(mtu))
            .max_idle_timeout(None);
        transport
    }

    /// Replaces the model of the emulated link, without notifying quinn or the congestion controller.
    pub(super) fn set_link(&mut self, link: LinkModel) {
        self.emulator.links().follow(Uniform::new(link));
    }

    pub(super) fn run(&mut self, duration: Duration) {
        self.run_until(self.now + duration, |_| false);
    }

    /// Transfers `bytes` on one flow, and returns the goodput in Mbit/s. Stops after two minutes.
    pub(super) fn measure_transfer_goodput(&mut self, flow: usize, bytes: u64) -> f64 {
        let (start, before) = (self.now, self.flows[flow].received_bytes);
        self.flows[flow].unsent_bytes += bytes;
        self.run_until(start + Duration::from_secs(120), |sim| {
            sim.flows[flow].received_bytes >= before + bytes
        });
        mbit_per_s(self.flows[flow].received_bytes - before, self.now - start)
    }

    /// Runs for `duration`, and returns each flow's goodput in Mbit/s. Discards earlier heartbeat delays.
    pub(super) fn measure_goodput(&mut self, duration: Duration) -> Vec<f64> {
        let before: Vec<u64> = self.flows.iter().map(|flow| flow.received_bytes).collect();
        self.flows.iter_mut().for_each(|flow| flow.heartbeat_delays.clear());
        self.run(duration);
        self.flows
            .iter()
            .zip(before)
            .map(|(flow, before)| mbit_per_s(flow.received_bytes - before, duration))
            .collect()
    }

    /// Runs until `is_done` returns true or the deadline passes. Returns whether `is_done` returned true.
    pub(super) fn run_until(&mut self, deadline: Duration, is_done: impl Fn(&Self) -> bool) -> bool {
        loop {
            self.step();
            if is_done(self) || self.now >= deadline {
                return is_done(self);
            }
            let origin = self.started_at;
            let timers = self.flows.iter_mut().map(|flow| flow.next_timer(origin));
            let arrival = self.emulator.next_due().map(|due| Duration::from_nanos(due.0));
            self.now =
                timers.chain(arrival).fold(deadline, Duration::min).max(self.now + Duration::from_micros(1));
        }
    }

    fn step(&mut self) {
        let (now, mono) = (self.started_at + self.now, Mono(self.now.as_nanos() as u64));
        while let Some(parcel) = self.emulator.poll(mono) {
            let (flow, packet) = parcel.payload;
            self.flows[flow].sender_and_receiver[parcel.to as usize].receive(
                now,
                endpoint_address(parcel.from),
                &packet,
            );
        }
        let mut buffer = Vec::new();
        for (index, flow) in self.flows.iter_mut().enumerate() {
            flow.sender_and_receiver.iter_mut().for_each(|end| end.handle_events(now));
            flow.send_heartbeat_and_data(self.now);
            flow.receive_heartbeats_and_data(self.now);
            for (from, end) in (0..).zip(&mut flow.sender_and_receiver) {
                let Some((_, connection)) = &mut end.connection else { continue };
                while connection.poll_transmit(now, 1, &mut buffer).is_some() {
                    let packet = Bytes::from(std::mem::take(&mut buffer));
                    if from == 0
                        && self.policer.as_mut().is_some_and(|p| !p.try_admit(self.now, packet.len()))
                    {
                        continue;
                    }
                    let bytes = (packet.len() as u32).saturating_sub(QUIC_OVERHEAD_BYTES);
                    self.emulator
                        .send(mono, Parcel::new(from, 1 - from, Care::Lossy, bytes, (index, packet)));
                }
            }
        }
    }
}

impl Policer {
    pub(super) fn new(mbit_per_s: u64, burst_bytes: u64) -> Self {
        let burst_bytes = burst_bytes as f64;
        Self {
            bytes_per_s: mbit_per_s as f64 * 125_000.0,
            burst_bytes,
            available_bytes: burst_bytes,
            last_refill: Duration::ZERO,
        }
    }

    fn try_admit(&mut self, now: Duration, bytes: usize) -> bool {
        let elapsed = now - std::mem::replace(&mut self.last_refill, now);
        self.available_bytes =
            (self.available_bytes + elapsed.as_secs_f64() * self.bytes_per_s).min(self.burst_bytes);
        let admits = self.available_bytes >= bytes as f64;
        if admits {
            self.available_bytes -= bytes as f64;
        }
        admits
    }
}

impl Flow {
    pub(super) fn sender_connection(&mut self) -> &mut Connection {
        &mut self.sender_and_receiver[0].connection.as_mut().expect("the sender dials").1
    }

    /// Returns the fraction of the sender's packets that were lost.
    pub(super) fn loss_fraction(&mut self) -> f64 {
        let path = self.sender_connection().stats().path;
        path.lost_packets as f64 / path.sent_packets as f64
    }

    pub(super) fn heartbeat_delay_percentile(&self, percentile: usize) -> Duration {
        let mut delays = self.heartbeat_delays.clone();
        delays.sort_unstable();
        delays[(delays.len() - 1) * percentile / 100]
    }

    fn next_timer(&mut self, origin: Instant) -> Duration {
        let timers =
            self.sender_and_receiver.iter_mut().filter_map(|end| end.connection.as_mut()?.1.poll_timeout());
        timers.map(|at| at - origin).fold(self.next_heartbeat, Duration::min)
    }

    fn send_heartbeat_and_data(&mut self, now: Duration) {
        let Some((_, sender)) = &mut self.sender_and_receiver[0].connection else { return };
        if now >= self.next_heartbeat {
            self.next_heartbeat = now + HEARTBEAT_PERIOD;
            if !sender.is_handshaking() {
                let sent_at = Bytes::copy_from_slice(&(now.as_nanos() as u64).to_be_bytes());
                sender.datagrams().send(sent_at, true).expect("a queued datagram");
            }
        }
        while self.unsent_bytes > 0 {
            let id = *self
                .outgoing_stream
                .get_or_insert_with(|| sender.streams().open(Dir::Uni).expect("a stream"));
            let chunk = Bytes::from_static(&PAYLOAD[..self.unsent_bytes.min(PAYLOAD.len() as u64) as usize]);
            let Ok(written) = sender.send_stream(id).write_chunks(&mut [chunk]) else { break };
            self.unsent_bytes -= written.bytes as u64;
        }
    }

    fn receive_heartbeats_and_data(&mut self, now: Duration) {
        let Some((_, receiver)) = &mut self.sender_and_receiver[1].connection else { return };
        while let Some(heartbeat) = receiver.datagrams().recv() {
            let sent_at = u64::from_be_bytes(heartbeat[..].try_into().expect("a timestamp"));
            self.heartbeat_delays.push(now - Duration::from_nanos(sent_at));
        }
        self.incoming_stream = self.incoming_stream.or_else(|| receiver.streams().accept(Dir::Uni));
        let Some(id) = self.incoming_stream else { return };
        let mut stream = receiver.recv_stream(id);
        let mut chunks = stream.read(true).expect("an open stream");
        while let Ok(Some(chunk)) = chunks.next(usize::MAX) {
            self.received_bytes += chunk.bytes.len() as u64;
        }
        // Every step polls for transmissions.
        let _ = chunks.finalize();
    }
}

impl FlowEndpoint {
    fn receive(&mut self, now: Instant, from: SocketAddr, packet: &[u8]) {
        let mut response = Vec::new();
        match self.endpoint.handle(now, from, None, None, BytesMut::from(packet), &mut response) {
            Some(DatagramEvent::NewConnection(incoming)) => {
                self.connection = self.endpoint.accept(incoming, now, &mut response, None).ok();
            }
            Some(DatagramEvent::ConnectionEvent(_, event)) => {
                self.connection.as_mut().expect("a known connection").1.handle_event(event);
            }
            Some(DatagramEvent::Response(_)) | None => {}
        }
    }

    fn handle_events(&mut self, now: Instant) {
        let Some((handle, connection)) = &mut self.connection else { return };
        if connection.poll_timeout().is_some_and(|at| at <= now) {
            connection.handle_timeout(now);
        }
        while let Some(event) = connection.poll_endpoint_events() {
            if let Some(event) = self.endpoint.handle_event(*handle, event) {
                connection.handle_event(event);
            }
        }
        while let Some(event) = connection.poll() {
            if let Event::ConnectionLost { reason } = event {
                panic!("the connection closed: {reason}");
            }
        }
    }
}

fn endpoint_address(end: u32) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 1000 + end as u16))
}

fn mbit_per_s(bytes: u64, duration: Duration) -> f64 {
    bytes as f64 * 8e-6 / duration.as_secs_f64()
}
