//! Accepts client connections on the ingress ports.

pub use super::connection::Door;

use super::connection;
use super::mesh::Mesh;
use super::redirect::HttpsRedirect;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::warn;

/// Time that connections have to finish their requests when the node shuts down. It equals the default
/// deadline of a request.
const SHUTDOWN_DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay after `accept` fails, for example because file descriptors ran out.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Serves HTTP on a listener until `shutdown` completes, then lets in-flight requests finish.
pub async fn serve<M: Mesh>(
    mesh: M,
    listener: TcpListener,
    config: Door,
    shutdown: impl Future<Output = ()> + Send,
) {
    serve_with_redirect(mesh, listener, config, None, shutdown).await;
}

/// Like [`serve`], but can redirect the requests that did not use HTTPS.
#[doc(hidden)]
pub async fn serve_with_redirect<M: Mesh>(
    mesh: M,
    listener: TcpListener,
    config: Door,
    redirect: Option<HttpsRedirect>,
    shutdown: impl Future<Output = ()> + Send,
) {
    let (config, closing, tasks) = (Arc::new(config), CancellationToken::new(), TaskTracker::new());
    let handler = connection::create_handler(mesh.clone(), config.clone(), redirect);
    tokio::pin!(shutdown);
    loop {
        let accept = async {
            // At the connection limit, new connections wait in the socket's backlog instead of using memory
            // and file descriptors here.
            let permit = mesh.traffic().connection_permits.clone().acquire_owned().await;
            (listener.accept().await, permit)
        };
        let (accepted, permit) = tokio::select! {
            biased;
            () = &mut shutdown => break,
            accepted = accept => accepted,
        };
        match accepted {
            Ok((socket, from)) => {
                let is_proxy = config.proxies.contains(from.ip());
                let share =
                    (!is_proxy).then(|| mesh.traffic().connection_shares.try_acquire_for_client(from.ip()));
                if matches!(share, Some(None)) {
                    connection::refuse(socket, &config);
                    continue;
                }
                let connection =
                    connection::serve(handler.clone(), config.clone(), socket, from, closing.clone());
                tasks.spawn(async move {
                    let _permits = (share, permit);
                    connection.await;
                });
            }
            Err(e) => {
                warn!("the ingress cannot accept a connection: {e}");
                sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
    // New clients are refused immediately, instead of waiting in the backlog until they are reset.
    drop(listener);
    closing.cancel();
    tasks.close();
    let _ = tokio::time::timeout(SHUTDOWN_DRAIN_TIMEOUT, tasks.wait()).await;
}
