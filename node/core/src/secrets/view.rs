//! Queries about secrets and the nodes that may have them, derived from the records.

use super::{Keep, Request, Secret};
use crate::catalogue::Catalogue;
use crate::context::Context;
use crate::job::ticket::{JobOptions, JobSpec};
use crate::node_info::NodeInfo;
use crate::protocol::body::NodeRecordBody;
use crate::schedule::record::{Tick, open_ticket};
use crate::scope::is_author_trusted;
use orbweave_model::isolation::JOB_PREFIX;
use orbweave_model::{Labels, NodeId, PublicKey, Selector, Wall, WorkloadName};
use orbweave_state::record::{Record, RecordKind};
use orbweave_state::store::Store;
use orbweave_trust::{Authority, Certificate};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A node's read-only view of the secrets in the mesh.
#[derive(Clone, Copy)]
pub struct Secrets<'a> {
    pub(crate) ctx: &'a Context,
    pub(crate) store: &'a Store,
    pub(crate) authority: &'a Authority,
    pub(crate) catalogue: &'a Catalogue,
    pub(crate) own_info: &'a NodeInfo,
    /// All nodes in this node's zone.
    pub(crate) nodes: &'a BTreeMap<NodeId, Arc<NodeInfo>>,
    pub(crate) is_in_leaf: bool,
}

/// A secret's metadata, and whether this node stores its value.
#[derive(Debug, Clone)]
pub struct StoredSecret<'a> {
    /// The secret's name.
    pub name: &'a str,
    /// The body of the secret's record. It includes the value's hash even if the value is withheld from
    /// workloads.
    pub secret: Secret,
    /// Time at which the record was signed.
    pub signed_at: Wall,
    /// Whether this node should store the secret's value. [`Keep::IfSaved`] marks a spare copy, which is kept
    /// until enough other nodes are known to have the value.
    pub retention: Keep,
    /// The revoked key that set the secret, if the value is withheld from workloads because of that
    /// revocation.
    pub revoked_key: Option<PublicKey>,
}

impl<'a> Secrets<'a> {
    /// Returns the names of all secrets, including deleted ones.
    pub fn names(self) -> BTreeSet<&'a str> {
        self.store.of_kind(RecordKind::SECRET).map(|record| record.id().key.as_str()).collect()
    }

    /// Returns the secret's record that is in effect, and the time at which it was signed. Competing records
    /// are ranked by version, then timestamp (hybrid logical clock), then author.
    pub fn get(self, name: &str) -> Option<(Secret, Wall)> {
        let record = self.winning_record(name)?;
        Some((Secret::decode(record.body()).ok()?, record.hlc().wall))
    }

    pub(super) fn winning_record(self, name: &str) -> Option<Record> {
        self.store
            .rivals(RecordKind::SECRET, name)
            .filter(|record| is_author_trusted(self.authority, record))
            .filter_map(|record| Some((Secret::decode(record.body()).ok()?.version, record)))
            .max_by_key(|(version, record)| (*version, record.hlc(), record.id().author))
            .map(|(_, record)| record.clone())
    }

    /// Returns every secret, including deleted and withheld ones.
    #[doc(hidden)]
    pub fn stored_secrets(self) -> impl Iterator<Item = StoredSecret<'a>> {
        self.duties(|_| false).filter_map(move |(name, _, signed, keep)| {
            let (secret, revoked) =
                Secret::decode_including_withheld(self.winning_record(name)?.body()).ok()?;
            Some(StoredSecret { name, secret, signed_at: signed, retention: keep, revoked_key: revoked })
        })
    }

    /// Returns the workloads that use a secret, each with its node selector.
    pub fn users(self, name: &str) -> impl Iterator<Item = (&'a WorkloadName, &'a Selector)> {
        let workloads = self.catalogue.workloads().iter().filter(|(_, desired)| !desired.spec.deleted);
        workloads
            .filter(move |(_, desired)| desired.uses.secret_names().any(|named| named == name))
            .filter(move |(workload, _)| self.may_read(workload.as_str(), name))
            .map(|(workload, desired)| (workload, &desired.spec.requires))
    }

    fn may_read(self, workload: &str, secret: &str) -> bool {
        self.catalogue.isolation().check_secret(workload, secret).is_ok()
    }

    /// Returns the conditions that a node must meet to receive a secret.
    #[doc(hidden)]
    pub fn holder_selector(self, name: &str) -> Selector {
        self.winning_record(name).map(|record| Secret::holder_selector(record.body())).unwrap_or_default()
    }

    /// Returns whether this node meets those conditions.
    #[doc(hidden)]
    pub fn may_hold(self, name: &str) -> bool {
        self.may_hold_on(name, self.own_info)
    }

    /// Returns every secret with its name, the time at which it was signed, and whether this node should
    /// store its value.
    pub fn duties(
        self,
        is_alive: impl Fn(NodeId) -> bool,
    ) -> impl Iterator<Item = (&'a str, Secret, Wall, Keep)> {
        let names = self.names();
        let needed = if names.is_empty() { BTreeSet::new() } else { self.needed_secrets() };
        names.into_iter().filter_map(move |name| {
            let (secret, signed) = self.get(name)?;
            let keep = match secret.origin {
                origin if origin == self.ctx.me || needed.contains(name) => Keep::Yes,
                _ if self.is_certificate(name) && self.may_hold(name) => Keep::Yes,
                origin if is_alive(origin) => Keep::No,
                _ => Keep::IfSaved,
            };
            Some((name, secret, signed, keep))
        })
    }

    /// Returns the secrets of the workloads that this node may run or is still running.
    fn needed_secrets(self) -> BTreeSet<&'a str> {
        let workloads = self.catalogue.workloads().iter().filter(|(_, desired)| !desired.spec.deleted);
        let workloads = workloads.filter(|(name, desired)| {
            desired.spec.requires.matches(&self.own_info.labels)
                || self.catalogue.claimed_slot_count(name, self.ctx.me) > 0
        });
        let named = workloads.flat_map(|(workload, desired)| {
            desired.uses.secret_names().filter(move |name| self.may_read(workload.as_str(), name))
        });
        let mut names: BTreeSet<&str> = named.map(String::as_str).collect();
        names.retain(|name| self.may_hold(name));
        names
    }

    pub(super) fn may_run_workload_using_secret(self, name: &str, labels: &Labels) -> bool {
        self.users(name).any(|(_, requires)| requires.matches(labels))
    }

    /// Authorises a request for a secret. Returns the requesting node, for which the value may be encrypted,
    /// or `None` if the request is refused.
    pub fn recipient(self, request: &Request) -> Option<NodeId> {
        let (secret, _) = self.get(&request.name).filter(|(secret, _)| secret.hash == Some(request.hash))?;
        let presented = self.verify_record(&request.node, RecordKind::NODE)?;
        let node = NodeId::from(presented.id().author);
        let info = &NodeRecordBody::from_record(&presented).ok()?.info;
        let verify = if self.nodes.contains_key(&node) {
            Certificate::verify_without_dates
        } else {
            Certificate::verify
        };
        let certificate =
            verify(&info.certificate, self.authority, self.ctx.wall_time(), &*self.ctx.signature_verifier)
                .ok()?;
        if !self.authority.admits_to_zone(&certificate.issuer, &info.zone, self.ctx.wall_time()) {
            return None;
        }
        // Prefer the local record, because another member may present an older record of that node.
        let info = self.nodes.get(&node).unwrap_or(info);
        let labels = &info.labels;
        let may_run_job =
            || self.node_selector_of_requesting_job(request).is_some_and(|requires| requires.matches(labels));
        let is_authorised = node == secret.origin
            || self.is_certificate(&request.name)
            || self.may_run_workload_using_secret(&request.name, labels)
            || may_run_job();
        (certificate.node == node && is_authorised && self.may_hold_on(&request.name, info)).then_some(node)
    }

    /// Returns the node selector of the job named in a request's ticket, if the job may still run and uses
    /// the requested secret.
    fn node_selector_of_requesting_job(self, request: &Request) -> Option<Selector> {
        let bytes = request.ticket.as_ref()?;
        let ticket = self.verify_record(bytes, RecordKind::JOB)?;
        // Any member can derive the ticket of a tick, also for a schedule that has been removed.
        if let Some(tick) = Tick::open(bytes, self.ctx.mesh, &*self.ctx.signature_verifier)
            && (tick.time > self.ctx.latest_plausible_timestamp() || tick.is_withdrawn(self.store))
        {
            return None;
        }
        let (spec, uses) = (JobSpec::of(&ticket).ok()?, JobOptions::of(&ticket).ok()?.uses?);
        let is_valid = is_author_trusted(self.authority, &ticket)
            && self.may_read(&format!("{JOB_PREFIX}{}", ticket.id().key), &request.name)
            && !spec.cancelled
            && spec.deadline > self.ctx.wall_time()
            && uses.secret_names().any(|name| *name == request.name);
        is_valid.then(|| spec.requires.clone())
    }

    fn verify_record(self, bytes: &[u8], kind: RecordKind) -> Option<Record> {
        let record = open_ticket(bytes, self.ctx.mesh, &*self.ctx.signature_verifier).ok()?;
        (record.id().kind == kind && !self.authority.is_revoked(&record.id().author)).then_some(record)
    }
}
