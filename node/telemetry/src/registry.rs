//! The telemetry of all workloads on a node.

use crate::metric::Metrics;
use crate::series::OTHER;
use crate::sink::Sink;
use crate::workload::{self, WorkloadTelemetry};
use arc_swap::ArcSwap;
use rpds::RedBlackTreeMapSync;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};

/// The name under which all jobs are measured together, because their own names are short-lived.
pub const JOBS: &str = "_JOBS";
/// Maximum number of workloads that are measured separately.
pub(crate) const WORKLOADS_MAX: usize = 16_384;

/// A node's telemetry. The default measures, but exports nothing.
#[derive(Default)]
pub struct Telemetry {
    sink: Arc<Sink>,
    workloads: ArcSwap<RedBlackTreeMapSync<Arc<str>, Arc<WorkloadTelemetry>>>,
    /// Held while `workloads` is replaced.
    update_lock: Mutex<()>,
    now_s: AtomicU64,
}

impl Telemetry {
    pub fn new(sink: Sink) -> Self {
        Self { sink: Arc::new(sink), ..Self::default() }
    }

    pub fn sink(&self) -> &Arc<Sink> {
        &self.sink
    }

    /// Returns the measurements of a workload. The name must not come from a client.
    pub fn workload(&self, name: &str) -> Arc<WorkloadTelemetry> {
        let known = self.workloads.load();
        match known.get(name) {
            Some(workload) => return Arc::clone(workload),
            None if known.size() >= WORKLOADS_MAX && name != OTHER => return self.workload(OTHER),
            None => {}
        }
        let _updating = self.update_lock.lock().unwrap_or_else(PoisonError::into_inner);
        let known = self.workloads.load();
        if let Some(workload) = known.get(name) {
            return Arc::clone(workload);
        }
        let workload =
            Arc::new(WorkloadTelemetry::new(name, Arc::clone(&self.sink), self.now_s.load(Relaxed)));
        self.workloads.store(Arc::new(known.insert(name.into(), Arc::clone(&workload))));
        workload
    }

    pub fn workloads(&self) -> Vec<Arc<WorkloadTelemetry>> {
        self.workloads.load().values().cloned().collect()
    }

    /// Sets each workload's running revision. Forgets the workloads that no longer exist, unless a
    /// replica or a request still uses them.
    pub fn set_revisions(&self, find: impl Fn(&str) -> Option<u64>) {
        let _updating = self.update_lock.lock().unwrap_or_else(PoisonError::into_inner);
        let (known, mut unused) = (self.workloads.load(), Vec::new());
        for (name, workload) in known.iter() {
            match find(name) {
                Some(revision) => workload.set_revision(revision),
                None if **name != *OTHER && Arc::strong_count(workload) == 1 => unused.push(name),
                None => {}
            }
        }
        if !unused.is_empty() {
            let workloads = unused.into_iter().fold((**known).clone(), |all, name| all.remove(name));
            self.workloads.store(Arc::new(workloads));
        }
    }

    /// Calls [`WorkloadTelemetry::end_interval`] for all workloads.
    pub fn end_interval(&self, now_s: u64, minute: u64) {
        self.now_s.store(now_s, Relaxed);
        self.workloads.load().values().for_each(|workload| workload.end_interval(now_s, minute));
    }

    /// Adds the metrics of the workloads that `namespaces` lists, of jobs and of the export.
    pub fn write_metrics(&self, mut namespaces: BTreeMap<&str, &str>, out: &mut Metrics) {
        namespaces.extend([(JOBS, ""), (OTHER, "")]);
        let known = self.workloads.load_full();
        let labelled = known.iter().filter_map(|(name, workload)| {
            let labels =
                vec![("namespace", (*namespaces.get(&**name)?).to_owned()), ("workload", name.to_string())];
            Some((labels, &**workload))
        });
        workload::write_metrics(&labelled.collect::<Vec<_>>(), out);
        self.sink.write_metrics(out);
    }
}
