//! Which specification of a workload holds, among rival ones, and what follows from it.

use super::Catalogue;
use super::revoked::{StopMarker, orphaned, stop_reason};
use super::view::View;
use crate::context::Context;
use crate::event::{Event, EventKind};
use crate::io::Output;
use crate::messaging::Topics;
use crate::protocol::body::WorkloadBody;
use crate::protocol::register::StoreVoters;
use crate::workload::{PartOf, WorkloadSpec, per_replica};
use orbweave_model::uses::{SharedName, Uses};
use orbweave_model::{Hash, Hlc, Namespace, PublicKey, Resources, Wall, WorkloadName};
use orbweave_scheduler::candidate::Need;
use orbweave_scheduler::contract::Contract;
use orbweave_scheduler::lots;
use orbweave_scheduler::quota::Covered;
use orbweave_scheduler::rivals::Reconcile;
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::{Release, ReleaseError, Roles, RollbackGuard};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The specification of a workload that holds, and this node's verdict on its release.
#[derive(Debug, Clone)]
pub(crate) struct Desired {
    pub spec: Arc<WorkloadSpec>,
    pub hlc: Hlc,
    pub run_key: Hash,
    pub release: Result<Release, String>,
    /// What ran before, where a rollout can go back to it.
    pub previous: Option<Previous>,
    /// How far the quota of its namespace covers it; all of it where there is none.
    pub covered: Option<Covered>,
    /// What it may publish and subscribe to.
    pub topics: Arc<Topics>,
    /// What it may use of the world outside the mesh.
    pub uses: Arc<Uses>,
    /// Who keeps the stores that its replicas share.
    pub stores: Option<Arc<StoreVoters>>,
    /// Whether these are deleted with it.
    pub drops_stores: bool,
    /// Whether their voters are to be in different zones.
    pub across_zones: bool,
    /// The record of the specification.
    pub record: Record,
    /// When this node first accepted that record.
    pub received: Wall,
    /// The key whose revocation stopped the workload. `release` has the reason as text.
    pub revoked: Option<PublicKey>,
    /// The component of a stopped workload.
    retained: Option<Hash>,
}

/// The revision before, and this node's verdict on its release.
#[derive(Debug, Clone)]
pub(crate) struct Previous {
    pub run_key: Hash,
    pub release: Result<Release, String>,
}

impl Desired {
    /// Slots that shall have a holder.
    pub fn slots(&self) -> u32 {
        let wanted = if self.spec.deleted { 0 } else { self.spec.replicas };
        self.covered.map_or(wanted, |covered| covered.replicas.min(wanted))
    }

    /// How many of them are placed together. Where replicas look around, one by one.
    pub fn lot(&self) -> u32 {
        if self.spec.policy().looks_around() { 1 } else { lots::size(self.spec.replicas) }
    }

    /// The releases that instances of it may be of, as far as they are accepted: the one that is
    /// wanted, and the one before.
    pub fn releases(&self) -> impl Iterator<Item = &Release> {
        let previous = self.previous.as_ref().and_then(|previous| previous.release.as_ref().ok());
        self.release.as_ref().ok().into_iter().chain(previous)
    }

    /// Whether one of them is of this component.
    pub fn is_of(&self, component: Hash) -> bool {
        self.releases().any(|release| release.statement().blake3 == component)
    }

    /// The namespace that owns the name: that of a live workload, or of a deleted one whose data is kept. The
    /// deletions of released CLIs name no namespace, and leave the name free.
    pub fn owner(&self) -> Option<Namespace> {
        if !self.spec.deleted {
            return Some(self.spec.namespace());
        }
        self.spec.namespace.clone().filter(|_| self.has_data())
    }

    /// Whether the mesh keeps stores for it, or the data of exclusive work, which is never deleted.
    pub fn has_data(&self) -> bool {
        self.spec.exclusive.is_some() || (self.stores.is_some() && !self.drops_stores)
    }

    pub fn is_on_each_node(&self) -> bool {
        self.spec.is_on_each_node()
    }

    /// What a slot of it asks of its place.
    pub fn need<'a>(&'a self, name: &'a WorkloadName, slot: u32) -> Need<'a> {
        let imports = self.release.as_ref().map_or(&[][..], |release| &release.statement().imports);
        need(name, slot, &self.spec, imports)
    }

    pub fn rule(&self) -> Reconcile {
        self.spec.reconcile.unwrap_or_default()
    }
}

/// What a slot asks of its place under a specification that may not hold yet.
pub(crate) fn need<'a>(
    name: &'a WorkloadName,
    slot: u32,
    spec: &'a WorkloadSpec,
    imports: &'a [String],
) -> Need<'a> {
    Need {
        workload: name.as_str(),
        slot,
        requires: &spec.requires,
        resources: per_replica(&spec.need),
        policy: spec.policy(),
        imports,
    }
}

impl Catalogue {
    /// The workloads that may not share a node with this one, by the policy of either. Only those with rules
    /// are searched, however many there are.
    pub fn apart_from<'a>(
        &'a self,
        name: &'a WorkloadName,
        spec: &'a WorkloadSpec,
    ) -> impl Iterator<Item = &'a WorkloadName> {
        let theirs = self.ruled.iter().filter(|other| {
            self.desired.get(*other).is_some_and(|desired| desired.spec.policy().apart_from.contains(name))
        });
        spec.policy().apart_from.iter().chain(theirs).filter(move |other| *other != name)
    }

    /// The components of all workloads.
    pub fn components(&self) -> BTreeSet<Hash> {
        let releases = self.desired.values().flat_map(Desired::releases);
        let retained = self.desired.values().filter_map(|desired| desired.retained);
        releases.map(|release| release.statement().blake3).chain(retained).collect()
    }

    /// What one replica of a workload takes, as far as this node knows. That is by the newest revision, also
    /// where the slot runs the one before until its turn in a rollout.
    pub fn need_of(&self, name: &WorkloadName) -> Resources {
        let desired = self.desired.get(name);
        desired.map_or_else(Resources::default, |desired| per_replica(&desired.spec.need))
    }

    /// Chooses among rival specifications: the highest generation, then HLC, then author.
    pub fn review_workload(&mut self, ctx: &mut Context, view: &View<'_>, name: &WorkloadName) {
        let wall = ctx.wall();
        let valid = view
            .store
            .rivals(RecordKind::WORKLOAD, name.as_str())
            .filter(|r| view.authority.was_entrusted(&r.id().author, Roles::OPERATE))
            .filter_map(|r| Some((WorkloadBody::of(r).ok()?, r)))
            .max_by_key(|(body, r)| (body.spec.generation, r.hlc(), r.id().author));
        let newest = valid.as_ref().map(|(body, record)| (body.spec.generation, *record));
        let best = match self.current_orphan(ctx, view.authority, name, newest) {
            Some(orphan) => WorkloadBody::of(&orphan).ok().map(|body| (body, orphan)),
            None => valid.map(|(body, record)| (body, record.clone())),
        };
        self.changes.touched.insert(name.clone());
        // What it kept apart from need not keep away from it any more.
        let apart = self.desired.get(name).map(|before| before.spec.policy().apart_from.clone());
        self.changes.touched.extend(apart.into_iter().flatten());
        let namespace = self.desired.get(name).map(|before| before.spec.namespace());
        self.note_part(name, best.as_ref().and_then(|(body, ..)| body.spec.part_of.as_ref()));
        let Some((body, record)) = best else {
            self.desired.remove(name);
            self.changes.forgotten.insert(name.clone());
            namespace.into_iter().for_each(|namespace| self.cover_others(ctx, view, &namespace));
            self.refused.remove(name);
            self.note_rules(name, None);
            self.note_contract(name, None);
            self.note_topics(name);
            self.changes.components = true;
            return;
        };
        let (hlc, is_orphan) = (record.hlc(), self.is_orphan(name));
        let spec =
            if is_orphan { orphaned(&body.spec, record.id().author).into() } else { body.spec.clone() };
        let known = self.desired.get(name);
        let before = known.map(|d| (d.spec.generation, d.hlc, d.revoked));
        let received = known.filter(|d| d.record.digest() == record.digest()).map_or(wall, |d| d.received);
        // The node that took the submission checked the expiry. From then on only a revocation stops a release.
        let verify = |release: &[u8], guard: &RollbackGuard| {
            Release::verify_for_resume(release, view.authority, guard, wall, &*ctx.check)
        };
        let marker = StopMarker::of(&spec);
        let (release, revoked) = match &marker {
            _ if spec.deleted => (Err("the workload is deleted".to_owned()), None),
            Some(marker) => (Err(marker.reason()), Some(marker.revoked)),
            None => match verify(&spec.release, &self.guard) {
                Ok(release) => (Ok(body.share(release)), None),
                Err(ReleaseError::Revoked { publisher, .. }) => {
                    (Err(stop_reason(publisher)), Some(publisher))
                }
                Err(error) => (Err(error.to_string()), None),
            },
        };
        // A revocation stops a workload: it does not roll it back.
        let previous = spec.rollout.as_ref().and_then(|rollout| rollout.previous.as_ref());
        let previous = previous.filter(|_| revoked.is_none()).map(|previous| {
            // The operator states that it ran before, so its lower sequence is no rollback.
            let release = verify(&previous.release, &RollbackGuard::new());
            Previous { run_key: previous.run_key(), release: release.map_err(|e| e.to_string()) }
        });
        if let Some(noted) = release.as_ref().ok().and_then(|release| self.guard.note(release)) {
            ctx.write(noted.into());
        }
        let (deleted, generation, replicas) = (spec.deleted, spec.generation, spec.replicas);
        let refusal = release.as_ref().err().filter(|_| !deleted).cloned();
        // An orphan's author may get a new delegation, if a root was revoked.
        if is_orphan || (release.is_err() && !deleted && revoked.is_none()) {
            self.refused.insert(name.clone());
        } else {
            self.refused.remove(name);
        }
        self.note_rules(name, Some(&spec));
        self.note_contract(name, Some(&spec));
        self.touch_conflicts_of(name);
        let now_in = spec.namespace();
        let displaced = self.desired.get(name).and_then(Desired::owner).filter(|owner| *owner != now_in);
        // Of another namespace it has another turn, which is looked at below.
        let stays = namespace.as_ref() == Some(&now_in);
        let covered = self.desired.get(name).and_then(|before| before.covered).filter(|_| stays);
        let (topics, uses, stores) = (body.topics.clone(), body.uses.clone(), body.stores.clone());
        let (run_key, drops_stores) = (body.run_key, body.drops_stores && spec.deleted);
        let desired = Desired {
            run_key,
            spec,
            hlc,
            release,
            previous,
            covered,
            topics,
            uses,
            stores,
            drops_stores,
            across_zones: body.across_zones,
            record,
            received,
            revoked,
            retained: marker.and_then(|marker| marker.component),
        };
        self.changes.components |= self.desired.insert(name.clone(), desired).is_some();
        self.note_topics(name);
        self.changes.specified.insert(name.clone());
        self.cover_others(ctx, view, &now_in);
        namespace.filter(|_| !stays).into_iter().for_each(|before| self.cover_others(ctx, view, &before));
        self.reassign(ctx, view, name);
        if before != Some((generation, hlc, revoked)) {
            if !deleted {
                let text = format!("{name} generation {generation}: {replicas} replicas");
                let mut event = Event::new(EventKind::WorkloadAccepted, text).of(name);
                if let Some(other) = displaced {
                    event =
                        event.because(format!("it replaces the workload of this name in namespace {other}"));
                }
                ctx.notify(event);
            } else if SharedName::of_owner(name).is_none() {
                ctx.notify(Event::new(EventKind::WorkloadDeleted, format!("{name} is deleted")).of(name));
            }
            if let Some(why) = refusal {
                let event =
                    Event::new(EventKind::ReleaseRefused, format!("the release of {name} is refused"));
                ctx.notify(event.of(name).because(why));
            }
            ctx.emit(Output::RoutesChanged);
        }
    }

    /// Looks again at releases that were refused: one whose time has come, or whose
    /// publisher was entrusted meanwhile, is accepted.
    pub fn tick_releases(&mut self, ctx: &mut Context, view: &View<'_>) {
        for name in self.refused.clone() {
            self.review_workload(ctx, view, &name);
        }
    }

    /// Another zone may hold slots of a workload now.
    pub(super) fn reassign(&mut self, ctx: &mut Context, view: &View<'_>, name: &WorkloadName) {
        if view.is_many_zones {
            self.changes.touched.insert(name.clone());
            ctx.emit(Output::RoutesChanged);
            self.changes.unassigned.insert(name.clone());
        }
    }

    /// Keeps the list of workloads with rules, which a change of others may break.
    fn note_rules(&mut self, name: &WorkloadName, spec: Option<&WorkloadSpec>) {
        let has = |spec: &WorkloadSpec| {
            !spec.deleted && (spec.policy().looks_around() || !spec.policy().apart_from.is_empty())
        };
        if spec.is_some_and(has) {
            self.ruled.insert(name.clone());
        } else {
            self.ruled.remove(name);
        }
    }

    /// What keeps apart from a workload, or it from others, is looked at when it changes.
    pub(super) fn touch_conflicts_of(&mut self, name: &WorkloadName) {
        for ruled in &self.ruled {
            let Some(desired) = self.desired.get(ruled) else { continue };
            let apart = &desired.spec.policy().apart_from;
            if ruled == name {
                self.changes.touched.extend(apart.iter().cloned());
            } else if apart.contains(name) {
                self.changes.touched.insert(ruled.clone());
            }
        }
    }

    /// Keeps the list of workloads with a contract of their own.
    fn note_contract(&mut self, name: &WorkloadName, spec: Option<&WorkloadSpec>) {
        let contract = spec.filter(|spec| !spec.deleted).and_then(|spec| spec.partition);
        let contract = contract.filter(|contract| *contract != Contract::default());
        let before = match contract {
            Some(contract) => self.contracts.insert(name.clone(), contract),
            None => self.contracts.remove(name),
        };
        if before == contract {
            return;
        }
        // Which zones are lost, and what is in sight, is noted for contracts alone.
        self.changes.contracts = true;
        if before.and_then(|before| before.stop_after())
            != contract.and_then(|contract| contract.stop_after())
        {
            self.changes.stops = true;
        }
    }

    /// Keeps the list of an application's workloads; called before the new specification
    /// takes the place of the old.
    fn note_part(&mut self, name: &WorkloadName, part: Option<&PartOf>) {
        let before = self.desired.get(name).and_then(|desired| desired.spec.part_of.as_ref());
        if before == part {
            return;
        }
        if let Some(PartOf { application, .. }) = before
            && let Some(names) = self.applications.get_mut(application)
        {
            names.remove(name);
            if names.is_empty() {
                self.applications.remove(application);
            }
        }
        if let Some(PartOf { application, .. }) = part {
            self.applications.entry(application.clone()).or_default().insert(name.clone());
        }
    }
}
