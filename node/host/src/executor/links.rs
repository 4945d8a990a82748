//! Links between workloads: forwards calls of a component's imports to other workloads, on whichever node
//! they run.

use crate::ingress::{self, IngressHandle};
use orbweave_core::workload;
use orbweave_ingress::mesh::Mesh;
use orbweave_model::WorkloadName;
use orbweave_telemetry::{Traced, Trigger};
use orbweave_wasm::{Answer, Answered, Link};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

/// A workload that serves an import of another component.
struct LinkTarget {
    ingress: IngressHandle,
    caller: Arc<str>,
    workload: WorkloadName,
    /// The tokio runtime on which the calls run. It is needed because compute-bound guests run on dedicated
    /// threads, which have no timers.
    runtime: Handle,
}

/// Creates a handler for each of a component's linked imports. Must be called within a tokio runtime, on
/// which the calls then run.
pub fn create_links(handle: &IngressHandle, caller: &WorkloadName, links: &[workload::Link]) -> Vec<Link> {
    let link = |link: &workload::Link| {
        let (handle, name) = (handle.clone(), link.workload.clone());
        let answer = Arc::new(LinkTarget {
            ingress: handle,
            caller: caller.as_str().into(),
            workload: name,
            runtime: Handle::current(),
        });
        Link { import: link.import.clone(), answer }
    };
    links.iter().map(link).collect()
}

impl Answer for LinkTarget {
    fn call(&self, function: String, params: Vec<u8>, within: Duration) -> Answered {
        if let Err(denial) = self.ingress.routes().isolation().check_call(&self.caller, &self.workload) {
            return Box::pin(std::future::ready(Err(denial.to_string())));
        }
        let (handle, name) = (self.ingress.clone(), self.workload.clone());
        handle.traffic().telemetry().workload(name.as_str()).record_caller(&self.caller, Trigger::Call);
        let call =
            Box::pin(async move { ingress::call_encoded(&handle, &name, &function, params, within).await });
        // Dropping the returned future aborts the call.
        let mut calls = JoinSet::new();
        calls.spawn_on(Traced::inherit(call).with_caller(Some(Arc::clone(&self.caller))), &self.runtime);
        Box::pin(async move {
            match calls.join_next().await {
                Some(Ok(answer)) => answer.map_err(|failure| failure.to_string()),
                Some(Err(error)) => Err(error.to_string()),
                None => Err("the call to the linked workload was not started".to_owned()),
            }
        })
    }
}
