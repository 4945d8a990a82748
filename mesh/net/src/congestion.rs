//! Congestion control and flow-control windows of a link. `docs/internals/CONGESTION.md` has the design.

mod controller;
mod rate;
mod samples;

use crate::limit::{SEND_WINDOW_BYTES, STREAM_WINDOW_BYTES};
use controller::{BdpController, QUEUE_DRAIN_PERIOD};
use quinn::congestion::{Controller, ControllerFactory};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

/// Sets the congestion controller, the receive window of a stream and the send window.
pub(crate) fn configure_transport(transport: &mut quinn::TransportConfig) {
    let wall = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let into_period = Duration::from_millis((wall.as_millis() % QUEUE_DRAIN_PERIOD.as_millis()) as u64);
    configure_transport_with_first_drain_at(transport, Instant::now() + (QUEUE_DRAIN_PERIOD - into_period));
}

fn configure_transport_with_first_drain_at(transport: &mut quinn::TransportConfig, first_drain: Instant) {
    transport
        .congestion_controller_factory(Arc::new(BdpControllerFactory { first_queue_drain_at: first_drain }))
        .stream_receive_window(STREAM_WINDOW_BYTES.into())
        .send_window(SEND_WINDOW_BYTES);
}

/// Restarts the congestion controller after the connection has switched paths or a failed path has recovered.
///
/// New packets may be sent immediately, regardless of the bytes still in flight on the old path. This does
/// not wake the connection, so send something afterwards.
pub(crate) fn on_path_change(connection: &quinn::Connection) {
    restart_controller(connection.congestion_state());
}

/// Restarts a connection's congestion controller, given a clone of it. This works because clones share the
/// restart flag.
fn restart_controller(clone: Box<dyn Controller>) {
    if let Ok(controller) = clone.into_any().downcast::<BdpController>() {
        controller.request_restart();
    }
}

struct BdpControllerFactory {
    /// The time at which the flow first slows down to drain the bottleneck's queue. It is aligned with the
    /// wall clock, so that flows which share a bottleneck drain it together.
    first_queue_drain_at: Instant,
}

impl ControllerFactory for BdpControllerFactory {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        Box::new(BdpController::new(now, mtu.into(), self.first_queue_drain_at))
    }
}

#[cfg(test)]
mod harness;
#[cfg(test)]
mod tests;
