//! Queries Redis sentinels for the address of the primary.
//!
//! The `redis` crate's Sentinel client is not used, because it sends the login to any address that a sentinel
//! announces.

use super::node::ServerConnection;
use crate::login::LoginCredentials;
use crate::stores::link::StoreRequestError;
use crate::stores::servers::{StoreServers, race_staggered_attempts};
use orbweave_model::Server;
use redis::cmd;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Interval at which a Redis sentinel is queried for the current primary. Polling is needed because only the
/// sentinels report a planned failover: the old primary accepts writes for ten more seconds and then discards
/// them.
const PRIMARY_POLL_INTERVAL: Duration = Duration::from_millis(100);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// Host and port of a primary, as reported by a sentinel.
type PrimaryAddress = (String, u16);

/// A connection to one sentinel.
pub(super) struct Sentinel {
    connection: ServerConnection,
    /// The name under which the sentinel monitors the primary.
    primary_name: String,
}

impl Sentinel {
    pub async fn connect(
        servers: &StoreServers,
        server: &Server,
        name: &str,
        login: Option<&LoginCredentials>,
    ) -> Result<(Self, PrimaryAddress), StoreRequestError> {
        let lookup = async |login| {
            let sentinel = Self {
                connection: ServerConnection::connect(servers, server, login, 0).await?,
                primary_name: name.to_owned(),
            };
            sentinel.query_primary().await.map(|primary| (sentinel, primary))
        };
        // Sentinels often have no password, although the servers have one.
        let found = match lookup(None).await {
            Err(StoreRequestError::ServerUnusable(_) | StoreRequestError::Rejected(_)) if login.is_some() => {
                lookup(login).await
            }
            found => found,
        };
        let authority = server.authority();
        match found {
            Ok((sentinel, Some(primary))) => Ok((sentinel, primary)),
            Ok((_, None)) => Err(StoreRequestError::ServerUnusable(format!(
                "the sentinel {authority} does not monitor a primary named {name}"
            ))),
            Err(StoreRequestError::Rejected(reason)) => {
                Err(StoreRequestError::ServerUnusable(format!("{authority} is not a sentinel: {reason}")))
            }
            Err(StoreRequestError::Interrupted(reason)) => Err(StoreRequestError::Unavailable(reason)),
            Err(fault) => Err(fault),
        }
    }

    async fn query_primary(&self) -> Result<Option<PrimaryAddress>, StoreRequestError> {
        self.connection.query(cmd("SENTINEL").arg("GET-MASTER-ADDR-BY-NAME").arg(&self.primary_name)).await
    }

    /// Waits until the sentinels report a primary other than `current`. Keeps waiting while no sentinel
    /// responds.
    pub async fn wait_for_failover(
        mut self,
        servers: Arc<StoreServers>,
        login: Option<LoginCredentials>,
        current: PrimaryAddress,
    ) {
        loop {
            sleep(PRIMARY_POLL_INTERVAL).await;
            match timeout(RESPONSE_TIMEOUT, self.query_primary()).await {
                Ok(Ok(Some(primary))) if primary != current => return,
                Ok(Ok(Some(_))) => continue,
                _ => {}
            }
            let (servers, name, login) = (&*servers, &self.primary_name, login.as_ref());
            let connect = |server| async move { Self::connect(servers, &server, name, login).await };
            match timeout(
                crate::limit::STORE_CONNECT,
                race_staggered_attempts(servers.all_servers(), connect),
            )
            .await
            {
                Ok(Ok((sentinel, _))) => self = sentinel,
                _ => sleep(RECONNECT_DELAY).await,
            }
        }
    }
}
