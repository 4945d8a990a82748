//! Records that people hand in: verified wholly before anything is promised.

use crate::context::AfterCommit;
use crate::io::CommandId;
use crate::node::Node;
use crate::protocol::body::WorkloadBody;
use crate::records::View;
use crate::workload::WorkloadSpec;
use orbweave_model::{WorkloadName, limit};
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::{Release, RollbackGuard};

impl Node {
    /// A person hands in a record: it is verified wholly before anything is promised.
    pub(crate) fn on_submit(&mut self, id: CommandId, bytes: &[u8]) {
        if let Err(why) = self.ctx.disk.refusal() {
            return self.ctx.reply(id, Err(format!("{why}: make room there, or hand it in at another node")));
        }
        if Record::peek_kind(bytes) == Some(RecordKind::JOB) {
            return self.with_jobs(|jobs, ctx, view| jobs.submit(ctx, view, id, bytes));
        }
        match self.examine(bytes) {
            Ok(record) => self.stage(record, vec![AfterCommit::Reply(id)]),
            Err(why) => self.ctx.reply(id, Err(why)),
        }
    }

    /// Whether a specification may follow the one that is known. It must be newer: whoever read an
    /// older one would undo what others said since.
    fn may_follow(&self, record: &Record, spec: &WorkloadSpec) -> Result<(), String> {
        let name = record.id().key.parse::<WorkloadName>().map_err(|e| e.to_string())?;
        let Some(known) = self.catalogue.workloads().get(&name).map(|desired| &desired.spec) else {
            return Ok(());
        };
        let same = self.records.store().get(record.id()).is_some_and(|held| held.digest() == record.digest());
        if !same && spec.generation <= known.generation {
            return Err(
                "a newer specification of this workload is here already: read it and try again".into()
            );
        }
        self.may_be_as_exclusive(&name, spec)
    }

    /// Refuses a specification that would take over a name, and its data, from another namespace.
    fn may_take_name(&self, name: &WorkloadName, spec: &WorkloadSpec) -> Result<(), String> {
        let Some(known) = self.catalogue.workloads().get(name) else { return Ok(()) };
        let Some(owner) = known.owner().filter(|owner| *owner != spec.namespace()) else { return Ok(()) };
        let what = if known.spec.deleted { "the kept data of a deleted workload" } else { "a workload" };
        let or_free = match known.spec.exclusive {
            Some(_) => String::new(),
            None => format!(", or free this one with `orbweave delete {name} --data`"),
        };
        Err(format!(
            "the name {name} belongs to {what} in namespace {owner}, and names are unique in a mesh: choose another \
             name{or_free}"
        ))
    }

    /// Validates a submitted specification's name and release. None if it is deleted or stopped.
    ///
    /// A release that is deployed already stays acceptable after it or its publisher's delegation expires.
    pub(crate) fn release_to_run(
        &self,
        name: &WorkloadName,
        spec: &WorkloadSpec,
    ) -> Result<Option<Release>, String> {
        if spec.deleted {
            return Ok(None);
        }
        self.may_take_name(name, spec)?;
        let known = self.catalogue.workloads().get(name);
        let stopped = known.and_then(|known| known.spec.before_stop());
        let is_deployed = |release: &[u8]| {
            known.is_some_and(|known| known.spec.release == release)
                || stopped.as_ref().is_some_and(|stopped| stopped.release == release)
        };
        let previous_of =
            |spec: &WorkloadSpec| Some(spec.rollout.as_ref()?.previous.as_ref()?.release.clone());
        let (authority, now, check) = (&self.authority, self.ctx.wall(), &*self.ctx.check);
        // Otherwise an expired release could be deployed as the target of a rollback.
        if let Some(previous) = previous_of(spec)
            && !is_deployed(&previous)
            && known.and_then(|known| previous_of(&known.spec)).as_ref() != Some(&previous)
            && Release::verify_for_resume(&previous, authority, &RollbackGuard::new(), now, check).is_ok()
        {
            Release::verify(&previous, authority, &RollbackGuard::new(), now, check)
                .map_err(|e| format!("the previous revision: {e}"))?;
        }
        if spec.stopping_key().is_some() {
            // The release in a stop marker counts as deployed from then on.
            return match spec.before_stop() {
                Some(before) if !is_deployed(&before.release) => {
                    Err(format!("{name} cannot be stopped with a release that is not deployed: try again"))
                }
                _ => Ok(None),
            };
        }
        if let Some(known) =
            known.filter(|known| known.revoked.is_some() && known.spec.release == spec.release)
        {
            return known.release.clone().map(Some).map_err(|why| format!("{name} is {why}"));
        }
        let verify = if is_deployed(&spec.release) { Release::verify_for_resume } else { Release::verify };
        verify(&spec.release, authority, self.catalogue.guard(), now, check)
            .map(Some)
            .map_err(|e| e.to_string())
    }

    /// Exclusive work keeps its lease, and its voters but for those that follow them, also over a
    /// deletion: two sets of voters could lend one slot to two nodes, and what ran on several nodes
    /// before may still run.
    pub(crate) fn may_be_as_exclusive(&self, name: &WorkloadName, spec: &WorkloadSpec) -> Result<(), String> {
        let Some(known) = self.catalogue.workloads().get(name).map(|desired| &desired.spec) else {
            return Ok(());
        };
        match (&known.exclusive, &spec.exclusive) {
            // The voters may have replaced themselves since the known specification.
            (Some(before), Some(after)) if before == after => Ok(()),
            (Some(_), Some(after)) => self.may_be_lent_by(name, after),
            (Some(_), None) => Err(format!(
                "{name} is exclusive, and stays so, also when it was deleted: choose another name"
            )),
            (None, Some(_)) => Err(format!(
                "{name} was not exclusive, and some of it may still run, also when it was deleted: choose another name"
            )),
            _ => Ok(()),
        }
    }

    /// The stores that replicas share keep their voters, but for those that follow them: others would know
    /// nothing of what is in them.
    fn may_keep_stores(&self, record: &Record, spec: &WorkloadSpec) -> Result<(), String> {
        let body = WorkloadBody::of(record).map_err(|e| e.to_string())?;
        let name = record.id().key.parse::<WorkloadName>().map_err(|e| e.to_string())?;
        // A second first generation would replace stores that this node has not heard of yet.
        if body.stores.is_some() && !self.wants(&name) && !self.has_caught_up() {
            return Err(format!(
                "this node has just started and cannot tell whether {name} has stores already: try again once it \
                 has reached another node"
            ));
        }
        let known = self.catalogue.workloads().get(&name).filter(|known| !known.drops_stores);
        match (known.and_then(|known| known.stores.as_ref()), &body.stores) {
            (Some(known), Some(after)) if known == after => Ok(()),
            (Some(known), Some(after)) if known.since == after.since => {
                self.may_be_lent_by(&name, &after.voters)
            }
            (Some(_), _) if spec.deleted && body.drops_stores => Ok(()),
            (Some(_), _) => Err(format!(
                "{name} has stores in the mesh, of which this command knows nothing: use an `orbweave` of this \
                 node's version"
            )),
            (None, _) => Ok(()),
        }
    }

    fn examine(&mut self, bytes: &[u8]) -> Result<Record, String> {
        let record = Record::open(bytes, self.ctx.mesh, &*self.ctx.check).map_err(|e| e.to_string())?;
        if record.hlc().wall > self.ctx.wall() + limit::CLOCK_AHEAD_MAX {
            return Err(
                "it is dated ahead of this node's clock: set the clock of the machine that signed it".into(),
            );
        }
        let view = View { authority: &self.authority, nodes: &self.nodes, zones: &self.zones };
        view.authorise_submission(&self.ctx, &record)?;
        if record.id().kind == RecordKind::WORKLOAD {
            let spec = WorkloadBody::of(&record).map_err(|e| e.to_string())?.spec.clone();
            self.may_follow(&record, &spec)?;
            self.may_keep_stores(&record, &spec)?;
            let name = record.id().key.parse::<WorkloadName>().map_err(|e| e.to_string())?;
            self.release_to_run(&name, &spec)?;
        }
        if self.records.is_outdated(&self.ctx, &record) {
            let what = match record.id().kind {
                RecordKind::WORKLOAD => "a newer specification of this workload",
                _ => "something newer about the same",
            };
            return Err(format!("{what} is here already: read it and try again"));
        }
        // Whoever got no answer asks again: the same words are taken again.
        Ok(record)
    }
}
