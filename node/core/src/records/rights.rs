//! Which records an author may publish. A delegation must be valid at the record's date, so that a node that joins
//! after it ended accepts the same records as older nodes. The author chooses that date, so a submission through the
//! admin API also needs a delegation that is valid now: see [`View::authorise_submission`].

use crate::allotment::Allotment;
use crate::context::Context;
use crate::cordon::Cordon;
use crate::durability::VoterOrder;
use crate::durability::roster::Roster;
use crate::node_info::NodeInfo;
use crate::protocol::body::{self, NodeBody, WorkloadBody};
use crate::quota::Quota;
use crate::secrets::Secret;
use crate::summary::Summary;
use crate::voting::Votes;
use crate::workload::SpecError;
use crate::zones::Zones;
use orbweave_model::uses::is_plain_name;
use orbweave_model::wire::WireError;
use orbweave_model::{Hash, IdError, Namespace, NodeId, PublicKey, Wall, WorkloadName};
use orbweave_state::record::{Record, RecordId, RecordKind};
use orbweave_trust::{Authority, Certificate, CertificateError, Roles, TrustError, TrustStatement};
use std::collections::BTreeMap;
use std::sync::Arc;

/// What rights depend on.
#[derive(Clone, Copy)]
pub(crate) struct View<'a> {
    pub authority: &'a Authority,
    /// All nodes of this zone.
    pub nodes: &'a BTreeMap<NodeId, Arc<NodeInfo>>,
    pub zones: &'a Zones,
}

/// Why a record is not authorised.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RightsError {
    #[error("its author's key was revoked")]
    AuthorRevoked,
    #[error("its author has no node record here")]
    NotAMember,
    #[error("the key {} has no right to {role} any more: its delegation has expired; renew it with \
                 `orbweave grant {author} --role {role}`", .author.short())]
    DelegationExpired { author: PublicKey, role: Roles },
    #[error("its author has no right to deploy here")]
    MayNotDeploy,
    #[error("its author has no right to take nodes out of service here")]
    MayNotCordon,
    #[error("its author has no right to set quotas here")]
    MayNotSetQuotas,
    #[error("its author has no right to set secrets here")]
    MayNotSetSecrets,
    #[error("its author has no right to choose voters here")]
    MayNotChooseVoters,
    #[error("a node record about another node")]
    ForeignNodeRecord,
    #[error("a zone's summary in the name of another node")]
    ForeignSummary,
    #[error("the certificate of another node")]
    ForeignCertificate,
    #[error("a certificate of another node or issuer")]
    ForeignRenewal,
    #[error("an allotment of a node that is no gateway here")]
    NotAGateway,
    #[error("an allotment to another zone than its author's")]
    ForeignZone,
    #[error("a secret whose name is none")]
    InvalidSecretName,
    #[error("what belongs to a job is no record")]
    JobRecord,
    #[error("a trust record that is not named by its document")]
    TrustKeyMismatch,
    #[error("a trust record that no root wrapped")]
    TrustNotFromRoot,
    #[error(transparent)]
    Key(#[from] IdError),
    #[error(transparent)]
    Body(#[from] WireError),
    #[error(transparent)]
    Spec(#[from] SpecError),
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    #[error(transparent)]
    Trust(#[from] TrustError),
}

/// The role that the author of a record needs, for the kinds that people sign.
fn required_role(kind: RecordKind) -> Option<Roles> {
    match kind {
        RecordKind::WORKLOAD | RecordKind::CORDON | RecordKind::SECRET | RecordKind::VOTER_ORDER => {
            Some(Roles::OPERATE)
        }
        RecordKind::QUOTA | RecordKind::CERTIFICATE => Some(Roles::ADMIT),
        _ => None,
    }
}

impl View<'_> {
    /// Whether the author of a record may publish it, and why not.
    pub fn authorise(&self, ctx: &Context, record: &Record) -> Result<(), RightsError> {
        let RecordId { kind, key, author } = record.id();
        let node = NodeId::from(*author);
        // A trust document counts whichever of the roots wrapped it.
        if *kind != RecordKind::TRUST && self.authority.is_revoked(author) {
            return Err(RightsError::AuthorRevoked);
        }
        let signed = record.hlc().wall.min(ctx.wall());
        let may = |role, refusal: RightsError| match self.authority.may(author, role, signed) {
            true => Ok(()),
            false => Err(refusal),
        };
        match *kind {
            RecordKind::NODE => {
                if *key != author.to_string() {
                    return Err(RightsError::ForeignNodeRecord);
                }
                let body = NodeBody::of(record)?;
                self.is_certificate_of(ctx, node, &body.info.certificate)
            }
            RecordKind::CLAIM => {
                self.is_member(node)?;
                key.parse::<WorkloadName>()?;
                body::claim(record).map(drop).map_err(Into::into)
            }
            RecordKind::WORKLOAD => {
                may(Roles::OPERATE, RightsError::MayNotDeploy)?;
                key.parse::<WorkloadName>()?;
                WorkloadBody::of(record).map(drop).map_err(Into::into)
            }
            RecordKind::TRUST => self.authorise_trust(ctx, record),
            RecordKind::SUMMARY => {
                if *key != node.to_string() {
                    return Err(RightsError::ForeignSummary);
                }
                let summary = record.read(Summary::decode)?;
                self.is_certificate_of(ctx, node, &summary.certificate)
            }
            RecordKind::ALLOTMENT => {
                key.parse::<WorkloadName>()?;
                let allotment = record.read(Allotment::decode)?;
                match self.zones.zone_of(node) {
                    None => Err(RightsError::NotAGateway),
                    Some(zone) if zone == allotment.zone => Ok(()),
                    Some(_) => Err(RightsError::ForeignZone),
                }
            }
            RecordKind::CERTIFICATE => {
                // An expired renewal is stored too. It is verified again before any use.
                let verify = |at| self.verify(ctx, record.body(), at);
                let certificate = verify(ctx.wall()).or_else(|_| verify(signed))?;
                if certificate.node.to_string() == *key && certificate.issuer == *author {
                    Ok(())
                } else {
                    Err(RightsError::ForeignRenewal)
                }
            }
            RecordKind::CORDON => {
                may(Roles::OPERATE, RightsError::MayNotCordon)?;
                key.parse::<NodeId>()?;
                Cordon::decode(record.body()).map(drop).map_err(Into::into)
            }
            RecordKind::QUOTA => {
                may(Roles::ADMIT, RightsError::MayNotSetQuotas)?;
                key.parse::<Namespace>()?;
                Quota::decode(record.body()).map(drop).map_err(Into::into)
            }
            RecordKind::SECRET => {
                may(Roles::OPERATE, RightsError::MayNotSetSecrets)?;
                if !is_plain_name(key) {
                    return Err(RightsError::InvalidSecretName);
                }
                Secret::decode(record.body()).map(drop).map_err(Into::into)
            }
            RecordKind::VOTER_ORDER => {
                may(Roles::OPERATE, RightsError::MayNotChooseVoters)?;
                key.parse::<WorkloadName>()?;
                VoterOrder::decode(record.body()).map(drop).map_err(Into::into)
            }
            RecordKind::VOTE => {
                self.is_member(node)?;
                key.parse::<WorkloadName>()?;
                Votes::decode(record.body()).map(drop).map_err(Into::into)
            }
            RecordKind::ROSTER => {
                key.parse::<WorkloadName>()?;
                let shown = &record.read(Roster::decode)?.certificate;
                // It outlives its certificate: its history may be the only proof of the current voters.
                let shown = Certificate::verify_for_renewal(shown, self.authority, ctx.wall(), &*ctx.check);
                match shown?.node == node {
                    true => Ok(()),
                    false => Err(RightsError::ForeignCertificate),
                }
            }
            RecordKind::JOB | RecordKind::RECEIPT => Err(RightsError::JobRecord),
            // Of a newer version: kept and forwarded for nodes that understand it.
            _ if self.authority.may(author, Roles::OPERATE, signed) => Ok(()),
            _ => self.is_member(node),
        }
    }

    /// Like [`View::authorise`], for a record from the admin API. Backdating does not revive an expired delegation.
    pub fn authorise_submission(&self, ctx: &Context, record: &Record) -> Result<(), RightsError> {
        let RecordId { kind, author, .. } = record.id();
        // Other kinds are submitted by a node's key or wrapped by a root, or are of a newer version.
        let is_exempt = *kind == RecordKind::TRUST || self.is_member(NodeId::from(*author)).is_ok();
        if let Some(role) = required_role(*kind).or((!is_exempt).then_some(Roles::OPERATE))
            && self.authority.was_entrusted(author, role)
            && !self.authority.may(author, role, ctx.wall().max(record.hlc().wall))
        {
            return Err(RightsError::DelegationExpired { author: *author, role });
        }
        self.authorise(ctx, record)
    }

    /// A trust record is named by its document and wrapped by a root: nobody can multiply it.
    fn authorise_trust(&self, ctx: &Context, record: &Record) -> Result<(), RightsError> {
        let genesis = self.authority.genesis();
        if record.id().key != Hash::of(record.body()).to_string() {
            return Err(RightsError::TrustKeyMismatch);
        }
        if !genesis.roots.contains(&record.id().author) {
            return Err(RightsError::TrustNotFromRoot);
        }
        match TrustStatement::verify(record.body(), ctx.mesh, genesis, &*ctx.check) {
            // Of a newer version: kept for nodes that understand it.
            Ok(_) | Err(TrustError::UnknownKind { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn verify(&self, ctx: &Context, certificate: &[u8], at: Wall) -> Result<Certificate, RightsError> {
        Certificate::verify(certificate, self.authority, at, &*ctx.check).map_err(Into::into)
    }

    fn is_certificate_of(&self, ctx: &Context, node: NodeId, certificate: &[u8]) -> Result<(), RightsError> {
        if self.verify(ctx, certificate, ctx.wall())?.node == node {
            Ok(())
        } else {
            Err(RightsError::ForeignCertificate)
        }
    }

    fn is_member(&self, node: NodeId) -> Result<(), RightsError> {
        if self.nodes.contains_key(&node) { Ok(()) } else { Err(RightsError::NotAMember) }
    }
}
