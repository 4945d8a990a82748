//! What a component imports of other workloads: calls of theirs, wherever they run.

use crate::ingress::{self, IngressHandle};
use orbweave_core::workload;
use orbweave_model::WorkloadName;
use orbweave_wasm::{Answer, Answered, Link};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

/// A workload as one answers an import.
struct Workload {
    handle: IngressHandle,
    name: WorkloadName,
    /// Guests that compute are driven by threads of their own, which know no timers.
    runtime: Handle,
}

/// Who answers these imports. Within a tokio runtime, which carries the calls.
pub fn of(handle: &IngressHandle, links: &[workload::Link]) -> Vec<Link> {
    let link = |link: &workload::Link| {
        let (handle, name) = (handle.clone(), link.workload.clone());
        let answer = Arc::new(Workload { handle, name, runtime: Handle::current() });
        Link { import: link.import.clone(), answer }
    };
    links.iter().map(link).collect()
}

impl Answer for Workload {
    fn call(&self, function: String, params: Vec<u8>, within: Duration) -> Answered {
        let (handle, name) = (self.handle.clone(), self.name.clone());
        // Whoever stops waiting ends the call.
        let mut calls = JoinSet::new();
        calls.spawn_on(
            async move { ingress::call_encoded(&handle, &name, &function, params, within).await },
            &self.runtime,
        );
        Box::pin(async move {
            match calls.join_next().await {
                Some(Ok(answer)) => answer.map_err(|failure| failure.to_string()),
                Some(Err(error)) => Err(error.to_string()),
                None => Err("nobody was asked".to_owned()),
            }
        })
    }
}
