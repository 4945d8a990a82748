//! DNS resolution.

use crate::limit;
use futures::FutureExt;
use futures::future::BoxFuture;
use std::io;
use std::net::{IpAddr, ToSocketAddrs};
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Resolves host names to IP addresses.
pub trait Resolve: Send + Sync {
    /// Returns the addresses of `host`, best first.
    ///
    /// `permit` is the workload's lookup permit. Hold it for as long as the lookup uses node resources, even
    /// if the caller is cancelled.
    fn resolve(
        &self,
        host: String,
        permit: OwnedSemaphorePermit,
    ) -> BoxFuture<'static, io::Result<Vec<IpAddr>>>;
}

/// The operating system's resolver, which uses its `hosts` file and search domains.
pub struct SystemResolver(Arc<Semaphore>);

impl Default for SystemResolver {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(limit::LOOKUPS_MAX)))
    }
}

impl Resolve for SystemResolver {
    fn resolve(
        &self,
        host: String,
        workload_permit: OwnedSemaphorePermit,
    ) -> BoxFuture<'static, io::Result<Vec<IpAddr>>> {
        let permits = Arc::clone(&self.0);
        async move {
            let node_permit = permits.acquire_owned().await.map_err(io::Error::other)?;
            let look_up = move || {
                // Hold the permits until the lookup returns, because the thread stays busy even if the caller
                // is cancelled.
                let _permits = (workload_permit, node_permit);
                let found = (host.as_str(), 0).to_socket_addrs()?;
                Ok(found.map(|address| address.ip()).collect())
            };
            tokio::task::spawn_blocking(look_up).await.map_err(io::Error::other)?
        }
        .boxed()
    }
}
