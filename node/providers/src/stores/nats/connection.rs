//! Connection to a single NATS server, using `async-nats`.
//!
//! The client is given one address that the address policy allows, and ignores the addresses that the server
//! announces. When the connection is lost, the client is dropped and [`Dialer`] picks one of the listed or
//! announced servers.

use crate::connect::AbortOnDropTask;
use crate::login::LoginCredentials;
use crate::proxy;
use crate::share::ConnectionPermit;
use crate::stores::link::{StoreDialer, StoreRequestError};
use crate::stores::servers::{Route, StoreServers, race_staggered_attempts};
use async_nats::{Client, ConnectErrorKind, ConnectOptions, Event, HeaderMap, Message, ServerError};
use bytes::Bytes;
use futures::StreamExt;
use orbweave_model::Server;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::time::{interval, sleep};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(4);
const HANDSHAKE_BYTES_MAX: u64 = 1 << 20;
/// Time after which a NATS request without a response is considered lost. The wait is extended during a large
/// transfer. The timeout is needed because JetStream silently drops requests during a leader election.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// Number of bytes that must be transferred within one `RESPONSE_TIMEOUT` for the wait for a response to be
/// extended.
const BYTES_NEEDED_TO_EXTEND_TIMEOUT: u64 = 256 * 1024;
/// Maximum size of an incoming message; NATS servers send at most 64 MiB. The NATS client library has no such
/// limit, so a background task enforces it by monitoring the bytes received.
const MESSAGE_BYTES_MAX: u64 = 64 << 20;
const CONNECTION_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Capacity of the queues for client events and for permission errors.
const EVENT_QUEUE_CAPACITY: usize = 64;

pub(super) struct Dialer {
    pub servers: Arc<StoreServers>,
    pub bucket_name: String,
}

impl StoreDialer for Dialer {
    type Connection = Connection;

    async fn dial(&self) -> Result<Connection, StoreRequestError> {
        let login = self.servers.read_login().await?;
        let login = login.as_ref();
        let connect = |server: Server| async move {
            let (mut routes, server) = (self.servers.routes_to(&server).await?, &server);
            // The handshake takes several round trips and has errors of its own, so only TCP decides for the proxy.
            if routes.len() > 1 && routes.iter().any(|route| matches!(route, Route::Proxy(_))) {
                let _permit = self.servers.acquire_connection_permit().await?;
                let probe = |route: Route| async move {
                    self.servers.connect_on(server, route.clone()).await.map(|_| route)
                };
                routes = vec![race_staggered_attempts(routes, probe).await?];
            }
            race_staggered_attempts(routes, |route| self.connect(server, route, login)).await
        };
        race_staggered_attempts(self.servers.all_servers(), connect).await
    }

    fn is_open(connection: &Connection) -> bool {
        connection.connected_client().is_some()
    }
}

impl Dialer {
    async fn connect(
        &self,
        server: &Server,
        route: Route,
        login: Option<&LoginCredentials>,
    ) -> Result<Connection, StoreRequestError> {
        let (mut attempts, host) =
            (connect_options_for_login(login)?.into_iter().peekable(), server.authority());
        let permit = self.servers.acquire_connection_permit().await?;
        while let Some(options) = attempts.next() {
            let (events, received) = mpsc::channel(EVENT_QUEUE_CAPACITY);
            let options =
                self.with_tls(options, server)?.name("orbweave").no_echo().ignore_discovered_servers();
            let options =
                options.max_reconnects(1).connection_timeout(HANDSHAKE_TIMEOUT).subscription_capacity(1);
            let options = options.event_callback(move |event| {
                let events = events.clone();
                async move { drop(events.send(event).await) }
            });
            let (handshake_sender, handshake_end) = oneshot::channel();
            let (address, tunnel) = self.address_on(server, &route, handshake_end).await?;
            let error = match options.connect(format!("nats://{address}")).await {
                Ok(client) => {
                    let _ = handshake_sender.send(());
                    return Ok(Connection::new(
                        client,
                        received,
                        Arc::clone(&self.servers),
                        (permit, tunnel),
                    ));
                }
                Err(error) => error,
            };
            match error.kind() {
                ConnectErrorKind::AuthorizationViolation if attempts.peek().is_some() => {}
                ConnectErrorKind::AuthorizationViolation | ConnectErrorKind::Authentication => break,
                _ if error.to_string().contains("require_tls") => {
                    return Err(StoreRequestError::ServerUnusable(format!(
                        "{host} does not offer TLS: enable TLS on the server, or use nats://"
                    )));
                }
                ConnectErrorKind::Tls => {
                    return Err(StoreRequestError::ServerUnusable(format!("{host}: {error}")));
                }
                ConnectErrorKind::TimedOut => {
                    return Err(StoreRequestError::Unavailable(format!("{host} did not respond in time")));
                }
                _ => {
                    return Err(StoreRequestError::Unavailable(format!("{host} cannot be reached: {error}")));
                }
            }
        }
        Err(StoreRequestError::ServerUnusable(match login {
            Some(_) => {
                format!("{host} rejected the login (Authorization Violation): check the store's `secret`")
            }
            None => {
                format!("{host} requires a login (Authorization Violation): specify the login in `secret`")
            }
        }))
    }

    /// Returns the address that the client dials. It works while the task exists.
    ///
    /// The client buffers any amount during the handshake, so it reaches a server through a port that limits this.
    async fn address_on(
        &self,
        server: &Server,
        route: &Route,
        handshake_end: oneshot::Receiver<()>,
    ) -> Result<(SocketAddr, AbortOnDropTask), StoreRequestError> {
        let tunnel = self.servers.connect_on(server, route.clone()).await?;
        proxy::offer_on_loopback(tunnel, HANDSHAKE_BYTES_MAX, handshake_end).await.map_err(|error| {
            StoreRequestError::Unavailable(format!("cannot open a loopback port for the connection: {error}"))
        })
    }

    /// Adds the TLS settings to `options`. With `nats://`, TLS is used only if the server requires it.
    fn with_tls(
        &self,
        options: ConnectOptions,
        server: &Server,
    ) -> Result<ConnectOptions, StoreRequestError> {
        // Servers are announced before the TLS handshake, so announced names are not authenticated.
        let options = options.tls_server_name(self.servers.tls_server_name_from_url(server));
        match (self.servers.tls_client.config(), server.scheme.is_tls()) {
            (Ok(config), true) => Ok(options.tls_client_config(config).require_tls(true)),
            (Ok(config), false) => Ok(options.tls_client_config(config).tls_optional()),
            (Err(reason), true) => Err(StoreRequestError::ServerUnusable(reason)),
            (Err(_), false) => Ok(options.tls_optional()),
        }
    }
}

/// Returns the connect options for each possible interpretation of a login, most likely first.
fn connect_options_for_login(
    login: Option<&LoginCredentials>,
) -> Result<Vec<ConnectOptions>, StoreRequestError> {
    let Some(login) = login else { return Ok(vec![ConnectOptions::new()]) };
    if login.raw_credentials_text.contains("-BEGIN NATS USER JWT-") {
        let unreadable =
            |_| StoreRequestError::ServerUnusable("the `secret` is not a complete .creds file".to_owned());
        return Ok(vec![
            ConnectOptions::with_credentials(&format!("{}\n", login.raw_credentials_text))
                .map_err(unreadable)?,
        ]);
    }
    let is_seed = |word: &&str| {
        word.len() == 58
            && word.starts_with("SU")
            && word.bytes().all(|b| matches!(b, b'A'..=b'Z' | b'2'..=b'7'))
    };
    if let Some(seed) =
        login.raw_credentials_text.split_whitespace().chain([login.password.as_str()]).find(is_seed)
    {
        return Ok(vec![ConnectOptions::with_nkey(seed.to_owned())]);
    }
    let options = |(user, password)| match user {
        Some(user) => ConnectOptions::with_user_and_password(user, password),
        None => ConnectOptions::with_token(password),
    };
    Ok(login.user_password_candidates().into_iter().map(options).collect())
}

pub(super) struct Connection {
    /// The server's version.
    pub server_version: String,
    /// Whether the bucket is replicated. Determined on first use.
    pub is_bucket_replicated: OnceLock<bool>,
    shared_state: Arc<ConnectionState>,
    inbox_prefix: String,
    request_count: AtomicU64,
    _supervisor_task: AbortOnDropTask,
}

struct ConnectionState {
    /// The client, or `None` once the connection has closed.
    client: Mutex<Option<Client>>,
    /// The reason why the connection closed, or `None` while it is open.
    close_reason: watch::Sender<Option<String>>,
    permission_errors: broadcast::Sender<Arc<str>>,
}

impl Connection {
    fn new(
        client: Client,
        events: mpsc::Receiver<Event>,
        servers: Arc<StoreServers>,
        held: (ConnectionPermit, AbortOnDropTask),
    ) -> Self {
        let (version, inbox) = (client.server_info().version, client.new_inbox());
        let shared = Arc::new(ConnectionState {
            client: Mutex::new(Some(client.clone())),
            close_reason: watch::Sender::new(None),
            permission_errors: broadcast::Sender::new(EVENT_QUEUE_CAPACITY),
        });
        let supervised = Arc::clone(&shared);
        let supervisor = tokio::spawn(async move {
            let _held = held;
            let reason = supervise_connection(client, events, &supervised, &servers).await;
            supervised.client.lock().unwrap_or_else(PoisonError::into_inner).take();
            supervised.close_reason.send_replace(Some(reason));
        });
        let (is_replicated, requests) = Default::default();
        Self {
            server_version: version,
            is_bucket_replicated: is_replicated,
            shared_state: shared,
            inbox_prefix: inbox,
            request_count: requests,
            _supervisor_task: AbortOnDropTask(supervisor.abort_handle()),
        }
    }

    fn connected_client(&self) -> Option<Client> {
        let client = self.shared_state.client.lock().unwrap_or_else(PoisonError::into_inner).clone();
        client.filter(|client| client.connection_state() == async_nats::connection::State::Connected)
    }

    /// Publishes a message, and waits for the response.
    pub async fn request(
        &self,
        subject: &str,
        headers: HeaderMap,
        payload: Bytes,
    ) -> Result<Message, StoreRequestError> {
        let closed = || StoreRequestError::Unavailable("the connection was closed".to_owned());
        let client = self.connected_client().ok_or_else(closed)?;
        let (mut denied, mut close_reason) =
            (self.shared_state.permission_errors.subscribe(), self.shared_state.close_reason.subscribe());
        // Use a dedicated inbox: the client's shared inbox leaks an entry for every request that gets no
        // response.
        let inbox = format!("{}.{}", self.inbox_prefix, self.request_count.fetch_add(1, Relaxed) + 1);
        let mut responses = client.subscribe(inbox.clone()).await.map_err(|_| closed())?;
        let (statistics, len) = (client.statistics(), payload.len() as u64);
        let published =
            client.publish_with_reply_and_headers(subject.to_owned(), inbox.clone(), headers, payload);
        published.await.map_err(|error| match error.kind() {
            async_nats::PublishErrorKind::Send => closed(),
            _ => StoreRequestError::Rejected(error.to_string()),
        })?;
        let response_timeout = async {
            sleep(RESPONSE_TIMEOUT * u32::try_from(len / BYTES_NEEDED_TO_EXTEND_TIMEOUT).unwrap_or(0)).await;
            loop {
                let before = statistics.in_bytes.load(Relaxed);
                sleep(RESPONSE_TIMEOUT).await;
                if statistics.in_bytes.load(Relaxed) - before < BYTES_NEEDED_TO_EXTEND_TIMEOUT {
                    break;
                }
            }
        };
        let permission_error = async {
            loop {
                let Ok(error) = denied.recv().await else { continue };
                if error.contains(&format!("\"{subject}\"")) {
                    return StoreRequestError::Rejected(format!(
                        "{error}: grant this permission to the store's user"
                    ));
                }
                // The server accepted the request but cannot deliver the response.
                if error.contains(&format!("\"{inbox}\"")) {
                    return StoreRequestError::Interrupted(format!(
                        "{error}: allow the store's user to subscribe to _INBOX.>"
                    ));
                }
            }
        };
        tokio::select! {
            biased;
            Some(response) = responses.next() => Ok(response),
            fault = permission_error => Err(fault),
            reason = async { close_reason.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone()) } => {
                Err(StoreRequestError::Interrupted(reason.unwrap_or_default()))
            }
            () = response_timeout => Err(StoreRequestError::TimedOut { was_sent: true }),
        }
    }
}

/// Monitors a connection until it becomes unusable, and returns the reason.
async fn supervise_connection(
    client: Client,
    mut events: mpsc::Receiver<Event>,
    shared: &ConnectionState,
    servers: &StoreServers,
) -> String {
    let (statistics, mut ticks) = (client.statistics(), interval(CONNECTION_CHECK_INTERVAL));
    let (mut messages, mut bytes_before, mut announced) = (0, 0, Vec::new());
    let mut last_error = String::new();
    loop {
        tokio::select! {
            event = events.recv() => match event {
                Some(Event::ServerError(ServerError::Other(error))) if error.contains("Permissions Violation") => {
                    let _ = shared.permission_errors.send(error.into());
                }
                Some(Event::ServerError(error)) => last_error = format!(": {error}"),
                Some(Event::Disconnected | Event::Closed) | None => return format!("the connection was lost{last_error}"),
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
                        Some(servers.server_from_announcement(host, port.parse().ok()?))
                    };
                    servers.set_announced_servers(urls.iter().filter_map(server));
                    announced = urls;
                }
            }
        }
    }
}
