//! Open-loop load generator: sends requests at a fixed rate to the ingress of each node in round-robin order,
//! without waiting for responses.

use crate::HOST;
use crate::support::http_request;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, interval};
use tokio_util::sync::CancellationToken;

/// Requests per second.
pub const RATE: u32 = 200;

/// The timing and outcome of one request.
pub struct Exchange {
    /// Time at which the request was scheduled to be sent.
    pub due: Instant,
    /// Time from `due` until the complete response was received.
    pub latency: Duration,
    /// The error, if the request got no response or an unsuccessful one.
    pub failure: Option<String>,
}

/// A background task that sends requests until it is stopped.
pub struct Load {
    cancel: CancellationToken,
    task: JoinHandle<Vec<Exchange>>,
}

impl Load {
    pub fn start(ingresses: Vec<SocketAddr>) -> Self {
        let cancel = CancellationToken::new();
        let task = tokio::spawn(send_requests(ingresses, cancel.clone()));
        Self { cancel, task }
    }

    /// Stops sending, waits for the requests in flight, and returns all results.
    pub async fn stop(self) -> Vec<Exchange> {
        self.cancel.cancel();
        self.task.await.expect("the load ends")
    }
}

async fn send_requests(ingresses: Vec<SocketAddr>, cancel: CancellationToken) -> Vec<Exchange> {
    // Missed ticks fire in a burst, so the average rate stays at `RATE`.
    let mut ticks = interval(Duration::from_secs(1) / RATE);
    let mut targets = ingresses.into_iter().cycle();
    let (mut in_flight, mut completed) = (JoinSet::new(), Vec::new());
    loop {
        tokio::select! {
            () = cancel.cancelled() => break,
            due = ticks.tick() => {
                let to = targets.next().expect("there are nodes");
                in_flight.spawn(send_request(to, due));
            }
            Some(exchange) = in_flight.join_next() => completed.push(exchange.expect("a request ends")),
        }
    }
    completed.extend(in_flight.join_all().await);
    completed
}

async fn send_request(to: SocketAddr, due: Instant) -> Exchange {
    let failure = match http_request(to, HOST, "/", "").await {
        Ok(response) if response.status.is_success() => None,
        Ok(response) => Some(format!("{}: {}", response.status, response.text().trim())),
        Err(reason) => Some(reason),
    };
    Exchange { due, latency: due.elapsed(), failure }
}
