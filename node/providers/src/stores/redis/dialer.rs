//! Finds the server to use: the primary among those listed, the one that sentinels name, or a cluster.

use super::cluster::{self, Cluster};
use super::node::Node;
use super::sentinel::Sentinel;
use crate::connect::Driver;
use crate::login::Login;
use crate::stores::link::{Dial, Fault};
use crate::stores::servers::{Servers, first_success};
use orbweave_model::Server;
use redis::{Cmd, FromRedisValue, Value, cmd};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::sleep;

/// A replica may be stale, so the primary is looked for again after this.
const REPLICA_USED_FOR: Duration = Duration::from_secs(5);

pub(super) enum Connection {
    /// The task, if there is one, ends when another server should be looked for.
    Single(Node, Option<Driver>),
    Cluster(Cluster),
}

impl Connection {
    fn single(node: Node) -> Self {
        Self::Single(node, None)
    }

    fn single_until(node: Node, end: impl Future<Output = ()> + Send + 'static) -> Self {
        Self::Single(node, Some(Driver(tokio::spawn(end).abort_handle())))
    }

    pub async fn query<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, Fault> {
        match self {
            Self::Single(node, _) => node.query(command).await,
            Self::Cluster(cluster) => Box::pin(cluster.query(command)).await,
        }
    }
}

#[derive(Clone)]
pub(super) struct Dialer {
    servers: Arc<Servers>,
    /// If the servers are sentinels: their name for the primary.
    primary: Option<String>,
    database: u32,
}

impl Dial for Dialer {
    type Connection = Connection;

    async fn dial(&self) -> Result<Connection, Fault> {
        let login = self.servers.login().await?;
        let (login, all) = (login.as_ref(), self.servers.all());
        if let Some(name) = &self.primary {
            return first_success(all, |sentinel| self.primary_by(sentinel, name, login)).await;
        }
        // Without a primary, a replica still serves reads.
        let replica = Mutex::new(None);
        let found = first_success(all, |server| self.primary_at(server, login, &replica)).await;
        found.or_else(|fault| {
            let replica = replica.into_inner().unwrap_or_else(PoisonError::into_inner).ok_or(fault)?;
            Ok(Connection::single_until(replica, sleep(REPLICA_USED_FOR)))
        })
    }

    fn is_open(connection: &Connection) -> bool {
        match connection {
            Connection::Single(node, task) => node.is_open() && task.iter().all(|task| !task.0.is_finished()),
            Connection::Cluster(cluster) => cluster.is_open(),
        }
    }
}

impl Dialer {
    pub fn new(servers: Servers, primary: Option<String>, database: u32) -> Self {
        Self { servers: Arc::new(servers), primary, database }
    }

    /// A connection through this server, unless it is a replica: that one is put aside.
    async fn primary_at(
        &self,
        server: Server,
        login: Option<&Login>,
        replica: &Mutex<Option<Node>>,
    ) -> Result<Connection, Fault> {
        let connect = || Node::connect(&self.servers, &server, login, self.database);
        let node = connect().await?;
        let role = match role_of(&node).await {
            // Some proxies close the connection at a command that they do not know.
            Err(Fault::Interrupted(_)) => return connect().await.map(Connection::single),
            role => role?,
        };
        if role.as_deref() == Some("sentinel") {
            let host = server.authority();
            return Err(Fault::Unusable(format!("{host} is a sentinel: write redis+sentinel://{host}/NAME")));
        }
        match cluster::shards(node.query(&cluster::slots_command()).await, &self.servers, &server) {
            Ok(shards) => {
                drop(node);
                return Cluster::connect(&self.servers, &server, &shards).await.map(Connection::Cluster);
            }
            Err(Fault::Rejected(_)) => {}
            Err(Fault::Interrupted(_)) => return connect().await.map(Connection::single),
            Err(fault) => return Err(fault),
        }
        if role.as_deref() == Some("slave") {
            replica.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(node);
            return Err(Fault::Unavailable(format!("{} is a replica", server.authority())));
        }
        Ok(Connection::single(node))
    }

    /// A connection to the primary that this sentinel names.
    async fn primary_by(&self, at: Server, name: &str, login: Option<&Login>) -> Result<Connection, Fault> {
        let (sentinel, (host, port)) = Sentinel::connect(&self.servers, &at, name, login).await?;
        let primary = self.servers.announced_at(&host, port);
        let node = Node::connect(&self.servers, &primary, login, self.database).await?;
        match role_of(&node).await {
            Ok(role) if role.as_deref() != Some("slave") => {
                let failover = sentinel.failover(Arc::clone(&self.servers), login.cloned(), (host, port));
                Ok(Connection::single_until(node, failover))
            }
            Err(Fault::Unusable(reason)) => Err(Fault::Unusable(reason)),
            _ => Err(Fault::Unavailable(format!(
                "the sentinel {} names a server that is not the primary yet",
                at.authority()
            ))),
        }
    }
}

/// `master`, `slave` or `sentinel`. None if the server does not tell this user.
async fn role_of(node: &Node) -> Result<Option<String>, Fault> {
    match node.query::<Vec<Value>>(&cmd("ROLE")).await {
        Ok(fields) => Ok(fields.into_iter().next().and_then(|role| String::from_redis_value(role).ok())),
        Err(Fault::Rejected(_)) => Ok(None),
        Err(fault) => Err(fault),
    }
}
