//! Queries Redis sentinels for the address of the primary.
//!
//! The `redis` crate's Sentinel client is not used, because it sends the login to any address that a sentinel
//! announces.

use super::node::Node;
use crate::login::Login;
use crate::stores::link::Fault;
use crate::stores::servers::{Servers, first_success};
use orbweave_model::Server;
use redis::cmd;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Interval between queries for the current primary. After a planned failover the old primary accepts writes
/// for ten seconds and then discards them, and only the sentinels report the change.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// Host and port of a primary, as reported by a sentinel.
type Primary = (String, u16);

/// A connection to one sentinel.
pub(super) struct Sentinel {
    node: Node,
    /// The name under which the sentinel monitors the primary.
    name: String,
}

impl Sentinel {
    pub async fn connect(
        servers: &Servers,
        server: &Server,
        name: &str,
        login: Option<&Login>,
    ) -> Result<(Self, Primary), Fault> {
        let lookup = async |login| {
            let sentinel =
                Self { node: Node::connect(servers, server, login, 0).await?, name: name.to_owned() };
            sentinel.query_primary().await.map(|primary| (sentinel, primary))
        };
        // Sentinels often have no password, although the servers have one.
        let found = match lookup(None).await {
            Err(Fault::Unusable(_) | Fault::Rejected(_)) if login.is_some() => lookup(login).await,
            found => found,
        };
        let authority = server.authority();
        match found {
            Ok((sentinel, Some(primary))) => Ok((sentinel, primary)),
            Ok((_, None)) => Err(Fault::Unusable(format!(
                "the sentinel {authority} does not monitor a primary named {name}"
            ))),
            Err(Fault::Rejected(reason)) => {
                Err(Fault::Unusable(format!("{authority} is not a sentinel: {reason}")))
            }
            Err(Fault::Interrupted(reason)) => Err(Fault::Unavailable(reason)),
            Err(fault) => Err(fault),
        }
    }

    async fn query_primary(&self) -> Result<Option<Primary>, Fault> {
        self.node.query(cmd("SENTINEL").arg("GET-MASTER-ADDR-BY-NAME").arg(&self.name)).await
    }

    /// Waits until the sentinels report a primary other than `current`. Keeps waiting while no sentinel
    /// responds.
    pub async fn wait_for_failover(mut self, servers: Arc<Servers>, login: Option<Login>, current: Primary) {
        loop {
            sleep(POLL_INTERVAL).await;
            match timeout(RESPONSE_TIMEOUT, self.query_primary()).await {
                Ok(Ok(Some(primary))) if primary != current => return,
                Ok(Ok(Some(_))) => continue,
                _ => {}
            }
            let (servers, name, login) = (&*servers, &self.name, login.as_ref());
            let connect = |server| async move { Self::connect(servers, &server, name, login).await };
            match timeout(crate::limit::STORE_CONNECT, first_success(servers.all(), connect)).await {
                Ok(Ok((sentinel, _))) => self = sentinel,
                _ => sleep(RECONNECT_DELAY).await,
            }
        }
    }
}
