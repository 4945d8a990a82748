//! Which secrets there are, and who may have them: functions of the records.

use super::{Keep, Request, Secret};
use crate::catalogue::Catalogue;
use crate::context::Context;
use crate::job::ticket::{JobOptions, JobSpec};
use crate::node_info::NodeInfo;
use crate::protocol::body::NodeBody;
use orbweave_model::{Labels, NodeId, PublicKey, Selector, Wall, WorkloadName};
use orbweave_state::record::{Record, RecordKind};
use orbweave_state::store::Store;
use orbweave_trust::{Authority, Certificate, Roles};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The secrets of a mesh, as one node sees them.
#[derive(Clone, Copy)]
pub struct Secrets<'a> {
    pub(crate) ctx: &'a Context,
    pub(crate) store: &'a Store,
    pub(crate) authority: &'a Authority,
    pub(crate) catalogue: &'a Catalogue,
    pub(crate) own: &'a NodeInfo,
    /// All nodes of its zone.
    pub(crate) nodes: &'a BTreeMap<NodeId, Arc<NodeInfo>>,
}

/// A secret as its holders store it.
#[derive(Debug, Clone)]
pub struct Stored<'a> {
    /// Its name.
    pub name: &'a str,
    /// Its record, with the hash of a withheld value.
    pub secret: Secret,
    /// When the record was signed.
    pub signed: Wall,
    /// [`Keep::IfSaved`] for a spare copy, which stays until a census finds it surplus.
    pub keep: Keep,
    /// The revoked key because of which workloads do not get the value.
    pub revoked: Option<PublicKey>,
}

impl<'a> Secrets<'a> {
    /// The names of all, deleted ones among them.
    pub fn names(self) -> BTreeSet<&'a str> {
        self.store.of_kind(RecordKind::SECRET).map(|record| record.id().key.as_str()).collect()
    }

    /// The record that holds, by version, HLC and author, and when it was signed.
    pub fn get(self, name: &str) -> Option<(Secret, Wall)> {
        let record = self.winner(name)?;
        Some((Secret::decode(record.body()).ok()?, record.hlc().wall))
    }

    fn winner(self, name: &str) -> Option<Record> {
        self.store
            .rivals(RecordKind::SECRET, name)
            .filter(|record| self.authority.was_entrusted(&record.id().author, Roles::OPERATE))
            .filter_map(|record| Some((Secret::decode(record.body()).ok()?.version, record)))
            .max_by_key(|(version, record)| (*version, record.hlc(), record.id().author))
            .map(|(_, record)| record.clone())
    }

    /// Every secret, including deleted and withheld ones.
    #[doc(hidden)]
    pub fn stored(self) -> impl Iterator<Item = Stored<'a>> {
        self.duties(|_| false).filter_map(move |(name, _, signed, keep)| {
            let (secret, revoked) = Secret::decode_stored(self.winner(name)?.body()).ok()?;
            Some(Stored { name, secret, signed, keep, revoked })
        })
    }

    /// The workloads that name a secret, each with what it requires of a node.
    pub fn users(self, name: &str) -> impl Iterator<Item = (&'a WorkloadName, &'a Selector)> {
        let workloads = self.catalogue.workloads().iter().filter(|(_, desired)| !desired.spec.deleted);
        workloads
            .filter(move |(_, desired)| desired.uses.secret_names().any(|named| named == name))
            .map(|(workload, desired)| (workload, &desired.spec.requires))
    }

    /// Every secret, when it was signed, and whether this node keeps it.
    pub fn duties(
        self,
        is_alive: impl Fn(NodeId) -> bool,
    ) -> impl Iterator<Item = (&'a str, Secret, Wall, Keep)> {
        let names = self.names();
        let needed = if names.is_empty() { BTreeSet::new() } else { self.needed() };
        names.into_iter().filter_map(move |name| {
            let (secret, signed) = self.get(name)?;
            let keep = match secret.origin {
                origin if origin == self.ctx.me || needed.contains(name) => Keep::Yes,
                origin if is_alive(origin) => Keep::No,
                _ => Keep::IfSaved,
            };
            Some((name, secret, signed, keep))
        })
    }

    /// The secrets of the workloads that this node may run, or still does.
    fn needed(self) -> BTreeSet<&'a str> {
        let workloads = self.catalogue.workloads().iter().filter(|(_, desired)| !desired.spec.deleted);
        let workloads = workloads.filter(|(name, desired)| {
            desired.spec.requires.matches(&self.own.labels) || self.catalogue.held_by(name, self.ctx.me) > 0
        });
        workloads.flat_map(|(_, desired)| desired.uses.secret_names()).map(String::as_str).collect()
    }

    pub(super) fn qualifies(self, name: &str, labels: &Labels) -> bool {
        self.users(name).any(|(_, requires)| requires.matches(labels))
    }

    /// The node to which the value may be sealed; none if the request is refused.
    pub fn recipient(self, request: &Request) -> Option<NodeId> {
        let (secret, _) = self.get(&request.name).filter(|(secret, _)| secret.hash == Some(request.hash))?;
        let shown = self.open(&request.node, RecordKind::NODE)?;
        let node = NodeId::from(shown.id().author);
        let info = &NodeBody::of(&shown).ok()?.info;
        let certificate =
            Certificate::verify(&info.certificate, self.authority, self.ctx.wall(), &*self.ctx.check).ok()?;
        // Another member may show an older record of that node.
        let labels = &self.nodes.get(&node).unwrap_or(info).labels;
        let may_run_job = || self.job_requires(request).is_some_and(|requires| requires.matches(labels));
        let may = node == secret.origin || self.qualifies(&request.name, labels) || may_run_job();
        (certificate.node == node && may).then_some(node)
    }

    /// What the job of a request requires of a node, if it may still run and names the secret.
    fn job_requires(self, request: &Request) -> Option<Selector> {
        let ticket = self.open(request.ticket.as_ref()?, RecordKind::JOB)?;
        let (spec, uses) = (JobSpec::of(&ticket).ok()?, JobOptions::of(&ticket).ok()?.uses?);
        let holds = self.authority.was_entrusted(&ticket.id().author, Roles::OPERATE)
            && !spec.cancelled
            && spec.deadline > self.ctx.wall()
            && uses.secret_names().any(|name| *name == request.name);
        holds.then(|| spec.requires.clone())
    }

    fn open(self, bytes: &[u8], kind: RecordKind) -> Option<Record> {
        let record = Record::open(bytes, self.ctx.mesh, &*self.ctx.check).ok()?;
        (record.id().kind == kind && !self.authority.is_revoked(&record.id().author)).then_some(record)
    }
}
