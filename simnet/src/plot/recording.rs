//! Records the data for a plot by sampling the cluster once per second, from outside the nodes.

use crate::cluster::Cluster;
use crate::hooks::{Checker, Observed};
use orbweave_core::WorkloadSpec;
use orbweave_core::interface::{EventKind, Output};
use orbweave_model::Mono;
use orbweave_state::membership::MemberState;
use orbweave_state::record::RecordKind;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// Interval between samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// A host's state, including the accuracy of its membership view.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum HostState {
    /// The node's view of which hosts are up is correct.
    AccurateView,
    /// The node's view of some hosts is wrong.
    InaccurateView,
    /// The node's view of more than a quarter of the hosts is wrong.
    VeryInaccurateView,
    /// The node has lost contact with most of its zone, and suspects that it is isolated itself.
    IsolationSuspected,
    /// The host is suspended.
    Frozen,
    /// The host has lost power or has not started yet.
    Off,
}

/// A value and the time from which it applies, in milliseconds since the start of the run.
pub(super) type Timestamped<T> = (u64, T);

/// The data recorded during a run.
#[derive(Debug, Default)]
pub(super) struct RunRecording {
    /// The state changes of each host.
    pub host_states: Vec<Vec<Timestamped<HostState>>>,
    /// Changes in the running and desired replica counts of each workload.
    pub running_and_desired_replicas: BTreeMap<String, Vec<Timestamped<(u32, u32)>>>,
    /// The times at which the network went from having no cut links to having some (`true`), or back
    /// (`false`).
    pub link_cut_changes: Vec<Timestamped<bool>>,
    /// The times at which extra packet loss, duplication or reordering was turned on (`true`) or off.
    pub link_degradation_changes: Vec<Timestamped<bool>>,
    /// Total bytes that each host had sent, at each sample.
    pub bytes_sent: Vec<Timestamped<Vec<u64>>>,
    /// Names of the hosts that lost power or left, with the times.
    pub host_stops: Vec<Timestamped<String>>,
    /// Names of the hosts that restarted, with the times. A host's first start is excluded.
    pub host_restarts: Vec<Timestamped<String>>,
    generation_and_desired_replicas: BTreeMap<String, (u64, u32)>,
    hosts_suspecting_isolation: BTreeSet<usize>,
    started_hosts: BTreeSet<usize>,
    next_sample_at: Mono,
}

/// A checker that records a run for plotting.
pub(super) struct RunRecorder(pub Rc<RefCell<RunRecording>>);

impl Checker for RunRecorder {
    fn name(&self) -> &'static str {
        "recorder"
    }

    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) -> Result<(), String> {
        let mut recording = self.0.borrow_mut();
        recording.record_event(cluster, host, event);
        if cluster.time >= recording.next_sample_at {
            recording.next_sample_at = cluster.time + SAMPLE_INTERVAL;
            recording.sample_cluster(cluster);
        }
        Ok(())
    }

    fn at_end(&mut self, cluster: &Cluster) -> Result<(), String> {
        self.0.borrow_mut().sample_cluster(cluster);
        Ok(())
    }
}

impl RunRecording {
    fn record_event(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) {
        let (now, machine) = (cluster.time().as_millis() as u64, &cluster.hosts[host]);
        match event {
            Observed::Killed => {
                self.hosts_suspecting_isolation.remove(&host);
                self.host_stops.push((now, machine.name.clone()));
            }
            Observed::Started if !self.started_hosts.insert(host) => {
                self.host_restarts.push((now, machine.name.clone()))
            }
            Observed::Output(Output::Notify(event)) => match event.kind {
                EventKind::SelfDoubt => drop(self.hosts_suspecting_isolation.insert(host)),
                EventKind::SelfDoubtOver => drop(self.hosts_suspecting_isolation.remove(&host)),
                _ => {}
            },
            Observed::Submitted { record, .. } => {
                let record = cluster.read(record).filter(|record| record.id().kind == RecordKind::WORKLOAD);
                if let Some(record) = record
                    && let Ok(spec) = WorkloadSpec::decode(record.body())
                {
                    let wanted = (spec.generation, if spec.deleted { 0 } else { spec.replicas });
                    let newest =
                        self.generation_and_desired_replicas.entry(record.id().key.clone()).or_default();
                    *newest = wanted.max(*newest);
                }
            }
            _ => {}
        }
    }

    fn sample_cluster(&mut self, cluster: &Cluster) {
        let at = cluster.time().as_millis() as u64;
        self.host_states.resize(cluster.hosts.len(), Vec::new());
        for i in 0..cluster.hosts.len() {
            push_if_changed(
                &mut self.host_states[i],
                at,
                host_state(cluster, i, self.hosts_suspecting_isolation.contains(&i)),
            );
        }
        push_if_changed(&mut self.link_cut_changes, at, !cluster.links.is_whole());
        push_if_changed(&mut self.link_degradation_changes, at, cluster.links.weather != Default::default());
        let mut running: BTreeMap<&str, u32> = BTreeMap::new();
        for instance in cluster.up().flat_map(|(_, host)| host.instances.values()) {
            *running.entry(instance.workload.as_str()).or_default() += u32::from(instance.running);
        }
        for (name, (_, wanted)) in &self.generation_and_desired_replicas {
            let running = running.get(name.as_str()).copied().unwrap_or(0);
            push_if_changed(
                self.running_and_desired_replicas.entry(name.clone()).or_default(),
                at,
                (running, *wanted),
            );
        }
        let sent = |i: usize| cluster.meter().total(i as u32);
        self.bytes_sent.push((at, (0..cluster.hosts.len()).map(sent).collect()));
    }
}

fn push_if_changed<T: PartialEq>(all: &mut Vec<Timestamped<T>>, at: u64, now: T) {
    if all.last().is_none_or(|(_, last)| *last != now) {
        all.push((at, now));
    }
}

fn host_state(cluster: &Cluster, i: usize, isolation_suspected: bool) -> HostState {
    let host = &cluster.hosts[i];
    let Some(node) = host.node.as_ref() else { return HostState::Off };
    if host.frozen {
        return HostState::Frozen;
    }
    if isolation_suspected {
        return HostState::IsolationSuspected;
    }
    let wrong = |other: &&crate::Host| {
        let alive = matches!(node.member_state(other.id), MemberState::Alive | MemberState::Suspect);
        other.id != host.id && alive != other.is_up()
    };
    match cluster.hosts.iter().filter(wrong).count() {
        0 => HostState::AccurateView,
        wrong if wrong * 4 > cluster.hosts.len() => HostState::VeryInaccurateView,
        _ => HostState::InaccurateView,
    }
}
