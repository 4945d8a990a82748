//! Compares the objects on this node's disk with the indexes: copies those that a voter lacks, and deletes those
//! that are no longer needed here. [`ObjectEntry::verdict`] decides.

use super::index::Index;
use super::wire::has;
use crate::Driver;
use crate::files::Place;
use futures::{TryStreamExt, future, stream};
use orbweave_core::durability::{FetchOutcome, UploadQuorum};
use orbweave_core::object::{ObjectChange, ObjectEntry, Verdict};
use orbweave_core::{ContainerReport, Node};
use orbweave_model::{NodeId, UploadId, Wall, WorkloadName};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

/// How often due containers are looked for.
const LOOK: Duration = Duration::from_secs(2);
/// The pause between two sweeps of a container: at least this, and `REST` times the duration of the last one.
const EVERY: Duration = Duration::from_secs(60);
const REST: u32 = 100;
/// The pause after an incomplete sweep.
const AGAIN: Duration = Duration::from_secs(10);
/// The pause while a replaced voter still has objects, as a multiple of the last sweep's duration.
const REST_REPLACED: u32 = 10;
/// Containers that are swept concurrently.
const SWEEPS_MAX: usize = 4;
/// Objects of one container that are checked concurrently.
const CHECKS_MAX: usize = 16;

/// This node's relation to a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    /// It votes, so it needs every object.
    Voter,
    /// It is a future or previous voter, and retains its copies.
    Holder,
    /// Other nodes hold the container now.
    Replaced,
    /// The container was deleted with its data.
    Deleted,
}

/// The core's view of a container.
struct State {
    role: Role,
    report: ContainerReport,
    quorum: Option<UploadQuorum>,
    wall: Wall,
}

/// None if the workload's specification has not arrived yet.
fn state(node: &Node, place: &Place, wall: Wall) -> Option<State> {
    let report = node.container(&place.workload, &place.container)?;
    let role = if report.since != Some(place.since) {
        Role::Deleted
    } else if report.is_kept_here {
        Role::Voter
    } else if node.holds_objects(&place.workload) {
        Role::Holder
    } else {
        Role::Replaced
    };
    Some(State { role, report, quorum: node.upload_quorum(&place.workload), wall: node.corrected(wall) })
}

/// The containers with data on which this node votes, including those that no manifest names any more.
fn stored_containers(node: &Node) -> Vec<(WorkloadName, String)> {
    let groups = node.voter_groups().into_iter().filter(|group| node.holds_objects(&group.workload));
    let containers = groups.flat_map(|group| {
        let containers = group.stores.into_iter().filter(|store| store.is_container);
        containers.map(move |store| (group.workload.clone(), store.name))
    });
    containers.collect()
}

/// The last sweep of a container.
struct Swept {
    at: Instant,
    /// The pause until the next one.
    rest: Duration,
    role: Role,
}

impl Driver {
    /// Sweeps until the node stops. A long repair of one container does not delay the others.
    pub async fn watch(self) {
        let mut swept: BTreeMap<Place, Swept> = BTreeMap::new();
        let mut running: BTreeMap<Place, JoinHandle<Swept>> = BTreeMap::new();
        let permits = Arc::new(Semaphore::new(SWEEPS_MAX));
        let (mut stored, mut refresh) = (Vec::new(), Instant::now());
        loop {
            tokio::time::sleep(LOOK).await;
            if Instant::now() >= refresh {
                stored = self.ask(stored_containers).await.unwrap_or_default();
                refresh = Instant::now() + EVERY;
            }
            let Some(roles) = self.roles(stored.clone()).await else { break };
            for (place, task) in running.extract_if(.., |_, task| task.is_finished()).collect::<Vec<_>>() {
                swept.extend(task.await.ok().map(|ended| (place, ended)));
            }
            swept.retain(|place, _| roles.contains_key(place));
            let is_crowded = self.files().is_crowded.swap(false, Relaxed);
            let is_due = |place: &Place, role: Role| {
                swept.get(place).is_none_or(|last| {
                    let rest = if is_crowded { AGAIN.min(last.rest) } else { last.rest };
                    last.at.elapsed() >= rest || last.role != role
                })
            };
            let due = roles.into_iter().filter(|(place, role)| is_due(place, *role));
            let due: Vec<_> = due.filter(|(place, _)| !running.contains_key(place)).collect();
            for (place, role) in due {
                let (driver, permits, key) = (self.clone(), Arc::clone(&permits), place.clone());
                let sweep = async move {
                    let _permit = if role == Role::Deleted { None } else { permits.acquire().await.ok() };
                    driver.timed_sweep(&place, role).await
                };
                running.insert(key, tokio::spawn(sweep));
            }
        }
        running.values().for_each(JoinHandle::abort);
    }

    async fn timed_sweep(&self, place: &Place, role: Role) -> Swept {
        let begun = Instant::now();
        let rest = match self.sweep(place).await {
            Ok(()) if role == Role::Replaced => begun.elapsed() * REST_REPLACED,
            Ok(()) => EVERY.max(begun.elapsed() * REST),
            Err(why) => {
                tracing::debug!("cannot check the objects of {}: {why}", place.workload);
                AGAIN
            }
        };
        Swept { at: Instant::now(), rest, role }
    }

    /// The containers on which this node votes or of which it has files. None if the node is stopping.
    async fn roles(&self, stored: Vec<(WorkloadName, String)>) -> Option<BTreeMap<Place, Role>> {
        let (held, wall) = (self.files().places(), self.host().wall());
        let roles = move |node: &Node| {
            let kept =
                node.kept_containers().into_iter().chain(stored).filter_map(|(workload, container)| {
                    let report =
                        node.container(&workload, &container).filter(|report| report.is_kept_here)?;
                    Some(Place { workload, container, since: report.since? })
                });
            let role = |place: Place| state(node, &place, wall).map(|state| (place, state.role));
            kept.chain(held).filter_map(role).collect()
        };
        self.ask(roles).await
    }

    /// Repairs and cleans one container. An error means that the sweep is incomplete.
    pub async fn sweep(&self, place: &Place) -> Result<(), String> {
        let (begun, wall, asked) = (Instant::now(), self.host().wall(), place.clone());
        let Some(state) = self.ask(move |node| state(node, &asked, wall)).await.flatten() else {
            return Ok(());
        };
        let index = Index::new(self, place.workload.clone(), &place.container);
        let sweep = Sweep { driver: self, place, state, index, begun };
        let (current, missing) = match sweep.state.role {
            Role::Deleted => return self.files().remove_all(place.clone()).await,
            Role::Voter => sweep.repair().await?,
            Role::Holder | Role::Replaced => (BTreeSet::new(), 0),
        };
        let others = self.files().uploads(place).into_iter().filter(|upload| !current.contains(upload));
        let others: Vec<Result<_, String>> = others.map(Ok).collect();
        stream::iter(others).try_for_each_concurrent(CHECKS_MAX, |upload| sweep.check(upload)).await?;
        if missing == 0 { Ok(()) } else { Err(format!("{missing} objects cannot be copied now")) }
    }
}

struct Sweep<'a> {
    driver: &'a Driver,
    place: &'a Place,
    state: State,
    index: Index,
    /// A time before `state` was read.
    begun: Instant,
}

impl Sweep<'_> {
    /// Copies the objects that this node lacks. Returns all current uploads, and the number of failures that a
    /// prompt retry may fix.
    async fn repair(&self) -> Result<(BTreeSet<UploadId>, usize), String> {
        let (mut current, mut missing, mut after) = (BTreeSet::new(), 0, None);
        let voters = &self.state.report.voters;
        loop {
            let (names, next) = self.index.names(after).await.map_err(|e| e.to_string())?;
            let entries = self.index.entries(names.clone()).await.map_err(|e| e.to_string())?;
            for (name, ObjectEntry { current: version, .. }) in names.into_iter().zip(entries) {
                let Some(version) = version else { continue };
                current.insert(version.upload);
                if !self.driver.files().has(self.place, version.upload)
                    && let FetchOutcome::Failed { absent_on } =
                        self.driver.copy(self.place, (name, version), voters).await
                {
                    let may_have = |node: &NodeId| *node != self.driver.id() && !absent_on.contains(node);
                    missing += usize::from(voters.iter().any(may_have));
                }
            }
            match next {
                Some(last) => after = Some(last),
                None => return Ok((current, missing)),
            }
        }
    }

    /// Deletes an upload unless it is needed here.
    async fn check(&self, upload: UploadId) -> Result<(), String> {
        let (files, place) = (self.driver.files(), self.place.clone());
        let Some(reading) = files.read(place.clone(), upload).await? else { return Ok(()) };
        let name = reading.name.clone();
        drop(reading);
        let entry = self.index.entry(name.clone()).await.map_err(|e| e.to_string())?;
        let is_needed = match entry.verdict(upload, self.state.wall) {
            Verdict::UnderWay => true,
            Verdict::Late => {
                let abandon = vec![(name, ObjectChange::Abandon(upload))];
                return self.index.change(abandon).await.map_err(|e| e.to_string());
            }
            Verdict::Current => self.state.role != Role::Replaced || !self.is_on_quorum(upload).await,
            Verdict::Unnamed => files.unnamed_for(&place, upload) < self.state.report.read_time,
        };
        if is_needed { Ok(()) } else { files.remove_unclaimed(place, upload, self.begun).await }
    }

    /// Whether a quorum of the current voters confirms having an upload.
    async fn is_on_quorum(&self, upload: UploadId) -> bool {
        let Some(quorum) = &self.state.quorum else { return false };
        let asked = quorum.voters.iter().map(|node| has(self.driver.net(), *node, self.place, upload));
        let answers = quorum.voters.iter().zip(future::join_all(asked).await);
        quorum.is_met_by(&answers.filter(|(_, has)| *has).map(|(node, _)| *node).collect::<Vec<_>>())
    }
}
