//! Finds the server to use: the primary among those listed, the one that sentinels name, or a cluster.
//!
//! The `redis` crate's Sentinel client is not used, because it logs in at any address that a sentinel announces.

use super::cluster::{self, Cluster};
use super::node::Node;
use crate::login::Login;
use crate::stores::link::{Dial, Fault};
use crate::stores::servers::{Servers, first_success};
use orbweave_model::Server;
use redis::{Cmd, FromRedisValue, Value, cmd};
use std::sync::{Arc, Mutex, PoisonError};

pub(super) enum Connection {
    Single(Node),
    Cluster(Cluster),
}

impl Connection {
    pub async fn query<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, Fault> {
        match self {
            Self::Single(node) => node.query(command).await,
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
            let node = first_success(all, |sentinel| self.primary_by(sentinel, name, login)).await?;
            return Ok(Connection::Single(node));
        }
        // Without a primary, a replica still serves reads.
        let replica = Mutex::new(None);
        let found = first_success(all, |server| self.primary_at(server, login, &replica)).await;
        found.or_else(|fault| {
            replica.into_inner().unwrap_or_else(PoisonError::into_inner).map(Connection::Single).ok_or(fault)
        })
    }

    fn is_open(connection: &Connection) -> bool {
        match connection {
            Connection::Single(node) => node.is_open(),
            // The cluster client reconnects by itself.
            Connection::Cluster(_) => true,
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
            Err(Fault::Interrupted(_)) => return connect().await.map(Connection::Single),
            role => role?,
        };
        if role.as_deref() == Some("sentinel") {
            let host = server.authority();
            return Err(Fault::Unusable(format!("{host} is a sentinel: write redis+sentinel://{host}/NAME")));
        }
        if let Ok(shards) =
            cluster::shards(node.query(&cluster::slots_command()).await, &self.servers, &server)
        {
            drop(node);
            return Cluster::connect(&self.servers, &server, &shards, login).await.map(Connection::Cluster);
        }
        if role.as_deref() == Some("slave") {
            replica.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(node);
            return Err(Fault::Unavailable(format!("{} is a replica", server.authority())));
        }
        Ok(Connection::Single(node))
    }

    /// A connection to the primary that this sentinel names.
    async fn primary_by(&self, sentinel: Server, name: &str, login: Option<&Login>) -> Result<Node, Fault> {
        let lookup = async |login| {
            let node = Node::connect(&self.servers, &sentinel, login, 0).await?;
            node.query::<Option<(String, u16)>>(cmd("SENTINEL").arg("GET-MASTER-ADDR-BY-NAME").arg(name))
                .await
        };
        // Sentinels often have no password, although the servers have one.
        let found = match lookup(None).await {
            Err(Fault::Unusable(_) | Fault::Rejected(_)) if login.is_some() => lookup(login).await,
            found => found,
        };
        let at = sentinel.authority();
        let (host, port) = match found {
            Ok(Some(address)) => address,
            Ok(None) => {
                return Err(Fault::Unusable(format!("the sentinel {at} knows no primary called {name}")));
            }
            Err(Fault::Rejected(reason)) => {
                return Err(Fault::Unusable(format!("{at} is no sentinel: {reason}")));
            }
            Err(Fault::Interrupted(reason)) => return Err(Fault::Unavailable(reason)),
            Err(fault) => return Err(fault),
        };
        let primary = self.servers.announced_at(&host, port);
        let node = Node::connect(&self.servers, &primary, login, self.database).await?;
        match role_of(&node).await {
            Ok(role) if role.as_deref() != Some("slave") => Ok(node),
            Err(Fault::Unusable(reason)) => Err(Fault::Unusable(reason)),
            _ => Err(Fault::Unavailable(format!(
                "the sentinel {at} names a server that is not the primary yet"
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
