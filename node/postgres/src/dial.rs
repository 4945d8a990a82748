//! Opens sessions: finds the primary, negotiates TLS and logs in. Also sends requests to cancel a statement.

use crate::environment::{Environment, Login, Stream};
use crate::session::{Session, describe};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use orbweave_sql::postgres::{Address, Server};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_postgres::config::SslMode;
use tokio_postgres::{CancelToken, Config, NoTls};
use tokio_rustls::TlsConnector;

/// Time to wait for one server before also trying the next.
const NEXT_SERVER_DELAY: Duration = Duration::from_millis(300);
/// The protocol's `SSLRequest`: its length and its code.
const TLS_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];
/// The class of SQLSTATEs for refused logins.
const INVALID_AUTHORIZATION_CLASS: &str = "28";

pub(crate) struct Dialer {
    pub address: Address,
    pub environment: Arc<dyn Environment>,
    /// The index of the server that was last found writable. It is tried first.
    primary_index: AtomicUsize,
}

/// A session, and how it was opened.
pub(crate) struct Link {
    pub session: Session,
    pub route: Route,
    pub is_read_only: bool,
    pub opened_at: Instant,
}

#[derive(Clone)]
pub(crate) struct Route {
    pub server: Server,
    pub logins: Arc<[Login]>,
}

impl Dialer {
    pub fn new(address: Address, environment: Arc<dyn Environment>) -> Self {
        Self { address, environment, primary_index: AtomicUsize::new(0) }
    }

    /// Opens a session on a writable server or, if there is none, on a read-only one.
    pub async fn dial(&self, logins: &Arc<[Login]>, deadline: Instant) -> Result<Link, String> {
        let servers = &self.address.servers;
        let mut untried =
            servers.iter().enumerate().cycle().skip(self.primary_index.load(Relaxed)).take(servers.len());
        let (mut attempts, mut failures, mut standby) = (FuturesUnordered::new(), Vec::new(), None);
        loop {
            if let Some((index, server)) = untried.next() {
                let route = Route { server: server.clone(), logins: Arc::clone(logins) };
                attempts.push(async move {
                    let result = timeout_at(deadline, self.log_in(route)).await;
                    (index, result.unwrap_or_else(|_| Err("timed out connecting".to_owned())))
                });
            }
            tokio::select! {
                finished = attempts.next() => match finished {
                    Some((_, Ok(link))) if link.is_read_only => standby = standby.or(Some(link)),
                    Some((index, Ok(link))) => {
                        self.primary_index.store(index, Relaxed);
                        return Ok(link);
                    }
                    Some((index, Err(reason))) => failures.push(format!("{}: {reason}", servers[index])),
                    None => return standby.ok_or_else(|| failures.join("; ")),
                },
                () = sleep(NEXT_SERVER_DELAY) => {}
            }
        }
    }

    /// Requests that a session's statement is cancelled. The server does not confirm it.
    pub async fn cancel(&self, route: &Route, token: &CancelToken) {
        if let Ok(mut stream) = self.open_stream(route).await
            && token.cancel_query_raw(&mut stream, NoTls).await.is_ok()
        {
            // Closing with unread data would reset the connection, and could discard the request.
            _ = stream.read_u8().await;
        }
    }

    async fn log_in(&self, route: Route) -> Result<Link, String> {
        let mut refusal = "the secret holds no login".to_owned();
        for login in route.logins.iter() {
            let config = self.config(login)?;
            match Session::start(self.open_stream(&route).await?, &config).await {
                Ok(session) => {
                    let is_read_only = session.is_read_only().await.map_err(|error| describe(&error))?;
                    return Ok(Link {
                        session,
                        route: route.clone(),
                        is_read_only,
                        opened_at: Instant::now(),
                    });
                }
                Err(error) => {
                    match error.code().filter(|c| c.code().starts_with(INVALID_AUTHORIZATION_CLASS)) {
                        // The server's message names the user, who may be part of a secret.
                        Some(code) if self.environment.has_secret() => {
                            refusal = format!(
                                "the server refused the login ({}): check the secret and the server's pg_hba.conf",
                                code.code()
                            );
                        }
                        _ => return Err(describe(&error)),
                    }
                }
            }
        }
        Err(refusal)
    }

    fn config(&self, login: &Login) -> Result<Config, String> {
        // Without a user, the library would send the name of the node's own account.
        let user = login.user.as_ref().or(self.address.user.as_ref());
        let user = user.ok_or("the login has no user: give the entry a secret with USER:PASSWORD")?;
        let mut config = Config::new();
        // TLS is negotiated below the library, so that the meter sees plain messages.
        config.ssl_mode(SslMode::Disable).application_name("orbweave").user(user);
        if let Some(database) = &self.address.database {
            config.dbname(database);
        }
        if let Some(password) = &login.password {
            config.password(password);
        }
        Ok(config)
    }

    async fn open_stream(&self, Route { server, logins }: &Route) -> Result<Box<dyn Stream>, String> {
        if !self.address.uses_tls() {
            return self.environment.connect(server).await;
        }
        let config = match logins.first().and_then(|login| login.root_certificates.as_deref()) {
            Some(pem) => config_with_roots(pem)?,
            None => self.environment.tls_config()?,
        };
        let name = ServerName::try_from(server.host.clone()).map_err(|error| error.to_string())?;
        let mut stream = self.environment.connect(server).await?;
        let negotiate = async {
            stream.write_all(&TLS_REQUEST).await?;
            stream.flush().await?;
            stream.read_u8().await
        };
        if negotiate.await.map_err(|error| format!("cannot request TLS: {error}"))? != b'S' {
            return Err("the server does not offer TLS: enable it there, or add ?sslmode=disable to the \
                        manifest's URL"
                .to_owned());
        }
        match TlsConnector::from(Arc::new(config)).connect(name, stream).await {
            Ok(stream) => Ok(Box::new(stream)),
            Err(error) => Err(format!(
                "the TLS handshake failed: {error}; check the host name, or add the root certificate to the secret"
            )),
        }
    }
}

fn config_with_roots(pem: &str) -> Result<ClientConfig, String> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok));
    if roots.is_empty() {
        return Err("the login's root certificate is invalid: give it as PEM".to_owned());
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let builder = builder.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}
