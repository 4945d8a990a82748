//! Compares the objects on this node's disk with the container indexes. Copies missing objects if this node
//! is a voter, and deletes unneeded ones. [`ObjectEntry::verdict`] makes the decisions.

use super::index::Index;
use super::wire::node_has_upload;
use crate::StoreDriver;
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

/// Interval between checks for containers that are due for a sweep, which copies missing objects and deletes
/// unneeded ones.
const SWEEP_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Minimum delay between two cleanup sweeps of a container. The delay is also at least
/// `SWEEP_DELAY_TO_DURATION_RATIO` times the duration of the previous sweep.
const SWEEP_INTERVAL_MIN: Duration = Duration::from_secs(60);
const SWEEP_DELAY_TO_DURATION_RATIO: u32 = 100;
/// Delay before retrying an incomplete sweep.
const SWEEP_RETRY_DELAY: Duration = Duration::from_secs(10);
/// Factor for the delay between cleanup sweeps on a former voter that still has objects of the container. The
/// delay is this factor times the duration of the previous sweep.
const REPLACED_VOTER_SWEEP_DELAY_FACTOR: u32 = 10;
/// Maximum number of containers swept concurrently.
const CONCURRENT_SWEEPS_MAX: usize = 4;
/// Maximum number of objects checked concurrently per container.
const CONCURRENT_OBJECT_CHECKS_MAX: usize = 16;

/// This node's role for a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ContainerRole {
    /// The node is a voter, and needs every object.
    Voter,
    /// The node is a future or previous voter, and retains its copies.
    FutureOrPreviousVoter,
    /// The node was a voter of the container, but other voters have replaced it.
    ReplacedVoter,
    /// The node has a mirror of the container, and is no voter.
    Mirror,
    /// The container was deleted with its data.
    ContainerDeleted,
}

/// A snapshot of a container's state, read from the node's core at the start of a sweep.
struct ContainerState {
    role: ContainerRole,
    report: ContainerReport,
    quorum: Option<UploadQuorum>,
    wall_time: Wall,
}

/// Reads a container's state from the core. Returns `None` if the workload's specification has not arrived
/// yet, or if the container was set aside.
fn container_state(node: &Node, place: &Place, wall: Wall) -> Option<ContainerState> {
    let report = node.container(&place.workload, &place.container)?;
    let is_held = report.since == Some(place.since) && node.holds_objects(&place.workload);
    let role = if !is_held && node.has_mirror(&place.workload, place.since) {
        ContainerRole::Mirror
    } else if report.since != Some(place.since) {
        let is_reported =
            || node.set_aside_data_of(&place.workload).iter().any(|data| data.created_at == place.since);
        if node.has_set_aside(&place.workload, place.since) || is_reported() {
            return None;
        }
        ContainerRole::ContainerDeleted
    } else if report.is_kept_here {
        ContainerRole::Voter
    } else if node.holds_objects(&place.workload) {
        ContainerRole::FutureOrPreviousVoter
    } else {
        ContainerRole::ReplacedVoter
    };
    Some(ContainerState {
        role,
        report,
        quorum: node.upload_quorum(&place.workload),
        wall_time: node.corrected(wall),
    })
}

/// Returns the containers whose objects this node stores as a voter. Containers that were removed from their
/// manifest but still have data are included.
fn containers_stored_as_voter(node: &Node) -> Vec<(WorkloadName, String)> {
    let groups = node.voter_group_reports().into_iter().filter(|group| node.holds_objects(&group.workload));
    let containers = groups.flat_map(|group| {
        let containers = group.stores.into_iter().filter(|store| store.is_container);
        containers.map(move |store| (group.workload.clone(), store.name))
    });
    containers.collect()
}

/// The result of a container's most recent sweep.
struct LastSweep {
    finished_at: Instant,
    /// Delay until the next sweep.
    next_sweep_delay: Duration,
    role: ContainerRole,
}

impl StoreDriver {
    /// Sweeps containers periodically until the node stops. A long repair of one container does not delay the
    /// others.
    pub async fn run_sweeper(self) {
        let mut last_sweeps: BTreeMap<Place, LastSweep> = BTreeMap::new();
        let mut running: BTreeMap<Place, JoinHandle<LastSweep>> = BTreeMap::new();
        let permits = Arc::new(Semaphore::new(CONCURRENT_SWEEPS_MAX));
        let (mut stored, mut refresh) = (Vec::new(), Instant::now());
        loop {
            tokio::time::sleep(SWEEP_POLL_INTERVAL).await;
            if Instant::now() >= refresh {
                stored = self.query_node(containers_stored_as_voter).await.unwrap_or_default();
                refresh = Instant::now() + SWEEP_INTERVAL_MIN;
            }
            let Some(roles) = self.container_roles(stored.clone()).await else { break };
            for (place, task) in running.extract_if(.., |_, task| task.is_finished()).collect::<Vec<_>>() {
                last_sweeps.extend(task.await.ok().map(|ended| (place, ended)));
            }
            last_sweeps.retain(|place, _| roles.contains_key(place));
            // A running sweep may already have passed the damaged file.
            let is_early = self.files().needs_early_sweep.fetch_and(!running.is_empty(), Relaxed);
            for last in last_sweeps.values_mut().filter(|_| is_early) {
                last.next_sweep_delay = SWEEP_RETRY_DELAY.min(last.next_sweep_delay);
            }
            let is_due = |place: &Place, role: ContainerRole| {
                last_sweeps.get(place).is_none_or(|last| {
                    last.finished_at.elapsed() >= last.next_sweep_delay || last.role != role
                })
            };
            let due = roles.into_iter().filter(|(place, role)| is_due(place, *role));
            let due: Vec<_> = due.filter(|(place, _)| !running.contains_key(place)).collect();
            for (place, role) in due {
                let (driver, permits, key) = (self.clone(), Arc::clone(&permits), place.clone());
                let sweep = async move {
                    let _permit = if role == ContainerRole::ContainerDeleted {
                        None
                    } else {
                        permits.acquire().await.ok()
                    };
                    driver.sweep_container_and_schedule_next(&place, role).await
                };
                running.insert(key, tokio::spawn(sweep));
            }
        }
        running.values().for_each(JoinHandle::abort);
    }

    async fn sweep_container_and_schedule_next(&self, place: &Place, role: ContainerRole) -> LastSweep {
        let started = Instant::now();
        let delay = match self.sweep_container(place).await {
            Ok(()) if role == ContainerRole::ReplacedVoter => {
                started.elapsed() * REPLACED_VOTER_SWEEP_DELAY_FACTOR
            }
            Ok(()) => SWEEP_INTERVAL_MIN.max(started.elapsed() * SWEEP_DELAY_TO_DURATION_RATIO),
            Err(reason) => {
                tracing::debug!("cannot check the objects of {}: {reason}", place.workload);
                SWEEP_RETRY_DELAY
            }
        };
        LastSweep { finished_at: Instant::now(), next_sweep_delay: delay, role }
    }

    /// Returns this node's role for each container for which it is a voter or has files on disk. Returns
    /// `None` if the node is stopping.
    async fn container_roles(
        &self,
        stored: Vec<(WorkloadName, String)>,
    ) -> Option<BTreeMap<Place, ContainerRole>> {
        let (on_disk, wall) = (self.files().places(), self.host().wall_time());
        let roles = move |node: &Node| {
            let voted_on =
                node.kept_containers().into_iter().chain(stored).filter_map(|(workload, container)| {
                    let report =
                        node.container(&workload, &container).filter(|report| report.is_kept_here)?;
                    Some(Place { workload, container, since: report.since? })
                });
            let role = |place: Place| container_state(node, &place, wall).map(|state| (place, state.role));
            voted_on.chain(on_disk).filter_map(role).collect()
        };
        self.query_node(roles).await
    }

    /// Sweeps one container: copies the objects that this node lacks and deletes those it does not need. An
    /// error means that the sweep is incomplete.
    pub async fn sweep_container(&self, place: &Place) -> Result<(), String> {
        let (started, wall, queried_place) = (Instant::now(), self.host().wall_time(), place.clone());
        let Some(state) =
            self.query_node(move |node| container_state(node, &queried_place, wall)).await.flatten()
        else {
            return Ok(());
        };
        let index = Index::new(self, place.workload.clone(), &place.container);
        let sweep = ContainerSweep { driver: self, container_id: place, state, index, started_at: started };
        let (current, missing) = match sweep.state.role {
            ContainerRole::ContainerDeleted => return self.files().remove_all(place.clone()).await,
            ContainerRole::Mirror => return sweep.align_with_mirror().await,
            ContainerRole::Voter => sweep.copy_missing_objects().await?,
            ContainerRole::FutureOrPreviousVoter | ContainerRole::ReplacedVoter => (BTreeSet::new(), 0),
        };
        let others = self.files().uploads(place).into_iter().filter(|upload| !current.contains(upload));
        let others: Vec<Result<_, String>> = others.map(Ok).collect();
        stream::iter(others)
            .try_for_each_concurrent(CONCURRENT_OBJECT_CHECKS_MAX, |upload| sweep.remove_if_unneeded(upload))
            .await?;
        if missing == 0 {
            Ok(())
        } else {
            Err(format!(
                "{missing} objects are missing on this node, and cannot currently be copied from other nodes"
            ))
        }
    }
}

struct ContainerSweep<'a> {
    driver: &'a StoreDriver,
    container_id: &'a Place,
    state: ContainerState,
    index: Index,
    /// The time at which the sweep started, just before the container's state was read.
    started_at: Instant,
}

impl ContainerSweep<'_> {
    /// Copies the objects that this node lacks. Returns the upload IDs of all current objects, and the number
    /// of failed copies that may succeed if retried soon.
    async fn copy_missing_objects(&self) -> Result<(BTreeSet<UploadId>, usize), String> {
        let (mut current, mut missing, mut after) = (BTreeSet::new(), 0, None);
        let voters = &self.state.report.voters;
        loop {
            let (names, next) = self.index.list_names(after).await.map_err(|e| e.to_string())?;
            let entries = self.index.get_entries(names.clone()).await.map_err(|e| e.to_string())?;
            for (name, ObjectEntry { current: version, .. }) in names.into_iter().zip(entries) {
                let Some(version) = version else { continue };
                current.insert(version.upload);
                if !self.driver.files().has(self.container_id, version.upload)
                    && let FetchOutcome::Failed { nodes_without_object: absent_on } =
                        self.driver.download_to_disk(self.container_id, (name, version), voters).await
                {
                    let may_have =
                        |node: &NodeId| *node != self.driver.node_id() && !absent_on.contains(node);
                    missing += usize::from(voters.iter().any(may_have));
                }
            }
            match next {
                Some(last) => after = Some(last),
                None => return Ok((current, missing)),
            }
        }
    }

    /// Copies the mirror's objects that were damaged, and deletes those that it no longer has.
    async fn align_with_mirror(&self) -> Result<(), String> {
        let (files, place, queried) = (self.driver.files(), self.container_id, self.container_id.clone());
        let query = move |node: &Node| {
            let sources = node.mirror_location(&queried.workload).unwrap_or_default().1;
            Some((node.mirrored_objects(&queried.workload, queried.since, &queried.container)?, sources))
        };
        let Some(((objects, is_adding), sources)) = self.driver.query_node(query).await.flatten() else {
            return Ok(());
        };
        let current: BTreeSet<UploadId> = objects.iter().map(|(_, version)| version.upload).collect();
        for upload in
            files.uploads(place).into_iter().filter(|upload| !is_adding && !current.contains(upload))
        {
            if files.unnamed_for(place, upload) >= self.state.report.read_time {
                files.remove_upload_unless_protected(place.clone(), upload, self.started_at).await?;
            }
        }
        for object in objects.into_iter().filter(|(_, version)| !files.has(place, version.upload)) {
            if let FetchOutcome::Failed { .. } = self.driver.download_to_disk(place, object, &sources).await {
                return Err("an object of the mirror is missing, and no node in reach has it".to_owned());
            }
        }
        Ok(())
    }

    /// Deletes an upload from this node unless it is still needed.
    async fn remove_if_unneeded(&self, upload: UploadId) -> Result<(), String> {
        let (files, place) = (self.driver.files(), self.container_id.clone());
        let Some(reader) = files.read(place.clone(), upload).await? else { return Ok(()) };
        let name = reader.name.clone();
        drop(reader);
        let entry = self.index.get_entry(name.clone()).await.map_err(|e| e.to_string())?;
        let is_needed = match entry.verdict(upload, self.state.wall_time) {
            Verdict::UnderWay => true,
            Verdict::Late => {
                let abandon = vec![(name, ObjectChange::Abandon(upload))];
                return self.index.apply_changes(abandon).await.map_err(|e| e.to_string());
            }
            Verdict::Current => {
                self.state.role != ContainerRole::ReplacedVoter || !self.quorum_has_upload(upload).await
            }
            Verdict::Unnamed => files.unnamed_for(&place, upload) < self.state.report.read_time,
        };
        if is_needed {
            Ok(())
        } else {
            files.remove_upload_unless_protected(place, upload, self.started_at).await
        }
    }

    /// Returns whether a quorum of the current voters confirms having an upload.
    async fn quorum_has_upload(&self, upload: UploadId) -> bool {
        let Some(quorum) = &self.state.quorum else { return false };
        let checks = quorum
            .voters
            .iter()
            .map(|node| node_has_upload(self.driver.net(), *node, self.container_id, upload));
        let responses = quorum.voters.iter().zip(future::join_all(checks).await);
        quorum.is_met_by(&responses.filter(|(_, has)| *has).map(|(node, _)| *node).collect::<Vec<_>>())
    }
}
