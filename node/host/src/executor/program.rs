//! Runs programs as services. The core restarts a program that has ended.
//!
//! A program acts without being called, so two revisions must not run side by side in one slot, as other
//! services do during an update. The older one is interrupted, and runs again if the newer one fails to start.

use orbweave_core::io::PROGRAM_ENDED_PREFIX;
use orbweave_model::uses::Uses;
use orbweave_model::{InstanceId, WorkloadName};
use orbweave_providers::NodeProviders;
use orbweave_wasm::Service;
use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::time::sleep;

/// Time for which a program must run before it counts as started.
const STARTUP_DURATION: Duration = Duration::from_secs(1);
/// Interval between checks for changed stores, containers, files, allowed hosts and ports.
const GRANT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The slots in which programs run on this node.
#[derive(Default)]
pub struct ProgramSlots(BTreeMap<(WorkloadName, u32), Weak<ProgramSlot>>);

#[derive(Default)]
struct ProgramSlot {
    /// The instances that are ready to run. Only the last one does.
    ready_instances: watch::Sender<BTreeSet<InstanceId>>,
    /// A lock that a guest holds until it has been dropped.
    run_lock: Arc<Mutex<()>>,
}

/// One instance of a program that runs as a service.
pub struct ProgramInstance {
    id: InstanceId,
    workload: WorkloadName,
    arguments: Vec<String>,
    slot: Arc<ProgramSlot>,
}

impl ProgramSlots {
    /// Creates an instance in a slot, without affecting the slot's other instances yet.
    pub fn create_instance(
        &mut self,
        (workload, slot): (&WorkloadName, u32),
        id: InstanceId,
        arguments: Vec<String>,
    ) -> ProgramInstance {
        self.0.retain(|_, slot| slot.strong_count() > 0);
        let known = self.0.entry((workload.clone(), slot)).or_default();
        let slot = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&slot);
        ProgramInstance { id, workload: workload.clone(), arguments, slot }
    }
}

impl ProgramInstance {
    /// Runs the program until it ends, and returns the reason. Awaits `on_started` once the program counts as
    /// started. Dropping the future stops the program.
    pub async fn run(
        self,
        service: &Service,
        providers: &NodeProviders,
        on_started: impl Future<Output = ()>,
    ) -> String {
        self.slot.ready_instances.send_modify(|ready| {
            ready.insert(self.id);
        });
        // Not polled until the first run has begun.
        let mut startup = pin!(async {
            sleep(STARTUP_DURATION).await;
            on_started.await;
            pending::<()>().await;
        });
        loop {
            self.wait_until_newest(true).await;
            let guard = Arc::clone(&self.slot.run_lock).lock_owned().await;
            let uses = providers.uses(self.workload.as_str()).unwrap_or_default();
            let run = match service.start_program(self.arguments.clone(), guard).await {
                Ok(run) => run,
                Err(error) => return format!("cannot start the program: {error}"),
            };
            let interruption = tokio::select! {
                biased;
                end = run => {
                    let reason = match end {
                        Some(Ok(0)) => {
                            format!("{PROGRAM_ENDED_PREFIX}exit status 0, but a service must keep running")
                        }
                        Some(Ok(status)) => format!("{PROGRAM_ENDED_PREFIX}exit status {status}"),
                        Some(Err(error)) => format!("{PROGRAM_ENDED_PREFIX}{error}"),
                        None => "the replica was stopped".to_owned(),
                    };
                    service.log_host_message(reason.clone());
                    return reason;
                }
                () = &mut startup => continue,
                () = self.wait_until_newest(false) => "stopping the program, because another revision is starting",
                () = self.wait_for_grant_change(providers, &uses) => {
                    "restarting the program, because its stores, files, allowed hosts or ports have changed"
                }
            };
            service.log_host_message(interruption.to_owned());
        }
    }

    /// Waits until this instance is, or is not, the newest ready instance of its slot.
    async fn wait_until_newest(&self, is_newest: bool) {
        let mut ready = self.slot.ready_instances.subscribe();
        // The sender outlives this call.
        let _ = ready.wait_for(|ready| (ready.last() == Some(&self.id)) == is_newest).await;
    }

    /// Waits for a change to the grants that an instance keeps once it has opened them.
    async fn wait_for_grant_change(&self, providers: &NodeProviders, before: &Uses) {
        let has_changed = |now: Uses| {
            (&now.stores, &now.containers, &now.files, &now.migration)
                != (&before.stores, &before.containers, &before.files, &before.migration)
                || (&now.http, &now.tcp, &now.udp, &now.listen)
                    != (&before.http, &before.tcp, &before.udp, &before.listen)
        };
        while !providers.uses(self.workload.as_str()).is_some_and(has_changed) {
            sleep(GRANT_CHECK_INTERVAL).await;
        }
    }
}

impl Drop for ProgramInstance {
    fn drop(&mut self) {
        self.slot.ready_instances.send_if_modified(|ready| ready.remove(&self.id));
    }
}
