//! A connection to one NATS server, by `async-nats`.
//!
//! The client gets a single address that the policy allows, and ignores those that the server announces. When it
//! loses the connection it is dropped, and [`Dialer`] chooses among the listed and the announced servers.

use crate::connect::Driver;
use crate::login::Login;
use crate::share::Place;
use crate::stores::link::{Dial, Fault};
use crate::stores::servers::{Servers, first_success};
use async_nats::{Client, ConnectErrorKind, ConnectOptions, Event, HeaderMap, Message, ServerError};
use bytes::Bytes;
use futures::StreamExt;
use orbweave_model::Server;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;
use tokio::sync::{broadcast, mpsc, watch};
use tokio::time::{interval, sleep};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(4);
/// A request is lost if it has no response after this, and no large transfer explains that. JetStream drops
/// requests without an error while it elects a leader.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// A transfer is large if it moves this much within that time.
const LARGE_BYTES: u64 = 256 * 1024;
/// The client buffers a message of any length, so its input is watched. A server sends at most 64 MiB at once.
const MESSAGE_BYTES_MAX: u64 = 64 << 20;
const WATCH_EVERY: Duration = Duration::from_millis(100);
/// Events that wait for the supervisor, and permission errors that wait for their requests.
const EVENTS_MAX: usize = 64;

pub(super) struct Dialer {
    pub servers: Arc<Servers>,
    pub bucket: String,
}

impl Dial for Dialer {
    type Connection = Connection;

    async fn dial(&self) -> Result<Connection, Fault> {
        let login = self.servers.login().await?;
        let login = login.as_ref();
        let connect = |server: Server| async move {
            let (addresses, server) = (self.servers.addresses(&server).await?, &server);
            first_success(addresses, |ip| self.connect(server, SocketAddr::new(ip, server.port), login)).await
        };
        first_success(self.servers.all(), connect).await
    }

    fn is_open(connection: &Connection) -> bool {
        connection.client().is_some()
    }
}

impl Dialer {
    async fn connect(
        &self,
        server: &Server,
        address: SocketAddr,
        login: Option<&Login>,
    ) -> Result<Connection, Fault> {
        let (mut attempts, host) = (logins(login)?.into_iter().peekable(), server.authority());
        let place = self.servers.place().await?;
        while let Some(options) = attempts.next() {
            let (events, received) = mpsc::channel(EVENTS_MAX);
            let options =
                self.with_tls(options, server)?.name("orbweave").no_echo().ignore_discovered_servers();
            let options =
                options.max_reconnects(1).connection_timeout(HANDSHAKE_TIMEOUT).subscription_capacity(1);
            let options = options.event_callback(move |event| {
                let events = events.clone();
                async move { drop(events.send(event).await) }
            });
            let error = match options.connect(format!("nats://{address}")).await {
                Ok(client) => return Ok(Connection::new(client, received, Arc::clone(&self.servers), place)),
                Err(error) => error,
            };
            match error.kind() {
                ConnectErrorKind::AuthorizationViolation if attempts.peek().is_some() => {}
                ConnectErrorKind::AuthorizationViolation | ConnectErrorKind::Authentication => break,
                _ if error.to_string().contains("require_tls") => {
                    return Err(Fault::Unusable(format!(
                        "{host} does not offer TLS: turn it on, or write nats://"
                    )));
                }
                ConnectErrorKind::Tls => return Err(Fault::Unusable(format!("{host}: {error}"))),
                ConnectErrorKind::TimedOut => {
                    return Err(Fault::Unavailable(format!("{host} did not answer in time")));
                }
                _ => return Err(Fault::Unavailable(format!("{host} cannot be reached: {error}"))),
            }
        }
        Err(Fault::Unusable(match login {
            Some(_) => {
                format!("{host} refused the login (Authorization Violation): check the store's `secret`")
            }
            None => format!("{host} requires a login (Authorization Violation): name one in `secret`"),
        }))
    }

    /// With `nats://`, TLS is used if the server requires it.
    fn with_tls(&self, options: ConnectOptions, server: &Server) -> Result<ConnectOptions, Fault> {
        // A server announces the others before TLS starts.
        let options = options.tls_server_name(self.servers.listed_tls_name(server));
        match (self.servers.tls.config(), server.scheme.is_tls()) {
            (Ok(config), true) => Ok(options.tls_client_config(config).require_tls(true)),
            (Ok(config), false) => Ok(options.tls_client_config(config).tls_optional()),
            (Err(reason), true) => Err(Fault::Unusable(reason)),
            (Err(_), false) => Ok(options.tls_optional()),
        }
    }
}

/// The options for each way to read a login, the most likely one first.
fn logins(login: Option<&Login>) -> Result<Vec<ConnectOptions>, Fault> {
    let Some(login) = login else { return Ok(vec![ConnectOptions::new()]) };
    if login.text.contains("-BEGIN NATS USER JWT-") {
        let unreadable = |_| Fault::Unusable("the `secret` is no complete .creds file".to_owned());
        return Ok(vec![ConnectOptions::with_credentials(&format!("{}\n", login.text)).map_err(unreadable)?]);
    }
    let is_seed = |word: &&str| {
        word.len() == 58
            && word.starts_with("SU")
            && word.bytes().all(|b| matches!(b, b'A'..=b'Z' | b'2'..=b'7'))
    };
    if let Some(seed) = login.text.split_whitespace().chain([login.password.as_str()]).find(is_seed) {
        return Ok(vec![ConnectOptions::with_nkey(seed.to_owned())]);
    }
    let options = |(user, password)| match user {
        Some(user) => ConnectOptions::with_user_and_password(user, password),
        None => ConnectOptions::with_token(password),
    };
    Ok(login.passwords().into_iter().map(options).collect())
}

pub(super) struct Connection {
    /// The server's version.
    pub version: String,
    /// Whether the bucket has replicas, once that was needed.
    pub is_replicated: OnceLock<bool>,
    shared: Arc<Shared>,
    inbox: String,
    requests: AtomicU64,
    _supervisor: Driver,
}

struct Shared {
    /// None once the connection has ended.
    client: Mutex<Option<Client>>,
    /// Why it has.
    ended: watch::Sender<Option<String>>,
    denied: broadcast::Sender<Arc<str>>,
}

impl Connection {
    fn new(client: Client, events: mpsc::Receiver<Event>, servers: Arc<Servers>, place: Place) -> Self {
        let (version, inbox) = (client.server_info().version, client.new_inbox());
        let shared = Arc::new(Shared {
            client: Mutex::new(Some(client.clone())),
            ended: watch::Sender::new(None),
            denied: broadcast::Sender::new(EVENTS_MAX),
        });
        let supervised = Arc::clone(&shared);
        let supervisor = tokio::spawn(async move {
            let _place = place;
            let reason = supervise(client, events, &supervised, &servers).await;
            supervised.client.lock().unwrap_or_else(PoisonError::into_inner).take();
            supervised.ended.send_replace(Some(reason));
        });
        let (is_replicated, requests) = Default::default();
        Self {
            version,
            is_replicated,
            shared,
            inbox,
            requests,
            _supervisor: Driver(supervisor.abort_handle()),
        }
    }

    fn client(&self) -> Option<Client> {
        let client = self.shared.client.lock().unwrap_or_else(PoisonError::into_inner).clone();
        client.filter(|client| client.connection_state() == async_nats::connection::State::Connected)
    }

    /// Publishes a message, and waits for the response.
    pub async fn request(&self, subject: &str, headers: HeaderMap, payload: Bytes) -> Result<Message, Fault> {
        let closed = || Fault::Unavailable("the connection was closed".to_owned());
        let client = self.client().ok_or_else(closed)?;
        let (mut denied, mut ended) = (self.shared.denied.subscribe(), self.shared.ended.subscribe());
        // The client's shared inbox would keep an entry for every request that gets no response.
        let inbox = format!("{}.{}", self.inbox, self.requests.fetch_add(1, Relaxed) + 1);
        let mut responses = client.subscribe(inbox.clone()).await.map_err(|_| closed())?;
        let (statistics, len) = (client.statistics(), payload.len() as u64);
        let published =
            client.publish_with_reply_and_headers(subject.to_owned(), inbox.clone(), headers, payload);
        published.await.map_err(|error| match error.kind() {
            async_nats::PublishErrorKind::Send => closed(),
            _ => Fault::Rejected(error.to_string()),
        })?;
        let silence = async {
            sleep(RESPONSE_TIMEOUT * u32::try_from(len / LARGE_BYTES).unwrap_or(0)).await;
            loop {
                let before = statistics.in_bytes.load(Relaxed);
                sleep(RESPONSE_TIMEOUT).await;
                if statistics.in_bytes.load(Relaxed) - before < LARGE_BYTES {
                    break;
                }
            }
        };
        let denial = async {
            loop {
                let Ok(error) = denied.recv().await else { continue };
                if error.contains(&format!("\"{subject}\"")) {
                    return Fault::Rejected(format!("{error}: allow it for the store's user"));
                }
                // The server has taken the request, and cannot deliver the response.
                if error.contains(&format!("\"{inbox}\"")) {
                    return Fault::Interrupted(format!(
                        "{error}: allow the store's user to subscribe to _INBOX.>"
                    ));
                }
            }
        };
        tokio::select! {
            biased;
            Some(response) = responses.next() => Ok(response),
            fault = denial => Err(fault),
            reason = async { ended.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone()) } => {
                Err(Fault::Interrupted(reason.unwrap_or_default()))
            }
            () = silence => Err(Fault::TimedOut { was_sent: true }),
        }
    }
}

/// Follows a connection until it must not be used any more, and returns the reason.
async fn supervise(
    client: Client,
    mut events: mpsc::Receiver<Event>,
    shared: &Shared,
    servers: &Servers,
) -> String {
    let (statistics, mut ticks) = (client.statistics(), interval(WATCH_EVERY));
    let (mut messages, mut bytes_before, mut announced) = (0, 0, Vec::new());
    let mut last_error = String::new();
    loop {
        tokio::select! {
            event = events.recv() => match event {
                Some(Event::ServerError(ServerError::Other(error))) if error.contains("Permissions Violation") => {
                    let _ = shared.denied.send(error.into());
                }
                Some(Event::ServerError(error)) => last_error = format!(": {error}"),
                Some(Event::Disconnected | Event::Closed) | None => return format!("the connection broke{last_error}"),
                Some(_) => {}
            },
            _ = ticks.tick() => {
                let (count, bytes) = (statistics.in_messages.load(Relaxed), statistics.in_bytes.load(Relaxed));
                if std::mem::replace(&mut messages, count) != count {
                    bytes_before = bytes;
                } else if bytes - bytes_before > MESSAGE_BYTES_MAX {
                    return "the server sent a message of more than 64 MiB".to_owned();
                }
                let urls = client.server_info().connect_urls;
                if urls != announced && !urls.is_empty() {
                    let server = |url: &String| {
                        let (host, port) = url.rsplit_once(':')?;
                        Some(servers.announced_at(host, port.parse().ok()?))
                    };
                    servers.remember(urls.iter().filter_map(server));
                    announced = urls;
                }
            }
        }
    }
}
