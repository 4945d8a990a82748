//! Continuous writes, and the check that every acknowledged one can be read.

use super::{CHANGE_TIMEOUT, Node, until, web, web_put};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// Between two writes to one service. It keeps a night's messages below a node's limit.
const PACE: Duration = Duration::from_millis(150);

/// Writes numbered bodies to one service.
pub struct Writes {
    service: Service,
    state: Arc<Mutex<State>>,
    task: JoinHandle<()>,
}

/// The service to write to, by its name.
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

    /// The body of write `number`.
    pub fn body(self, number: u32) -> String {
        let text = format!("w{number:07}");
        if matches!(self, Self::Objects(_)) { text.repeat(2_048) } else { text }
    }

    async fn write(self, at: SocketAddr, number: u32) -> Result<(), String> {
        let response = match self {
            Self::Messages(_) => web(at, &self.host(), "/orders.new", self.body(number)).await?,
            _ => web_put(at, &self.host(), &format!("/w{number}"), self.body(number).into()).await?,
        };
        if response.status.is_success() {
            Ok(())
        } else {
            Err(format!("{}: {}", response.status, response.text()))
        }
    }

    /// Reads these writes back. Errors are retried, but a missing or wrong body fails the test.
    pub async fn assert_has(self, node: &Node, numbers: &[u32]) {
        for number in numbers {
            let what = format!("write {number} to {self:?} through {}", node.name);
            let response = until(&what, CHANGE_TIMEOUT, async || {
                let response = web(node.ingress(), &self.host(), &format!("/w{number}"), "").await.ok()?;
                (!response.status.is_server_error()).then_some(response)
            })
            .await;
            assert!(response.text() == self.body(*number), "{what} is lost: {}", response.status);
        }
    }
}

struct State {
    through: SocketAddr,
    acknowledged: Vec<u32>,
    failures: Vec<String>,
    longest: Duration,
}

impl Writes {
    /// Starts writing through a node, and waits for the first acknowledgement.
    pub async fn start(service: Service, node: &Node) -> Self {
        let (acknowledged, failures, longest) = Default::default();
        let state = Arc::new(Mutex::new(State { through: node.ingress(), acknowledged, failures, longest }));
        let shared = state.clone();
        let task = tokio::spawn(async move {
            for number in 0.. {
                let (through, started) = (shared.lock().unwrap().through, Instant::now());
                let result = service.write(through, number).await;
                {
                    let mut state = shared.lock().unwrap();
                    state.longest = state.longest.max(started.elapsed());
                    match result {
                        Ok(()) => state.acknowledged.push(number),
                        Err(error) => state.failures.push(error),
                    }
                }
                tokio::time::sleep(PACE).await;
            }
        });
        let writes = Self { service, state, task };
        writes.until_more().await;
        writes
    }

    /// Sends further writes through another node.
    pub fn through(&self, node: &Node) {
        self.state.lock().unwrap().through = node.ingress();
    }

    /// Waits until a write that starts after this call is acknowledged.
    pub async fn until_more(&self) {
        let count = || self.state.lock().unwrap().acknowledged.len();
        let before = count();
        let started = Instant::now();
        while count() < before + 2 {
            let failure = self.state.lock().unwrap().failures.last().cloned();
            assert!(started.elapsed() < CHANGE_TIMEOUT, "writes to {:?} fail: {failure:?}", self.service);
            tokio::time::sleep(PACE / 4).await;
        }
    }

    /// The failed writes and the longest write since the last call, including the one in progress.
    pub async fn take_statistics(&self) -> (Vec<String>, Duration) {
        self.until_more().await;
        let mut state = self.state.lock().unwrap();
        (std::mem::take(&mut state.failures), std::mem::take(&mut state.longest))
    }

    /// The numbers of the writes that were acknowledged so far.
    pub fn acknowledged(&self) -> Vec<u32> {
        self.state.lock().unwrap().acknowledged.clone()
    }

    /// Checks that writes continue, and reads all acknowledged ones back.
    pub async fn assert_none_lost(&self, node: &Node) {
        self.through(node);
        self.until_more().await;
        self.service.assert_has(node, &self.acknowledged()).await;
    }
}

impl Drop for Writes {
    fn drop(&mut self) {
        self.task.abort();
    }
}
