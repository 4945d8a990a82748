//! Plans this node's share of the mesh's copies, and reports on all copies that it knows of.

use super::Node;
use crate::context::Context;
use crate::copies::plan::{COORDINATOR_RANK, SPARE_RANK, next_coordinators, wanted_holders};
use crate::copies::{CopyReport, DataKind, Duty, FinishedJob, HeldKey, Ledger, SpareFetch, SpareSources};
use crate::cordon::Service;
use crate::durability::{MAINTENANCE_REPLACEMENT_DELAY, TARGET_COPY_COUNT, VoterGroupKind};
use crate::job::ticket::JobSpec;
use crate::job_view::JOB_RETENTION;
use crate::jobs::Jobs;
use crate::protocol::body::NodeRecordBody;
use crate::protocol::spares::{Item, SpareMessage};
use crate::scope::is_author_trusted;
use crate::summary::{Office, Summary, SummaryFields};
use orbweave_model::uses::SharedStoreName;
use orbweave_model::{Hash, NodeId, Selector, WorkloadName};
use orbweave_scheduler::rank;
use orbweave_state::record::{Record, RecordId, RecordKind};
use orbweave_state::store::Store;
use orbweave_trust::{Authority, Release};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The pause between two plans grows by this much with each workload.
const PLAN_PAUSE_PER_WORKLOAD: Duration = Duration::from_millis(10);
/// The name under which the holders of ledgers are ranked.
const LEDGERS: &str = "ledgers";
/// Maximum number of a node's keys that are reported.
const HELD_KEYS_MAX: usize = 4;

fn node_record_body(store: &Store, node: NodeId) -> Option<Arc<NodeRecordBody>> {
    let id = RecordId { kind: RecordKind::NODE, key: node.to_string(), author: node.into() };
    NodeRecordBody::from_record(store.get(&id)?).ok()
}

/// Returns whether a member or another zone's gateway runs a release that keeps spares, and queues of messages.
pub(super) fn is_newer_than_0_3(store: &Store, node: NodeId) -> bool {
    let id = RecordId { kind: RecordKind::SUMMARY, key: node.to_string(), author: node.into() };
    let of_gateway = || SummaryFields::of_record_body(store.get(&id)?.body()).keeps_spares;
    node_record_body(store, node).map(|body| body.keeps_spares).or_else(of_gateway) == Some(true)
}

impl Node {
    pub(super) fn tick_spares(&mut self) {
        // Nothing is copied over radio links.
        if self.is_leaving || self.is_on_scheduled_links() || !self.supports_rosters() {
            return;
        }
        let pause = PLAN_PAUSE_PER_WORKLOAD.saturating_mul(self.catalogue.workloads().len() as u32);
        let has_jobs_or_schedules = self.finished_jobs().next().is_some()
            || self.schedules.coordinated_by(self.ctx.me).next().is_some();
        if self.spares.needs_plan(&self.ctx, self.is_retiring(self.ctx.me), pause, has_jobs_or_schedules) {
            self.plan_copies();
        }
        self.spares.tick(&mut self.ctx);
    }

    fn plan_copies(&mut self) {
        let now = self.ctx.now.mono;
        if self.ctx.may_expire_records() && now.since(self.ctx.started_at) >= self.jobs.expiry_grace_period()
        {
            let horizon = self.ctx.wall_time() - JOB_RETENTION;
            let retired = self.spares.expire_jobs(&mut self.ctx, horizon);
            self.stop_sharing_unreferenced(retired);
        }
        let of_jobs = self.finished_jobs().flat_map(|(_, spec)| &spec.stewards);
        let holders = of_jobs.chain(self.schedules.coordinated_by(self.ctx.me).flat_map(|(_, nodes)| nodes));
        let absent = holders.copied().filter(|node| !self.counts(*node)).collect();
        self.spares.set_absent_nodes(now, &absent);
        if self.spares.ledger_version(Ledger::Audit).is_none() && self.is_ranked_holder(LEDGERS) {
            self.spares.on_ledger_changed(Ledger::Audit);
        }
        let components = self.workload_components().flat_map(|(.., components)| components).collect();
        let duties = [self.component_duties(), self.job_duties(), self.ledger_duties()]
            .into_iter()
            .flatten()
            .collect();
        self.spares.set_plan(now, duties, components);
        let schedules = self.schedules.coordinated_by(self.ctx.me);
        let wanted = schedules
            .map(|(name, current)| (name.clone(), self.wanted_coordinators(name, current)))
            .collect();
        self.schedules.set_wanted_coordinators(wanted);
    }

    /// Returns whether a node is drained for good, rather than for maintenance.
    pub(super) fn is_retiring(&self, node: NodeId) -> bool {
        self.service(node) == Service::Drained && !self.catalogue.is_drained_keeping_data(node)
    }

    fn keeps_spares(&self, node: NodeId) -> bool {
        is_newer_than_0_3(self.records.store(), node)
    }

    pub(super) fn can_take_copies(&self, node: NodeId) -> bool {
        let can_write = match node == self.ctx.me {
            true => self.ctx.disk.is_writable(),
            false => self.remote_voters.can_write(self.ctx.now.mono, node),
        };
        can_write && self.service(node) != Service::Drained && !self.is_scheduled(node)
    }

    fn candidate_holders(&self) -> impl Iterator<Item = NodeId> {
        self.membership.alive().filter(|node| self.nodes.contains_key(node) && self.can_take_copies(*node))
    }

    /// Returns whether this node is among the ranked holders of `name`. It is cheaper than listing them.
    fn is_ranked_holder(&self, name: &str) -> bool {
        let is_candidate = |node| self.can_take_copies(node) && (name != LEDGERS || self.keeps_spares(node));
        is_candidate(self.ctx.me)
            && rank::is_placer(
                self.ctx.me,
                name,
                SPARE_RANK,
                self.membership.alive(),
                TARGET_COPY_COUNT,
                is_candidate,
            )
    }

    /// Returns whether the copy on a node is given up, because the node is retired or has been absent for too long.
    pub(super) fn is_lost_as_holder(&self, node: NodeId) -> bool {
        let mut delay = self.voter_manager.replacement_delay();
        if self.catalogue.is_drained_keeping_data(node) {
            delay = delay.max(MAINTENANCE_REPLACEMENT_DELAY);
        }
        self.is_retiring(node)
            || self.authority.is_revoked(&node.into())
            || self.spares.absence_of(self.ctx.now.mono, node).is_some_and(|absence| absence >= delay)
    }

    /// Returns those of the wanted holders that can confirm a copy to this node. The last node of a zone hands its
    /// copies to another zone.
    fn confirming_holders(&self, mut wanted: Vec<NodeId>, may_leave_zone: bool) -> Vec<NodeId> {
        wanted.retain(|node| *node != self.ctx.me);
        if wanted.is_empty() && may_leave_zone && self.is_retiring(self.ctx.me) {
            wanted.extend(self.spare_zone_leader(|_| true));
        }
        let is_alive = |node: NodeId| self.counts(node) || self.links.is_in_other_zone(node);
        wanted.retain(|node| is_alive(*node) && self.keeps_spares(*node) && self.can_take_copies(*node));
        wanted
    }

    /// Returns the leader of the largest other zone that is linked and `is_suitable`. All zones prefer the same ones,
    /// so a component does not spread to every site.
    fn spare_zone_leader(&self, is_suitable: impl Fn(&Summary) -> bool) -> Option<NodeId> {
        let leaders = self.zones.summaries().filter(|(node, summary)| {
            summary.office == Office::Leader
                && summary.zone != self.own_node_info.zone
                && self.zones.is_recognized_leader(*node)
                && !self.zones.is_leaf_gateway(*node)
                && self.links.is_linked(*node)
                && self.can_take_copies(*node)
                && is_suitable(summary)
        });
        leaders
            .max_by_key(|(_, summary)| (summary.members, std::cmp::Reverse(&summary.zone)))
            .map(|(node, _)| node)
    }

    /// Returns each workload that is not deleted, with its node selector and the components of its revisions.
    pub(super) fn workload_components(
        &self,
    ) -> impl Iterator<Item = (&WorkloadName, &Selector, Vec<(Hash, u64)>)> {
        self.catalogue.workloads().iter().filter(|(_, desired)| !desired.spec.deleted).map(
            |(name, desired)| {
                let accepted = desired.releases().map(Release::statement).map(|of| (of.blake3, of.size));
                (
                    name,
                    &desired.spec.requires,
                    accepted.chain(self.components_of_invalid_releases(desired)).collect(),
                )
            },
        )
    }

    fn component_duties(&self) -> Vec<(Item, Duty)> {
        let (me, mut duties) = (self.ctx.me, BTreeMap::<Item, Duty>::new());
        let is_retiring = self.is_retiring(me);
        let leads = self.zones.is_multi_zone() && self.zones.own_zone_leader() == Some(me);
        let mut providers = None;
        for (name, requires, components) in self.workload_components() {
            if !is_retiring && !leads && !self.is_ranked_holder(name.as_str()) {
                continue;
            }
            let mut wanted =
                wanted_holders((name.as_str(), SPARE_RANK), Vec::new(), self.candidate_holders());
            if leads {
                wanted.extend(
                    self.spare_zone_leader(|zone| {
                        zone.rooms.iter().any(|room| requires.matches(&room.labels))
                    }),
                );
            }
            let holders = self.confirming_holders(wanted, true);
            let providers: &Arc<[NodeId]> = providers.get_or_insert_with(|| {
                self.links.linked_local_peers().filter(|node| !is_retiring && self.counts(*node)).collect()
            });
            // Workloads can share a component, and each has its own holders.
            for (hash, size) in components {
                let search = Some((size, Arc::clone(providers)));
                let duty = duties.entry(Item::Component(hash)).or_insert(Duty {
                    name: name.to_string(),
                    other_holders: Vec::new(),
                    search,
                });
                let added: Vec<NodeId> =
                    holders.iter().copied().filter(|node| !duty.other_holders.contains(node)).collect();
                duty.other_holders.extend(added);
            }
        }
        duties.into_iter().collect()
    }

    /// Returns the finished jobs that this node holds, as a coordinator or as a spare.
    fn finished_jobs(&self) -> impl Iterator<Item = ((&WorkloadName, Hash), &JobSpec)> {
        let own = self.jobs.coordinated().filter(|(_, job)| job.has_final_results());
        let own = own.map(|(name, job)| ((name, job.identity_hash), &job.ticket, &*job.spec));
        let spares =
            self.spares.jobs().map(|((name, identity), job)| ((name, *identity), &job.ticket, &*job.spec));
        own.chain(spares)
            .filter(|(_, ticket, _)| is_author_trusted(&self.authority, ticket))
            .map(|(id, _, spec)| (id, spec))
    }

    fn job_duties(&self) -> Vec<(Item, Duty)> {
        let mut candidates = None;
        let duty = |((name, identity), spec): ((&WorkloadName, Hash), &JobSpec)| {
            let kept: Vec<NodeId> =
                spec.stewards.iter().copied().filter(|node| !self.is_lost_as_holder(*node)).collect();
            if kept.len() == TARGET_COPY_COUNT && !self.is_retiring(self.ctx.me) {
                return None;
            }
            let candidates: &Vec<NodeId> = candidates.get_or_insert_with(|| {
                self.candidate_holders().filter(|node| self.keeps_spares(*node)).collect()
            });
            let wanted = wanted_holders((name.as_str(), COORDINATOR_RANK), kept, candidates.iter().copied());
            // Only the nodes of its zone can find a job.
            let duty = Duty {
                name: name.to_string(),
                other_holders: self.confirming_holders(wanted, false),
                search: None,
            };
            Some((Item::Job(name.clone(), identity), duty))
        };
        self.finished_jobs().filter_map(duty).collect()
    }

    fn ledger_duties(&self) -> Vec<(Item, Duty)> {
        let duty = |ledger: Ledger| {
            let item = Item::Ledger(ledger, self.spares.ledger_version(ledger)?);
            let mut wanted = self.ledger_holders();
            if ledger == Ledger::Tickets {
                let admitters =
                    self.candidate_holders().filter(|node| self.has_admission_key(*node) == Some(true));
                let added: Vec<NodeId> = admitters.filter(|node| !wanted.contains(node)).collect();
                wanted.extend(added);
            }
            Some((
                item,
                Duty {
                    name: String::new(),
                    other_holders: self.confirming_holders(wanted, true),
                    search: None,
                },
            ))
        };
        [Ledger::Audit, Ledger::Tickets].into_iter().filter_map(duty).collect()
    }

    /// Returns the coordinators that a schedule should have. Every node of the zone must be able to verify a handover.
    fn wanted_coordinators(&self, name: &WorkloadName, current: &[NodeId]) -> Vec<NodeId> {
        let kept: Vec<NodeId> =
            current.iter().copied().filter(|node| !self.is_lost_as_holder(*node)).collect();
        let is_gone = |node: NodeId| {
            self.authority.is_revoked(&node.into()) || (self.is_retiring(node) && !self.counts(node))
        };
        if kept.len() == TARGET_COPY_COUNT
            || !self.nodes.keys().all(|node| is_gone(*node) || self.keeps_spares(*node))
        {
            return current.to_vec();
        }
        let refs = self.state_for_jobs();
        let candidates =
            self.candidate_holders().filter(|node| crate::schedules::can_coordinate(&refs.view(), *node));
        next_coordinators(current, wanted_holders((name.as_str(), COORDINATOR_RANK), kept, candidates))
    }

    pub(crate) fn on_spare_message(&mut self, from: NodeId, message: SpareMessage) {
        if self.supports_rosters() && !self.is_on_scheduled_links() {
            let sources = NodeStateForSpares {
                is_retiring: self.is_leaving || self.is_retiring(self.ctx.me),
                jobs: &self.jobs,
                authority: &self.authority,
            };
            self.spares.handle_message(&mut self.ctx, &sources, from, message);
        }
    }

    pub(super) fn on_spare_fetched(&mut self, fetch: SpareFetch, is_stored: bool) {
        let is_retiring = self.is_retiring(self.ctx.me);
        self.spares.on_fetched(&mut self.ctx, fetch, is_stored, is_retiring);
    }

    pub(super) fn set_held_keys(&mut self, keys: Vec<HeldKey>) {
        if keys != self.held_keys {
            self.held_keys = keys;
            self.publish_node_record();
        }
    }
}

#[doc(hidden)]
impl Node {
    /// Returns the nodes of this zone that keep the whole audit log, and the tickets.
    pub fn ledger_holders(&self) -> Vec<NodeId> {
        wanted_holders(
            (LEDGERS, SPARE_RANK),
            Vec::new(),
            self.candidate_holders().filter(|node| self.keeps_spares(*node)),
        )
    }

    /// Describes the copies of all stores and exclusive data, of this zone's schedules, and of the other data that
    /// this node is responsible for. The driver adds the secrets, from its census.
    pub fn copy_reports(&self) -> Vec<CopyReport> {
        let groups = self.voter_group_reports().into_iter().map(|group| CopyReport {
            kind: if group.kind == VoterGroupKind::Stores {
                DataKind::Store
            } else {
                DataKind::ExclusiveData
            },
            name: SharedStoreName::format_workload_or_store_name(&group.workload),
            held: group.available_copies,
            wanted: group.voters.len(),
            next_holders: group
                .voter_change
                .iter()
                .flat_map(|change| &change.new_voters)
                .map(|voter| voter.node)
                .collect(),
            is_overdue: false,
        });
        let schedules =
            self.schedules.coordinators_in(&self.own_node_info.zone).map(|(name, current, wanted)| {
                CopyReport {
                    kind: DataKind::Schedule,
                    name: name.to_string(),
                    held: current
                        .iter()
                        .filter(|node| self.counts(**node) && !self.is_retiring(**node))
                        .count(),
                    wanted: wanted.len(),
                    next_holders: wanted.iter().copied().filter(|node| !current.contains(node)).collect(),
                    is_overdue: false,
                }
            });
        groups.chain(schedules).chain(self.spares.reports(self.ctx.now.mono)).collect()
    }

    /// Returns the spare copies of finished jobs, and this node's own copy of those whose coordinators have no
    /// majority. Without a name, returns the newest ones.
    pub fn finished_job_copies(&self, name: Option<&WorkloadName>) -> Vec<FinishedJob> {
        let is_selected = |job: &WorkloadName| name.is_none_or(|name| name == job);
        let lacks_majority = |spec: &JobSpec| {
            spec.stewards.iter().filter(|node| self.counts(**node)).count() < spec.majority()
        };
        let own =
            self.jobs.coordinated().filter(|(name, job)| is_selected(name) && lacks_majority(&job.spec));
        let own = own.map(|(name, job)| (job.ticket.hlc(), name, job.identity_hash, None));
        let spares = self.spares.jobs().filter(|((name, _), _)| is_selected(name));
        let mut all: Vec<_> = own
            .chain(
                spares
                    .map(|((name, identity), spare)| (spare.ticket.hlc(), name, *identity, Some(&spare.job))),
            )
            .collect();
        all.sort_by_key(|(created, ..)| std::cmp::Reverse(*created));
        let copies = all.into_iter().filter_map(|(_, name, identity, spare)| {
            spare.cloned().or_else(|| self.jobs.finished_job(&self.ctx, name, identity))
        });
        copies.take(crate::job::LISTED_MAX).collect()
    }

    /// Returns the key files of each node of this zone that no other node in service has, and no backup either.
    pub fn lone_keys(&self) -> BTreeMap<NodeId, Vec<String>> {
        let bodies = self.records.store().of_kind(RecordKind::NODE).filter_map(|record| {
            let body = NodeRecordBody::from_record(record).ok().filter(|body| !body.held_keys.is_empty())?;
            Some((NodeId::from(record.id().author), body))
        });
        let bodies: Vec<_> = bodies.collect();
        let keys = || {
            bodies.iter().flat_map(|(node, body)| {
                body.held_keys.iter().take(HELD_KEYS_MAX).map(move |key| (*node, key))
            })
        };
        let mut lone = BTreeMap::<NodeId, Vec<String>>::new();
        for (holder, key) in keys() {
            let is_safe = |(node, other): (NodeId, &HeldKey)| {
                other.fingerprint == key.fingerprint
                    && (other.is_backed_up || (node != holder && !self.is_retiring(node)))
            };
            if !keys().any(is_safe) {
                lone.entry(holder)
                    .or_default()
                    .push(key.file.chars().filter(char::is_ascii_graphic).take(32).collect());
            }
        }
        lone
    }

    /// Returns the nodes of this zone that have been silent for so long that their records have expired, with their
    /// names. Nodes that were stopped or drained are left out.
    pub fn forgotten_nodes(&self) -> BTreeSet<(NodeId, String)> {
        let describe = |record: &Record| {
            let (node, info) =
                (NodeId::from(record.id().author), &NodeRecordBody::from_record(record).ok()?.info);
            let is_expected = !info.is_scheduled() && info.left != Some(true) && !self.is_retiring(node);
            (is_expected && !self.authority.is_revoked(&node.into())).then(|| (node, self.name(node)))
        };
        self.records.retained_expired().filter_map(describe).collect()
    }
}

struct NodeStateForSpares<'a> {
    is_retiring: bool,
    jobs: &'a Jobs,
    authority: &'a Authority,
}

impl SpareSources for NodeStateForSpares<'_> {
    fn is_retiring(&self) -> bool {
        self.is_retiring
    }

    fn has_finished_job(&self, name: &WorkloadName, identity: Hash) -> bool {
        self.jobs.with_final_results(name, identity).is_some()
    }

    fn finished_job(&self, ctx: &Context, name: &WorkloadName, identity: Hash) -> Option<FinishedJob> {
        self.jobs.finished_job(ctx, name, identity)
    }

    fn is_authorised(&self, ticket: &Record) -> bool {
        is_author_trusted(self.authority, ticket)
    }
}
