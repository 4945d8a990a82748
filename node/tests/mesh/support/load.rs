//! Generates background load on a service while a test changes the mesh.

use super::{Node, http_request};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use tokio::task::JoinHandle;

/// A background task that sends sequential requests, all of which must succeed.
pub struct Load {
    stop: Arc<AtomicBool>,
    task: JoinHandle<BTreeSet<String>>,
}

impl Load {
    pub fn start(node: &Node) -> Self {
        let (stop, ingress) = (Arc::new(AtomicBool::new(false)), node.ingress());
        let stopped = stop.clone();
        let task = tokio::spawn(async move {
            let mut first_words = BTreeSet::new();
            while !stopped.load(SeqCst) {
                let response = http_request(ingress, "hello.mesh", "/", "").await.unwrap();
                assert_eq!(response.status, 200, "{response:?}");
                first_words
                    .insert(String::from_utf8_lossy(&response.body).split(' ').next().unwrap().to_owned());
            }
            first_words
        });
        Self { stop, task }
    }

    /// Stops sending, and returns the distinct first words of all responses.
    pub async fn finish(self) -> BTreeSet<String> {
        self.stop.store(true, SeqCst);
        self.task.await.unwrap()
    }
}
