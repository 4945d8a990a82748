//! Gives a workload's PostgreSQL pools the node's network policy, connection limits, secrets and health reports.

use crate::connect::WorkloadEgress;
use crate::health::{AccessKind, Outage, ProviderHealth};
use crate::login::{self, CredentialsRef, LoginCredentials, LoginScope};
use crate::share::{ConnectionPermit, IdleConnectionPool};
use crate::stores::TcpRoutes;
use crate::tls::TlsClient;
use futures::FutureExt;
use futures::future::BoxFuture;
use orbweave_postgres::{Catalog, Environment, Health, Login, Pool, Stream};
use orbweave_sql::postgres::{Address, Connection, Databases, Error, Server};
use rustls::ClientConfig;
use std::io;
use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

const CERTIFICATE_START: &str = "-----BEGIN CERTIFICATE-----";

/// The PostgreSQL databases of one workload.
pub(crate) struct PostgresDatabases {
    catalog: Catalog,
    access: Vec<Arc<DatabaseAccess>>,
}

impl PostgresDatabases {
    /// Takes the name, URL and secret of each database. One whose URL this node cannot parse is omitted.
    pub fn new<'a>(
        entries: impl Iterator<Item = (&'a str, &'a str, Option<&'a str>)>,
        (egress, tls): (&Arc<WorkloadEgress>, &Arc<TlsClient>),
        credential_files_dir: &Path,
    ) -> Self {
        let open = |(name, url, secret): (&str, &str, Option<&str>)| {
            let address = Address::of_manifest(url).ok()?;
            let servers = address.servers.iter().map(|server| (server.host.as_str(), server.port));
            let access = Arc::new(DatabaseAccess {
                routes: TcpRoutes::new(servers, (egress, tls)),
                address: address.clone(),
                secret: secret.map(|name| (credential_files_dir.to_owned(), name.to_owned())),
                health: ProviderHealth::get_or_create(
                    &egress.provider_health,
                    format!("postgres.{name}"),
                    url,
                ),
                egress: Arc::clone(egress),
                tls: Arc::clone(tls),
            });
            let pool = Pool::new(address, Arc::clone(&access) as Arc<dyn Environment>);
            egress.resource_quota.register_idle_connection_pool(&(Arc::downgrade(&pool) as Weak<_>));
            Some(((name.to_owned(), pool), access))
        };
        let (pools, access): (Vec<_>, _) = entries.filter_map(open).unzip();
        Self { catalog: pools.into_iter().collect(), access }
    }

    /// Returns the current outages, whose providers are named `postgres.NAME`.
    pub fn outages(&self) -> Vec<Outage> {
        self.access.iter().filter_map(|one| one.health.current_outage(&one.egress.workload_name)).collect()
    }

    /// Contacts the database `name`, so that its outage can end without a request.
    pub fn probe(&self, name: &str) -> Option<BoxFuture<'static, ()>> {
        let pool = Arc::clone(self.catalog.get(name)?);
        Some(async move { pool.probe().await }.boxed())
    }
}

impl Databases for PostgresDatabases {
    fn open(
        &self,
        address: Option<&str>,
        root_certificates: Option<&str>,
    ) -> Result<Arc<dyn Connection>, Error> {
        self.catalog.open(address, root_certificates)
    }
}

impl IdleConnectionPool for Pool {
    fn close_idle_connection(&self) -> bool {
        self.close_idle_session()
    }
}

struct DatabaseAccess {
    address: Address,
    routes: TcpRoutes,
    secret: Option<CredentialsRef>,
    health: Arc<ProviderHealth>,
    egress: Arc<WorkloadEgress>,
    tls: Arc<TlsClient>,
}

impl Environment for DatabaseAccess {
    fn connect(&self, server: &Server) -> BoxFuture<'_, Result<Box<dyn Stream>, String>> {
        let Server { host, port } = server.clone();
        Box::pin(async move {
            let (stream, _permit) = self.routes.connect(&host, port).await?;
            Ok(Box::new(CountedStream { stream, _permit }) as Box<dyn Stream>)
        })
    }

    fn tls_config(&self) -> Result<ClientConfig, String> {
        self.tls.config()
    }

    fn has_secret(&self) -> bool {
        self.secret.is_some()
    }

    fn read_logins(&self) -> BoxFuture<'_, Result<Arc<[Login]>, String>> {
        Box::pin(async move {
            let secret = self.secret.as_ref().ok_or("the database has no secret")?;
            Ok(logins(&login::read_scoped_credentials(secret, self.address.clone(), &self.egress).await?))
        })
    }

    fn may_keep_idle_connection(&self) -> bool {
        self.egress.resource_quota.may_keep_idle_connection()
    }

    fn report(&self, health: Health<'_>) {
        match health {
            Health::Writable => self.health.record_response(Some(AccessKind::Write)),
            Health::Readable => self.health.record_response(Some(AccessKind::Read)),
            Health::WriteRefused(reason) => self.health.record_failure(reason, Some(AccessKind::Write)),
            Health::Failed(reason) => self.health.record_failure(reason, None),
        }
    }
}

/// A login in a URL is only for the servers that it lists, and is sent without TLS only if it says so.
impl LoginScope for Address {
    fn match_url(&self, line: &str) -> Option<(LoginCredentials, bool)> {
        let (scheme, rest) = line.trim_end().split_once("://").filter(|(scheme, _)| !scheme.contains(':'))?;
        let (login, location) = rest.rsplit_once('@').unwrap_or(("", rest));
        let is_allowed = Self::parse(&format!("{scheme}://{location}")).is_ok_and(|allowed| {
            self.servers.iter().all(|server| allowed.servers.contains(server))
                && (self.uses_tls() || !allowed.uses_tls())
        });
        Some((LoginCredentials::from_url_login(login), is_allowed))
    }

    fn format_help(&self) -> String {
        login::format_help_for("postgres://USER:PASSWORD@HOST:PORT")
    }
}

/// Interprets a secret: a login on its first line, and optionally root certificates on the others.
fn logins(credentials: &LoginCredentials) -> Arc<[Login]> {
    let text = &credentials.raw_credentials_text;
    let roots = text.find(CERTIFICATE_START).map(|start| &text[start..]);
    let login = |(user, password): (Option<String>, String)| Login {
        user,
        password: password.lines().next().map(str::to_owned),
        root_certificates: roots.map(str::to_owned),
    };
    credentials.user_password_candidates().into_iter().map(login).collect()
}

/// A connection that counts against the workload's limit until it is dropped.
struct CountedStream {
    stream: TcpStream,
    _permit: ConnectionPermit,
}

impl AsyncRead for CountedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for CountedStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connect::{NodeEgress, SystemConnector};
    use crate::policy::Policy;
    use crate::resolve::SystemResolver;
    use crate::share::ConnectionLimiter;
    use std::time::Duration;

    fn read(url: &str, secret: &str) -> Option<Arc<[Login]>> {
        login::parse_secret_value(secret, &Address::of_manifest(url).unwrap()).map(|found| logins(&found))
    }

    #[test]
    fn a_login_in_a_url_is_only_for_its_servers_and_its_encryption() {
        for (url, secret, password) in [
            ("postgres://db/x", "me:a:b://c", Some("a:b://c")),
            ("postgres://db/x", "postgresql://me:p%40ss@db:5432/x?sslmode=require", Some("p@ss")),
            ("postgres://db/x?sslmode=disable", "postgres://me:pw@db?sslmode=disable", Some("pw")),
            ("postgres://db/x?sslmode=disable", "postgres://me:pw@db", None),
            ("postgres://db,other/x", "postgres://me:pw@db", None),
            ("postgres://db/x", "postgres://me:pw@db?unknown=1", None),
            ("postgres://db/x", "redis://me:pw@db:5432", None),
        ] {
            let found = read(url, secret).and_then(|logins| logins[0].password.clone());
            assert_eq!(found.as_deref(), password, "{url} {secret}");
        }
    }

    #[test]
    fn root_certificates_follow_the_login() {
        for first_line in ["me:pw", "postgres://me:pw@db"] {
            let logins = read("postgres://db/x", &format!("{first_line}\n{CERTIFICATE_START}\n")).unwrap();
            let Login { user, password, root_certificates } = logins[0].clone();
            assert_eq!((user.as_deref(), password.as_deref()), (Some("me"), Some("pw")));
            assert!(root_certificates.is_some());
        }
    }

    #[tokio::test]
    async fn a_server_that_the_policy_denies_is_not_contacted_and_shows_as_an_outage() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let node = Arc::new(NodeEgress {
            resolver: Arc::new(SystemResolver::default()),
            connector: Arc::new(SystemConnector),
            proxy: None,
            address_policy: Policy::default(),
            listen_ports: Vec::new(),
            connection_limiter: Arc::new(ConnectionLimiter::new(4)),
            secrets: None,
            mesh_routes: Default::default(),
        });
        let (egress, tls) =
            (Arc::new(WorkloadEgress::new("shop".into(), &node)), Arc::new(TlsClient::new(None)));
        let url = format!("postgres://me@{}/x?sslmode=disable", listener.local_addr().unwrap());
        let databases =
            PostgresDatabases::new([("main", &*url, None)].into_iter(), (&egress, &tls), Path::new(""));
        let checked = databases.open(None, None).unwrap().check(String::new(), Duration::from_secs(30)).await;
        assert!(matches!(checked, Err(Error::NotApplied(reason)) if reason.contains("--allow-network")));
        assert!(listener.accept().is_err());
        assert_eq!(databases.outages()[0].provider_name, "postgres.main");
    }
}
