//! Calls to plugins: native processes on this machine that serve an interface over wRPC on a Unix socket.
//!
//! Each call has its own connection, so a new process takes over by replacing the socket. Only connecting is
//! retried: a call that was sent may have had an effect.

mod transport;

use futures::future::join_all;
use orbweave_model::uses::PluginInterface;
use orbweave_platform::connect_local;
use orbweave_wasm::ImportedFunction;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

/// Maximum number of concurrent calls to one plugin. Further calls wait in order, until their deadlines.
const CONCURRENT_CALLS_MAX: usize = 32;
/// Time for which calls wait for a plugin that is being replaced. After that they fail without waiting.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(5);
const RECONNECT_INTERVAL: Duration = Duration::from_millis(20);
/// Time for which a health check retries connecting.
const PROBE_CONNECT_TIMEOUT: Duration = Duration::from_millis(200);
/// Time in which a plugin must close the connection of a health check.
const PROBE_CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which the outcome of the last call counts towards a plugin's health.
const LAST_CALL_TTL: Duration = Duration::from_secs(60);

/// The result of checking one plugin of this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PluginHealth {
    /// The interface that the plugin serves.
    pub interface: String,
    /// The path of the plugin's socket.
    pub socket: PathBuf,
    /// The reason why the plugin is failing, if it is.
    pub failure: Option<String>,
}

/// The plugins that the node's operator has declared, by interface.
pub(crate) struct Plugins(BTreeMap<String, Arc<Plugin>>);

impl Plugins {
    pub fn new(sockets: BTreeMap<PluginInterface, PathBuf>) -> Self {
        let plugin = |socket| Plugin {
            socket,
            call_permits: Semaphore::new(CONCURRENT_CALLS_MAX),
            history: Mutex::default(),
        };
        Self(sockets.into_iter().map(|(name, socket)| (name.to_string(), Arc::new(plugin(socket)))).collect())
    }

    pub fn get(&self, interface: &str) -> Option<Arc<Plugin>> {
        self.0.get(interface).cloned()
    }

    pub fn interfaces(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    pub async fn unreachable_for(&self, duration: Duration) -> Vec<String> {
        let mut interfaces = Vec::new();
        for (interface, plugin) in &self.0 {
            // A plugin that works is not disturbed: a call must have failed first.
            let Some(since) = plugin.lock_history().unreachable_since else { continue };
            if connect_local(&plugin.socket).await.is_ok() {
                plugin.lock_history().unreachable_since = None;
            } else if since.elapsed() >= duration {
                interfaces.push(interface.clone());
            }
        }
        interfaces
    }

    pub async fn check_all(&self) -> Vec<PluginHealth> {
        let checks = self.0.iter().map(|(interface, plugin)| async move {
            let failure = plugin.check().await.err();
            PluginHealth { interface: interface.clone(), socket: plugin.socket.clone(), failure }
        });
        join_all(checks.collect::<Vec<_>>()).await
    }
}

/// One plugin, which all workloads on the node share.
pub(crate) struct Plugin {
    socket: PathBuf,
    call_permits: Semaphore,
    history: Mutex<History>,
}

#[derive(Default)]
struct History {
    /// The time at which a call first failed to connect, unless a connection has succeeded since.
    unreachable_since: Option<Instant>,
    /// The end and outcome of the last call that was sent.
    last_call: Option<(Instant, Result<(), String>)>,
}

impl Plugin {
    /// Calls a function, and returns its encoded results.
    pub async fn call(
        &self,
        function: &ImportedFunction,
        params: &[u8],
        within: Duration,
    ) -> Result<Vec<u8>, String> {
        let started = Instant::now();
        let time_left = || within.saturating_sub(started.elapsed());
        let Ok(Ok(_permit)) = timeout(within, self.call_permits.acquire()).await else {
            return Err(format!("the plugin is busy with {CONCURRENT_CALLS_MAX} other calls"));
        };
        let stream = loop {
            let error = match connect_local(&self.socket).await {
                Ok(stream) => break stream,
                Err(error) => error,
            };
            let since = *self.lock_history().unreachable_since.get_or_insert_with(Instant::now);
            let has_time = since.elapsed() < REPLACEMENT_TIMEOUT && time_left() > RECONNECT_INTERVAL;
            wait_to_reconnect(error, has_time).await?;
        };
        self.lock_history().unreachable_since = None;
        let response = timeout(time_left(), transport::invoke(stream, function, params))
            .await
            .unwrap_or_else(|_| Err(format!("the plugin did not respond within {} ms", within.as_millis())));
        let outcome = response.as_ref().map(drop).map_err(String::clone);
        self.lock_history().last_call = Some((Instant::now(), outcome));
        response
    }

    /// Checks the plugin's health. wRPC has no call for that, but a running server closes a connection that ends
    /// without a call.
    async fn check(&self) -> Result<(), String> {
        let started = Instant::now();
        let mut stream = loop {
            match connect_local(&self.socket).await {
                Ok(stream) => break stream,
                Err(error) => wait_to_reconnect(error, started.elapsed() < PROBE_CONNECT_TIMEOUT).await?,
            }
        };
        self.lock_history().unreachable_since = None;
        let closed = async {
            stream.shutdown().await?;
            stream.read_u8().await
        };
        let is_responsive = timeout(PROBE_CLOSE_TIMEOUT, closed).await.is_ok();
        let last_call = self.lock_history().last_call.clone();
        let age = last_call.as_ref().map_or(Duration::MAX, |(ended, _)| ended.elapsed());
        match last_call {
            Some((_, Err(reason))) if age < LAST_CALL_TTL => Err(format!("the last call failed: {reason}")),
            // A plugin that handles one call at a time may only be busy.
            _ if is_responsive || age < REPLACEMENT_TIMEOUT => Ok(()),
            _ => Err("the plugin's process does not respond to connections".to_owned()),
        }
    }

    fn lock_history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Waits for the next attempt to connect. Fails instead if `has_time` is false, or if a replacement of the plugin
/// cannot have caused `error`.
async fn wait_to_reconnect(error: io::Error, has_time: bool) -> Result<(), String> {
    if !has_time || !is_temporary(&error) {
        return Err(describe_connect_error(&error));
    }
    sleep(RECONNECT_INTERVAL).await;
    Ok(())
}

fn is_temporary(error: &io::Error) -> bool {
    // A new process may set the socket's permissions after it has created the socket.
    use ErrorKind::{ConnectionRefused, NotFound, PermissionDenied, WouldBlock};
    matches!(error.kind(), NotFound | ConnectionRefused | PermissionDenied | WouldBlock)
}

fn describe_connect_error(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::NotFound => "the plugin's socket does not exist".to_owned(),
        ErrorKind::ConnectionRefused => "no process listens on the plugin's socket".to_owned(),
        ErrorKind::WouldBlock => "the plugin's queue of connections is full".to_owned(),
        _ => format!("cannot connect to the plugin's socket: {error}"),
    }
}
