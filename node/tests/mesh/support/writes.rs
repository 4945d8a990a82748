//! Writes continuously to a service, and checks that every acknowledged write can be read back.

use super::{CHANGE_TIMEOUT, Node, http_put, http_request, wait_for};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// Interval between two writes to one service. It keeps the messages of a nightly run below a node's limit.
const WRITE_INTERVAL: Duration = Duration::from_millis(150);

/// A background task that writes numbered bodies to one service.
pub struct Writes {
    service: Service,
    state: Arc<Mutex<State>>,
    task: JoinHandle<()>,
}

/// The kind and name of the service to write to.
#[derive(Debug, Clone, Copy)]
pub enum Service {
    /// A `keep-value` guest.
    Values(&'static str),
    /// A `keep-object` guest.
    Objects(&'static str),
    /// A `publish-request` guest that may publish to `orders.new`.
    Messages(&'static str),
}

impl Service {
    fn host(self) -> String {
        let (Self::Values(name) | Self::Objects(name) | Self::Messages(name)) = self;
        format!("{name}.mesh")
    }

    /// Returns the body of write `number`.
    pub fn body(self, number: u32) -> String {
        let text = format!("w{number:07}");
        if matches!(self, Self::Objects(_)) { text.repeat(2_048) } else { text }
    }

    async fn write(self, at: SocketAddr, number: u32) -> Result<(), String> {
        let response = match self {
            Self::Messages(_) => http_request(at, &self.host(), "/orders.new", self.body(number)).await?,
            _ => http_put(at, &self.host(), &format!("/w{number}"), self.body(number).into()).await?,
        };
        if response.status.is_success() {
            Ok(())
        } else {
            Err(format!("{}: {}", response.status, response.text()))
        }
    }

    /// Reads back the writes `numbers`. Errors are retried, but a missing or wrong body fails the test.
    pub async fn assert_has(self, node: &Node, numbers: &[u32]) {
        for number in numbers {
            let description = format!("write {number} to {self:?} through {}", node.name);
            let response = wait_for(&description, CHANGE_TIMEOUT, async || {
                let response =
                    http_request(node.ingress(), &self.host(), &format!("/w{number}"), "").await.ok()?;
                (!response.status.is_server_error()).then_some(response)
            })
            .await;
            assert!(response.text() == self.body(*number), "{description} is lost: {}", response.status);
        }
    }
}

struct State {
    ingress: SocketAddr,
    acknowledged: Vec<u32>,
    failures: Vec<String>,
    longest: Duration,
}

impl Writes {
    /// Starts writing through a node, and waits for the first acknowledgement.
    pub async fn start(service: Service, node: &Node) -> Self {
        let (acknowledged, failures, longest) = Default::default();
        let state = Arc::new(Mutex::new(State { ingress: node.ingress(), acknowledged, failures, longest }));
        let shared = state.clone();
        let task = tokio::spawn(async move {
            for number in 0.. {
                let (through, started) = (shared.lock().unwrap().ingress, Instant::now());
                let result = service.write(through, number).await;
                {
                    let mut state = shared.lock().unwrap();
                    state.longest = state.longest.max(started.elapsed());
                    match result {
                        Ok(()) => state.acknowledged.push(number),
                        Err(error) => state.failures.push(error),
                    }
                }
                tokio::time::sleep(WRITE_INTERVAL).await;
            }
        });
        let writes = Self { service, state, task };
        writes.wait_for_next_write().await;
        writes
    }

    /// Sends further writes through another node.
    pub fn switch_to(&self, node: &Node) {
        self.state.lock().unwrap().ingress = node.ingress();
    }

    /// Waits until a write that starts after this call is acknowledged.
    pub async fn wait_for_next_write(&self) {
        let count = || self.state.lock().unwrap().acknowledged.len();
        let before = count();
        let started = Instant::now();
        while count() < before + 2 {
            let failure = self.state.lock().unwrap().failures.last().cloned();
            assert!(started.elapsed() < CHANGE_TIMEOUT, "writes to {:?} fail: {failure:?}", self.service);
            tokio::time::sleep(WRITE_INTERVAL / 4).await;
        }
    }

    /// Returns the errors and the longest write latency since the last call, including the write in progress.
    pub async fn take_statistics(&self) -> (Vec<String>, Duration) {
        self.wait_for_next_write().await;
        let mut state = self.state.lock().unwrap();
        (std::mem::take(&mut state.failures), std::mem::take(&mut state.longest))
    }

    /// Returns the numbers of the writes acknowledged so far.
    pub fn acknowledged(&self) -> Vec<u32> {
        self.state.lock().unwrap().acknowledged.clone()
    }

    /// Checks that writes continue, and reads all acknowledged ones back.
    pub async fn assert_none_lost(&self, node: &Node) {
        self.switch_to(node);
        self.wait_for_next_write().await;
        self.service.assert_has(node, &self.acknowledged()).await;
    }
}

impl Drop for Writes {
    fn drop(&mut self) {
        self.task.abort();
    }
}
