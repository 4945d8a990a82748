//! The ports on which clients reach the ingress.

pub use super::connection::Door;

use super::connection;
use super::mesh::Mesh;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::warn;

/// Connections have this long to finish what they have when the node goes down.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(5);
/// A rest after `accept` failed, as it does when descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Serves HTTP on a listener until `shutdown` is done; then requests may finish.
pub async fn serve<M: Mesh>(
    mesh: M,
    listener: TcpListener,
    door: Door,
    shutdown: impl Future<Output = ()> + Send,
) {
    let (door, closing, tasks) = (Arc::new(door), CancellationToken::new(), TaskTracker::new());
    let handler = connection::handler(mesh.clone(), door.clone());
    tokio::pin!(shutdown);
    loop {
        let accept = async {
            // Full: the backlog of the socket waits, not our memory.
            let permit = mesh.traffic().connections.clone().acquire_owned().await;
            (listener.accept().await, permit)
        };
        let (accepted, permit) = tokio::select! {
            biased;
            () = &mut shutdown => break,
            accepted = accept => accepted,
        };
        match accepted {
            Ok((socket, from)) => {
                let connection =
                    connection::serve(handler.clone(), door.clone(), socket, from, closing.clone());
                tasks.spawn(async move {
                    let _permit = permit;
                    connection.await;
                });
            }
            Err(e) => {
                warn!("the ingress cannot accept a connection: {e}");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    closing.cancel();
    tasks.close();
    let _ = tokio::time::timeout(DRAIN_TIME_MAX, tasks.wait()).await;
}
