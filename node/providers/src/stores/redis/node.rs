//! Connection to a single Redis server, and classification of its errors.

use super::reply::ReplyLimitedStream;
use crate::connect::AbortOnDropTask;
use crate::login::LoginCredentials;
use crate::share::ConnectionPermit;
use crate::stores::SizeLimitError;
use crate::stores::link::StoreRequestError;
use crate::stores::servers::StoreServers;
use orbweave_model::Server;
use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::{
    AsyncConnectionConfig, Cmd, ErrorKind, FromRedisValue, Pipeline, RedisConnectionInfo, RedisError,
    RedisFuture, RedisResult, ServerErrorKind, Value, cmd,
};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tokio::io::{AsyncRead, AsyncWrite};

/// Error message for a command that was not written to the socket.
const NOT_SENT_MESSAGE: &str = "the connection was closed before the request was sent";

/// A connection to one Redis server. Closed when the last clone is dropped.
#[derive(Clone)]
pub(super) struct ServerConnection {
    connection: MultiplexedConnection,
    state: Arc<ConnectionState>,
}

struct ConnectionState {
    address: String,
    /// Whether the server turned out to be a read-only replica or redirected a command to another cluster
    /// node. Reconnecting may reach the right server.
    is_replica_or_redirecting: AtomicBool,
    is_reply_too_long: Arc<AtomicBool>,
    driver_task: AbortOnDropTask,
}

impl ServerConnection {
    pub async fn connect(
        servers: &StoreServers,
        server: &Server,
        login: Option<&LoginCredentials>,
        database: u32,
    ) -> Result<Self, StoreRequestError> {
        let mut passwords =
            login.map(LoginCredentials::user_password_candidates).unwrap_or_default().into_iter();
        let mut password = passwords.next();
        loop {
            let mut info = RedisConnectionInfo::default().set_db(database.into()).set_skip_set_lib_name();
            if let Some((user, password)) = password {
                info = user.iter().fold(info.set_password(password), |info, user| info.set_username(user));
            }
            let (stream, permit) = servers.connect(server).await?;
            let opened = if server.scheme.is_tls() {
                let stream = servers.tls_client.handshake(servers.tls_server_name(server), stream).await;
                let failed = |e: io::Error| {
                    StoreRequestError::Unavailable(format!(
                        "TLS handshake with {} failed: {e}",
                        server.authority()
                    ))
                };
                Self::log_in(server, &info, stream.map_err(failed)?, permit).await
            } else {
                Self::log_in(server, &info, stream, permit).await
            };
            password = passwords.next();
            match opened {
                Ok(node) => return Ok(node),
                Err(error) if error.kind() == ErrorKind::Parse => {
                    return Err(not_a_redis_server_error(server));
                }
                Err(error) if error.kind() != ErrorKind::AuthenticationFailed => {
                    return Err(StoreRequestError::Unavailable(format!("{}: {error}", server.authority())));
                }
                Err(_) if password.is_some() => {}
                Err(_) => {
                    let server = server.authority();
                    return Err(StoreRequestError::ServerUnusable(format!(
                        "{server} rejected the login: check the store's `secret`, or use redis+sentinel:// \
                         if the server is a sentinel"
                    )));
                }
            }
        }
    }

    async fn log_in(
        server: &Server,
        info: &RedisConnectionInfo,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        permit: ConnectionPermit,
    ) -> RedisResult<Self> {
        let too_long = Arc::default();
        let stream = ReplyLimitedStream::new(stream, &too_long);
        // Each request has a deadline of its own.
        let config = AsyncConnectionConfig::new().set_response_timeout(None).set_connection_timeout(None);
        let (connection, driver) = MultiplexedConnection::new_with_config(info, stream, config).await?;
        let driver = tokio::spawn(async move {
            let _permit = permit;
            driver.await;
        });
        let state = ConnectionState {
            address: server.authority(),
            is_replica_or_redirecting: AtomicBool::new(false),
            is_reply_too_long: too_long,
            driver_task: AbortOnDropTask(driver.abort_handle()),
        };
        Ok(Self { connection, state: Arc::new(state) })
    }

    pub fn address(&self) -> &str {
        &self.state.address
    }

    pub fn is_open(&self) -> bool {
        !self.state.driver_task.0.is_finished() && !self.state.is_replica_or_redirecting.load(Relaxed)
    }

    pub async fn query<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, StoreRequestError> {
        self.ensure_connected().map_err(classify_redis_error)?;
        command.query_async(&mut self.connection.clone()).await.map_err(|error| self.handle_error(error))
    }

    /// Runs commands atomically. Returns false if a watched key has changed.
    pub async fn run_transaction(&self, commands: &[Cmd]) -> Result<bool, StoreRequestError> {
        self.ensure_connected().map_err(classify_redis_error)?;
        let mut all = redis::pipe();
        all.atomic();
        for command in commands {
            all.add_command(command.clone());
        }
        let results: RedisResult<Option<Vec<Value>>> = all.query_async(&mut self.connection.clone()).await;
        Ok(results.map_err(|error| self.handle_error(error))?.is_some())
    }

    /// Performs a compare-and-swap with `WATCH` instead of a script. The caller must have exclusive use of
    /// the connection.
    pub async fn compare_and_swap_with_watch(
        &self,
        key: &str,
        expected: &[u8],
        value: &[u8],
    ) -> Result<bool, StoreRequestError> {
        loop {
            // An earlier swap may have left a key watched.
            self.query::<()>(&cmd("UNWATCH")).await.map_err(StoreRequestError::into_unsent_write_fault)?;
            self.query::<()>(cmd("WATCH").arg(key))
                .await
                .map_err(StoreRequestError::into_unsent_write_fault)?;
            let current: Option<Vec<u8>> =
                self.query(cmd("GET").arg(key)).await.map_err(StoreRequestError::into_unsent_write_fault)?;
            if current.as_deref() != Some(expected) {
                return Ok(false);
            }
            if self.run_transaction(&[super::set_or_delete_command(key, Some(value))]).await? {
                return Ok(true);
            }
        }
    }

    fn ensure_connected(&self) -> RedisResult<()> {
        if self.state.driver_task.0.is_finished() {
            return Err(io::Error::new(io::ErrorKind::NotConnected, NOT_SENT_MESSAGE).into());
        }
        Ok(())
    }

    fn handle_error(&self, error: RedisError) -> StoreRequestError {
        if is_read_only_error(&error) || error.redirect_node().is_some() {
            self.state.is_replica_or_redirecting.store(true, Relaxed);
        }
        classify_redis_error(self.map_oversized_reply_error(error))
    }

    /// Replaces `error` with a specific one if a reply exceeded the size limit. The client's own error does
    /// not report that cause.
    fn map_oversized_reply_error(&self, error: RedisError) -> RedisError {
        if self.state.is_reply_too_long.load(Relaxed) {
            return (ErrorKind::Client, "too long", SizeLimitError::ResponseTooLarge.to_string()).into();
        }
        error
    }
}

/// Allows the `redis` crate's cluster client to send commands over connections that this module opens.
impl ConnectionLike for ServerConnection {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        Box::pin(async move {
            self.ensure_connected()?;
            self.connection
                .req_packed_command(command)
                .await
                .map_err(|error| self.map_oversized_reply_error(error))
        })
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        commands: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        Box::pin(async move {
            self.ensure_connected()?;
            let values = self.connection.req_packed_commands(commands, offset, count).await;
            values.map_err(|error| self.map_oversized_reply_error(error))
        })
    }

    fn get_db(&self) -> i64 {
        self.connection.get_db()
    }
}

fn not_a_redis_server_error(server: &Server) -> StoreRequestError {
    StoreRequestError::ServerUnusable(format!(
        "{} does not use the Redis protocol: check the port",
        server.authority()
    ))
}

/// Returns the server's error messages verbatim. A transaction may produce several.
fn server_error_messages(error: &RedisError) -> Vec<String> {
    let all = error.clone().into_server_errors().unwrap_or_default();
    all.iter().map(|(_, error)| format!("{} {}", error.code(), error.details().unwrap_or_default())).collect()
}

/// Returns whether the server reported `READONLY`. For scripts, Redis 6 nests this error inside another one.
fn is_read_only_error(error: &RedisError) -> bool {
    server_error_messages(error).iter().any(|text| text.starts_with("READONLY") || text.contains("-READONLY"))
}

/// Classifies an error by whether the command may have been applied and whether a retry may succeed.
pub(super) fn classify_redis_error(error: RedisError) -> StoreRequestError {
    let reason = server_error_messages(&error).into_iter().next().unwrap_or_else(|| error.to_string());
    let code = reason.split(' ').next().unwrap_or_default();
    match error.kind() {
        _ if is_read_only_error(&error) => {
            StoreRequestError::Unavailable(format!("the server is a replica: {reason}"))
        }
        _ if ["LOADING", "MASTERDOWN", "CLUSTERDOWN", "TRYAGAIN", "MOVED", "ASK", "BUSY"].contains(&code) => {
            StoreRequestError::Unavailable(reason)
        }
        _ if code == "NOAUTH" => StoreRequestError::ServerUnusable(
            "the server requires a login: specify the login in `secret`".to_owned(),
        ),
        _ if ["OOM", "MISCONF", "NOREPLICAS", "DENIED"].contains(&code) => {
            StoreRequestError::ServerUnusable(reason)
        }
        ErrorKind::Server(ServerErrorKind::ExecAbort) => StoreRequestError::Rejected(reason),
        ErrorKind::Server(_) | ErrorKind::Extension | ErrorKind::UnexpectedReturnType => {
            StoreRequestError::Rejected(reason)
        }
        ErrorKind::Client => StoreRequestError::ClosedByClient(error.detail().map_or(reason, str::to_owned)),
        ErrorKind::Io if reason == NOT_SENT_MESSAGE => StoreRequestError::Unavailable(reason),
        _ => StoreRequestError::Interrupted(format!("the connection was lost: {reason}")),
    }
}
