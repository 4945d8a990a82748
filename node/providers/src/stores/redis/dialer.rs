//! Selects the Redis server to connect to: the primary among the listed servers, the primary that sentinels
//! report, or a cluster.

use super::cluster::{self, Cluster};
use super::node::ServerConnection;
use super::sentinel::Sentinel;
use crate::connect::AbortOnDropTask;
use crate::login::LoginCredentials;
use crate::stores::link::{StoreDialer, StoreRequestError};
use crate::stores::servers::{StoreServers, race_staggered_attempts};
use orbweave_model::Server;
use redis::{Cmd, FromRedisValue, Value, cmd};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::sleep;

/// How long a connection to a Redis replica is used before searching for the primary again. A replica's data
/// may be stale.
const PRIMARY_REDISCOVERY_DELAY: Duration = Duration::from_secs(5);

pub(super) enum Connection {
    /// A connection to one Redis server. If a task is present, the connection should be replaced when that
    /// task finishes.
    SingleServer(ServerConnection, Option<AbortOnDropTask>),
    Cluster(Cluster),
}

impl Connection {
    fn single_server(node: ServerConnection) -> Self {
        Self::SingleServer(node, None)
    }

    fn single_server_with_expiry(
        node: ServerConnection,
        end: impl Future<Output = ()> + Send + 'static,
    ) -> Self {
        Self::SingleServer(node, Some(AbortOnDropTask(tokio::spawn(end).abort_handle())))
    }

    pub async fn query<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, StoreRequestError> {
        match self {
            Self::SingleServer(node, _) => node.query(command).await,
            Self::Cluster(cluster) => Box::pin(cluster.query(command)).await,
        }
    }
}

#[derive(Clone)]
pub(super) struct Dialer {
    servers: Arc<StoreServers>,
    /// The name under which the sentinels monitor the primary. `None` if the servers are not sentinels.
    primary_name: Option<String>,
    database_index: u32,
}

impl StoreDialer for Dialer {
    type Connection = Connection;

    async fn dial(&self) -> Result<Connection, StoreRequestError> {
        let login = self.servers.read_login().await?;
        let (login, all) = (login.as_ref(), self.servers.all_servers());
        if let Some(name) = &self.primary_name {
            return race_staggered_attempts(all, |sentinel| self.connect_via_sentinel(sentinel, name, login))
                .await;
        }
        // Without a primary, a replica still serves reads.
        let replica = Mutex::new(None);
        let found = race_staggered_attempts(all, |server| self.connect_direct(server, login, &replica)).await;
        found.or_else(|fault| {
            let replica = replica.into_inner().unwrap_or_else(PoisonError::into_inner).ok_or(fault)?;
            Ok(Connection::single_server_with_expiry(replica, sleep(PRIMARY_REDISCOVERY_DELAY)))
        })
    }

    fn is_open(connection: &Connection) -> bool {
        match connection {
            Connection::SingleServer(node, task) => {
                node.is_open() && task.iter().all(|task| !task.0.is_finished())
            }
            Connection::Cluster(cluster) => cluster.is_open(),
        }
    }
}

impl Dialer {
    pub fn new(servers: StoreServers, primary: Option<String>, database: u32) -> Self {
        Self { servers: Arc::new(servers), primary_name: primary, database_index: database }
    }

    /// Connects to `server`, or to the cluster that it belongs to. If `server` is a replica, stores the
    /// connection in `replica` as a fallback and returns an error.
    async fn connect_direct(
        &self,
        server: Server,
        login: Option<&LoginCredentials>,
        replica: &Mutex<Option<ServerConnection>>,
    ) -> Result<Connection, StoreRequestError> {
        let connect = || ServerConnection::connect(&self.servers, &server, login, self.database_index);
        let node = connect().await?;
        let role = match query_role(&node).await {
            // Some proxies close the connection when they receive an unknown command.
            Err(StoreRequestError::Interrupted(_)) => return connect().await.map(Connection::single_server),
            role => role?,
        };
        if role.as_deref() == Some("sentinel") {
            let host = server.authority();
            return Err(StoreRequestError::ServerUnusable(format!(
                "{host} is a sentinel: use redis+sentinel://{host}/NAME"
            )));
        }
        match cluster::parse_shards(
            node.query(&cluster::cluster_slots_command()).await,
            &self.servers,
            &server,
        ) {
            Ok(shards) => {
                drop(node);
                return Cluster::connect(&self.servers, &server, &shards).await.map(Connection::Cluster);
            }
            Err(StoreRequestError::Rejected(_)) => {}
            Err(StoreRequestError::Interrupted(_)) => return connect().await.map(Connection::single_server),
            Err(fault) => return Err(fault),
        }
        if role.as_deref() == Some("slave") {
            replica.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(node);
            return Err(StoreRequestError::Unavailable(format!("{} is a replica", server.authority())));
        }
        Ok(Connection::single_server(node))
    }

    /// Connects to the primary that the sentinel `sentinel_server` reports.
    async fn connect_via_sentinel(
        &self,
        sentinel_server: Server,
        name: &str,
        login: Option<&LoginCredentials>,
    ) -> Result<Connection, StoreRequestError> {
        let (sentinel, (host, port)) =
            Sentinel::connect(&self.servers, &sentinel_server, name, login).await?;
        let primary = self.servers.server_from_announcement(&host, port);
        let node = ServerConnection::connect(&self.servers, &primary, login, self.database_index).await?;
        match query_role(&node).await {
            Ok(role) if role.as_deref() != Some("slave") => {
                let failover =
                    sentinel.wait_for_failover(Arc::clone(&self.servers), login.cloned(), (host, port));
                Ok(Connection::single_server_with_expiry(node, failover))
            }
            Err(StoreRequestError::ServerUnusable(reason)) => Err(StoreRequestError::ServerUnusable(reason)),
            _ => Err(StoreRequestError::Unavailable(format!(
                "the sentinel {} reports a server that is not the primary yet",
                sentinel_server.authority()
            ))),
        }
    }
}

/// Returns the server's role: `master`, `slave` or `sentinel`. Returns `None` if the server rejects `ROLE`
/// for this user.
async fn query_role(node: &ServerConnection) -> Result<Option<String>, StoreRequestError> {
    match node.query::<Vec<Value>>(&cmd("ROLE")).await {
        Ok(fields) => Ok(fields.into_iter().next().and_then(|role| String::from_redis_value(role).ok())),
        Err(StoreRequestError::Rejected(_)) => Ok(None),
        Err(fault) => Err(fault),
    }
}
