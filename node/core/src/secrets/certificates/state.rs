//! Derives the state of each certificate from the records, and decides which nodes hold its keys.

use super::{
    Attempt, CertificateSettings, InvalidCertificate, Issued, OpenedProgress, PROGRESS_KIND, Period,
    Position, Progress, ProgressBody, SECRET_SUFFIX,
};
use crate::fleet_records::ZoneStatus;
use crate::node_info::NodeInfo;
use crate::secrets::{Secret, Secrets};
use minicbor::bytes::ByteVec;
use orbweave_model::isolation::{DEFAULT, Namespaces};
use orbweave_model::uses::SITE_LABEL;
use orbweave_model::{Hlc, NodeId, PublicKey, Selector, Wall, WorkloadName, wire};
use orbweave_state::record::{Record, RecordId, RecordKind};
use orbweave_trust::TrustStatement;
use std::collections::BTreeMap;
use std::sync::Arc;

const CERTIFICATES_PER_NAMESPACE_MAX: usize = 256;

/// A certificate, as the records describe it.
#[derive(Debug, Clone)]
pub struct CertificateState {
    /// The name of its secret.
    pub secret_name: String,
    /// The namespace that owns it.
    pub namespace: String,
    /// Its secret. That has a hash even if it is withheld.
    pub secret: Secret,
    /// The body of the secret's record.
    pub body: Vec<u8>,
    /// The time of the user's last change.
    pub changed_at: Wall,
    /// The user's settings.
    pub settings: Arc<CertificateSettings>,
    /// The conditions that a node must meet to get the keys.
    pub requires: Selector,
    /// The hosts in the settings that belong to its namespace.
    pub hosts: Vec<String>,
    /// The hosts of other namespaces, for which its wildcards are not served.
    pub excluded_hosts: Vec<String>,
    /// Whether the key that set it was revoked.
    pub is_withheld: bool,
    /// Whether this node is meant to have the keys.
    pub is_held_here: bool,
    /// Whether the outcome of orders is unknown here. A leaf gets it only for the certificates that it may hold.
    pub is_progress_unknown: bool,
    /// The latest certificate from the CA.
    pub issued: Option<Issued>,
    /// The latest attempt to replace that.
    pub attempt: Option<Attempt>,
}

/// The reason why a submitted secret is refused. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SubmissionError {
    #[error(transparent)]
    Invalid(#[from] InvalidCertificate),
    #[error(
        "the name of a certificate's secret must be a name like a workload's, followed by {SECRET_SUFFIX}"
    )]
    Name,
    #[error("the secret {0} holds a certificate: change it with `orbweave cert`, or choose another name")]
    IsCertificate(String),
    #[error("the secret {0} exists and is no certificate: choose another name")]
    IsPlainSecret(String),
    #[error(
        "the host {host} belongs to the namespace {owner}, and the certificate to {namespace}: select the \
         certificate's hosts with --host and its namespace with -n; `orbweave namespace set` assigns hosts"
    )]
    ForeignHost { host: String, owner: String, namespace: String },
    #[error(
        "this namespace already has {CERTIFICATES_PER_NAMESPACE_MAX} certificates: remove one, or give one several \
         hosts"
    )]
    TooMany,
}

impl CertificateState {
    /// Returns the name by which users know the certificate.
    pub fn name(&self) -> &str {
        self.secret_name.strip_suffix(SECRET_SUFFIX).unwrap_or(&self.secret_name)
    }

    /// Returns the validity of the certificate, if there is one yet.
    pub fn validity(&self) -> Option<Period> {
        self.settings.validity.or(self.issued.as_ref().map(|issued| issued.validity))
    }

    /// Returns the nodes that were revoked after the private key was added. A revoked node's labels are gone, so
    /// each of them may have had the key.
    pub fn revoked_holders(&self, revoked_nodes: &BTreeMap<NodeId, Wall>) -> Vec<NodeId> {
        let added_at = self.settings.key.map_or(self.changed_at, |key| key.added_at);
        revoked_nodes.iter().filter(|(_, at)| **at >= added_at).map(|(node, _)| *node).collect()
    }
}

impl Secrets<'_> {
    /// Returns all certificates that are not removed.
    pub fn certificates(self) -> Vec<CertificateState> {
        self.names().into_iter().filter_map(|name| self.certificate(name)).collect()
    }

    /// Returns the certificate in a secret.
    pub fn certificate(self, secret_name: &str) -> Option<CertificateState> {
        let (record, settings) = self.certificate_record(secret_name)?;
        let (secret, revoked) = Secret::decode_including_withheld(record.body()).ok()?;
        secret.hash.and(settings.validate().ok())?;
        let namespaces = &self.catalogue.isolation().namespaces;
        let namespace = namespaces.owner(secret_name);
        let hosts = settings.hosts.iter().filter(|host| namespaces.host_owner(host) == namespace);
        let hosts: Vec<String> = hosts.cloned().collect();
        let (issued, attempt) = self.latest_progress(secret_name, &settings, secret.version);
        let is_held_here = self.may_hold(secret_name);
        Some(CertificateState {
            secret_name: secret_name.to_owned(),
            namespace: namespace.to_owned(),
            body: record.body().to_vec(),
            changed_at: record.hlc().wall,
            requires: Secret::holder_selector(record.body()),
            excluded_hosts: excluded_hosts(namespaces, namespace, &hosts),
            is_withheld: revoked.is_some(),
            is_held_here,
            is_progress_unknown: settings.acme.is_some()
                && self.is_in_leaf
                && !is_held_here
                && issued.is_none(),
            secret,
            settings,
            hosts,
            issued,
            attempt,
        })
    }

    /// Returns when each node was first revoked. A revoked key that never had a role is taken for a node's.
    pub fn revoked_nodes(self) -> BTreeMap<NodeId, Wall> {
        let (with_roles, mut nodes) = (self.authority.keys_with_roles(), BTreeMap::new());
        let is_revoked_node = |key: &PublicKey| {
            self.authority.is_revoked(key)
                && !with_roles.contains(key)
                && !self.authority.genesis().roots.contains(key)
        };
        for record in self.store.of_kind(RecordKind::TRUST) {
            if let Some(TrustStatement::Revoke { key }) = TrustStatement::decode_unchecked(record.body())
                && is_revoked_node(&key)
            {
                let first = nodes.entry(NodeId::from(key)).or_insert(record.hlc().wall);
                *first = record.hlc().wall.min(*first);
            }
        }
        nodes
    }

    /// Returns the body and the timestamp of this node's next record of progress.
    pub fn next_progress_record(self, secret_name: &str, signed: ByteVec) -> (Vec<u8>, Hlc) {
        let id = RecordId { kind: PROGRESS_KIND, key: secret_name.to_owned(), author: self.ctx.me.into() };
        let after_last = self.store.get(&id).map_or(0, |last| last.hlc().wall.0.saturating_add(1));
        let after_last = Some(Wall(after_last)).filter(|at| *at <= self.ctx.latest_plausible_timestamp());
        let NodeInfo { zone, certificate, .. } = self.own_info;
        let body = ProgressBody { zone: zone.clone(), membership: certificate.to_vec().into(), signed };
        (
            wire::encode(&body),
            Hlc { wall: self.ctx.wall_time().max(after_last.unwrap_or_default()), count: 0 },
        )
    }

    /// Returns a secret for which this node's record still has the progress of a certificate that is gone. Records
    /// never expire, so the node must empty it.
    pub fn obsolete_progress(self) -> Option<String> {
        let is_obsolete = |record: &&Record| {
            let opened = OpenedProgress::of(record, self.ctx.mesh, &*self.ctx.signature_verifier).ok();
            let signer = opened.filter(|of| of.progress != Progress::default()).map(|of| of.signer);
            let current =
                || self.certificate(&record.id().key)?.settings.acme.as_ref().map(|acme| acme.signer);
            signer.is_some() && self.get(&record.id().key).is_some() && signer != current()
        };
        let mut own =
            self.store.of_kind(PROGRESS_KIND).filter(|record| record.id().author == self.ctx.me.into());
        own.find(is_obsolete).map(|record| record.id().key.clone())
    }

    /// Returns this node's position among the nodes that may order a certificate, if it is one of them. `reach` says
    /// whether it reaches most nodes, and whether its zone is the only one.
    pub(crate) fn order_position(
        self,
        certificate: &CertificateState,
        is_alive: impl Fn(NodeId) -> bool,
        reach: (bool, bool),
    ) -> Option<Position> {
        let (me, zone) = (self.ctx.me, &self.own_info.zone);
        let may_order =
            |info: &NodeInfo| !info.is_scheduled() && self.may_hold_on(&certificate.secret_name, info);
        // A fleet of sites that are cut off would each order a duplicate.
        if !may_order(self.own_info) || (self.is_in_leaf && *zone != certificate.secret.zone) {
            return None;
        }
        let others =
            self.nodes.iter().filter(|(node, info)| **node != me && is_alive(**node) && may_order(info));
        let candidates = others.map(|(node, _)| *node).chain([me]).collect();
        Some(certificate.position((me, zone), candidates, reach))
    }

    /// Checks a submitted secret against the rules for certificates.
    pub(crate) fn check_certificate(self, record: &Record) -> Result<(), SubmissionError> {
        let RecordId { kind, key: name, .. } = record.id();
        if *kind != RecordKind::SECRET || !Secret::decode(record.body()).is_ok_and(|new| new.hash.is_some()) {
            return Ok(());
        }
        let before = self.certificate(name);
        let Some(settings) = CertificateSettings::of(record.body()) else {
            return before.map_or(Ok(()), |_| Err(SubmissionError::IsCertificate(name.clone())));
        };
        settings.validate()?;
        name.strip_suffix(SECRET_SUFFIX)
            .and_then(|name| name.parse::<WorkloadName>().ok())
            .ok_or(SubmissionError::Name)?;
        let namespaces = &self.catalogue.isolation().namespaces;
        let namespace = namespaces.owner(name);
        // A certificate can be signed again after it has lost a host, which is not served either way.
        let is_new =
            |host: &&String| before.as_ref().is_none_or(|before| !before.settings.hosts.contains(host));
        if let Some(host) =
            settings.hosts.iter().filter(is_new).find(|host| namespaces.host_owner(host) != namespace)
        {
            let (owner, namespace) = (namespaces.host_owner(host).to_owned(), namespace.to_owned());
            return Err(SubmissionError::ForeignHost { host: host.clone(), owner, namespace });
        }
        if before.is_some() {
            return Ok(());
        }
        if self.get(name).is_some_and(|(secret, _)| secret.hash.is_some()) {
            return Err(SubmissionError::IsPlainSecret(name.clone()));
        }
        let count = self.certificates().iter().filter(|other| other.namespace == namespace).count();
        if count < CERTIFICATES_PER_NAMESPACE_MAX { Ok(()) } else { Err(SubmissionError::TooMany) }
    }

    pub(in crate::secrets) fn is_certificate(self, secret_name: &str) -> bool {
        self.certificate_record(secret_name).is_some()
    }

    /// Returns whether a node may have a secret's value. The keys of a certificate reach leaves and satellites only
    /// if they were set there or the user's conditions select them.
    pub(in crate::secrets) fn may_hold_on(self, secret_name: &str, info: &NodeInfo) -> bool {
        let requires = self.holder_selector(secret_name);
        let Some((record, _)) = self.certificate_record(secret_name) else {
            return requires.matches(&info.labels);
        };
        let is_leaf = || match info.zone == self.own_info.zone {
            true => self.is_in_leaf,
            false => {
                (self.store.rivals(RecordKind::ZONE_STATUS, &info.zone).max_by_key(|status| status.hlc()))
                    .is_some_and(|status| status.read(ZoneStatus::decode).is_ok_and(|status| status.is_leaf))
            }
        };
        let is_home = || Secret::decode(record.body()).is_ok_and(|secret| secret.zone == info.zone);
        // Releases without this label would give the keys to any workload that names the secret.
        info.labels.get(SITE_LABEL).is_some()
            && requires.matches(&info.labels)
            && (!requires.is_empty() || (!info.is_scheduled() && (is_home() || !is_leaf())))
    }

    fn certificate_record(self, secret_name: &str) -> Option<(Record, Arc<CertificateSettings>)> {
        let record = self.winning_record(Some(secret_name).filter(|name| name.ends_with(SECRET_SUFFIX))?)?;
        let settings = record.read(|body| CertificateSettings::of(body).ok_or(())).ok()?;
        Some((record, settings))
    }

    fn latest_progress(
        self,
        secret_name: &str,
        settings: &CertificateSettings,
        version: u64,
    ) -> (Option<Issued>, Option<Attempt>) {
        let Some(acme) = &settings.acme else { return (None, None) };
        let open = |record| OpenedProgress::of(record, self.ctx.mesh, &*self.ctx.signature_verifier).ok();
        let all: Vec<_> = self.store.rivals(PROGRESS_KIND, secret_name).filter_map(open).collect();
        let authentic =
            all.iter().filter(|opened| opened.signer == acme.signer).map(|opened| &opened.progress);
        super::ordering::latest(authentic, version, self.ctx.latest_plausible_timestamp())
    }
}

/// Returns the hosts of other namespaces that the wildcards of an isolated namespace match.
fn excluded_hosts(namespaces: &Namespaces, namespace: &str, hosts: &[String]) -> Vec<String> {
    let domains: Vec<&str> = hosts.iter().filter_map(|host| host.strip_prefix("*.")).collect();
    if namespace == DEFAULT || domains.is_empty() {
        return Vec::new();
    }
    let others = namespaces.0.iter().filter(|(other, _)| *other != namespace).flat_map(|(_, of)| &of.hosts);
    let is_matched =
        |host: &&String| host.split_once('.').is_some_and(|(_, domain)| domains.contains(&domain));
    others.filter(is_matched).cloned().collect()
}
