//! Decides whether a record's author may publish it. The author's delegation must be valid at the record's
//! timestamp, so that a node that joins after the delegation expired accepts the same records as older nodes.
//! Because the author chooses that timestamp, a submission through the admin API also needs a delegation that
//! is currently valid: see [`AuthorisationView::authorise_submission`].

use crate::allotment::Allotment;
use crate::context::Context;
use crate::cordon::Cordon;
use crate::durability::VoterChangeRequest;
use crate::durability::roster::Roster;
use crate::fleet_records::{Attachment, Deviation, SitePolicy, WaveProgress, ZoneStatus};
use crate::node_info::NodeInfo;
use crate::protocol::body::{self, NodeRecordBody, WorkloadRecordBody};
use crate::protocol::contact_profile::ContactProfile;
use crate::protocol::site::SiteRecord;
use crate::quota::Quota;
use crate::scope::{self, ScopeCheck, ScopeError};
use crate::secrets::Secret;
use crate::secrets::certificates::{InvalidCertificate, OpenedProgress, PROGRESS_KIND};
use crate::summary::Summary;
use crate::voting::Votes;
use crate::workload::SpecError;
use crate::zones::Zones;
use orbweave_model::plant::DataDefect;
use orbweave_model::uses::{SITE_LABEL, is_plain_name};
use orbweave_model::wire::WireError;
use orbweave_model::{Hash, IdError, Namespace, NodeId, PublicKey, Wall, WorkloadName};
use orbweave_state::record::{Record, RecordId, RecordKind};
use orbweave_trust::access::{AccessError, Document};
use orbweave_trust::{Authority, Certificate, CertificateError, Roles, TrustError, TrustStatement};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The node state that authorisation depends on.
#[derive(Clone, Copy)]
pub(crate) struct AuthorisationView<'a> {
    pub authority: &'a Authority,
    /// All nodes of this zone.
    pub nodes: &'a BTreeMap<NodeId, Arc<NodeInfo>>,
    pub zones: &'a Zones,
    pub own_zone: &'a str,
}

/// Why a record is not authorised.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AuthorisationError {
    #[error("the author's key was revoked")]
    AuthorRevoked,
    #[error("the author is not a known member: this node has no node record for it")]
    NotAMember,
    #[error("the key {} no longer has the role {role}: its delegation has expired; renew it with `orbweave \
         grant {author} --role {role}`", .author.short())]
    DelegationExpired { author: PublicKey, role: Roles },
    #[error("the author is not authorised to deploy workloads")]
    MayNotDeploy,
    #[error("the author is not authorised to cordon or drain nodes")]
    MayNotCordon,
    #[error("the author is not authorised to set contact plans")]
    MayNotSetContactPlans,
    #[error("the author is not authorised to set quotas")]
    MayNotSetQuotas,
    #[error("the author is not authorised to set secrets")]
    MayNotSetSecrets,
    #[error("the author is not authorised to choose voters")]
    MayNotChooseVoters,
    #[error("the author is not authorised to hold the updates of a site")]
    MayNotHoldUpdates,
    #[error("a deviation must name a workload and a zone, as in till@ship")]
    InvalidDeviationKey,
    #[error("the record describes one node, but was signed by another")]
    NodeRecordAuthorMismatch,
    #[error("the summary of a zone names one node as its sender, but was signed by another")]
    SummaryAuthorMismatch,
    #[error("the certificate that a node presented belongs to another node")]
    CertificateNodeMismatch,
    #[error(
        "the record of a renewed certificate names the wrong node, or was not signed by the certificate's \
         issuer"
    )]
    RenewedCertificateMismatch,
    #[error(
        "the record that assigns replicas to a zone was signed by a node that is not a known gateway of any \
         zone"
    )]
    NotAGateway,
    #[error("the record that assigns replicas to a zone was signed by a gateway of another zone")]
    AssignmentZoneMismatch,
    #[error(
        "the node was admitted with the key of a site, and is in another zone: start it with that site's --zone"
    )]
    AdmittedToOtherZone,
    #[error("the record of a site's workload has the name of another one")]
    SiteNameMismatch,
    #[error("the node has the label of a site that is not its zone")]
    SiteLabelMismatch,
    #[error("invalid secret name")]
    InvalidSecretName,
    #[error("job tickets and receipts cannot be published as records")]
    JobRecordNotPublishable,
    #[error(
        "the identifier of the trust record does not match the hash of the document that the record \
         contains"
    )]
    TrustRecordKeyMismatch,
    #[error("the trust record is not signed by a root key")]
    TrustRecordNotSignedByRoot,
    #[error("the trust record has another author or date than its document")]
    AccessRecordMismatch,
    #[error(transparent)]
    Access(#[from] AccessError),
    #[error(transparent)]
    Scope(#[from] ScopeError),
    #[error(transparent)]
    InvalidRecordKey(#[from] IdError),
    #[error(transparent)]
    InvalidBody(#[from] WireError),
    #[error(transparent)]
    InvalidSpec(#[from] SpecError),
    #[error(transparent)]
    InvalidCertificate(#[from] CertificateError),
    #[error(transparent)]
    InvalidProgress(#[from] InvalidCertificate),
    #[error(transparent)]
    Trust(#[from] TrustError),
}

/// Returns the role that the author of a record needs, for the record kinds that users sign.
fn required_role(kind: RecordKind) -> Option<Roles> {
    match kind {
        RecordKind::WORKLOAD
        | RecordKind::CORDON
        | RecordKind::CONTACT_PLAN
        | RecordKind::SECRET
        | RecordKind::SITE_POLICY
        | RecordKind::DEVIATION
        | RecordKind::VOTER_CHANGE_REQUEST => Some(Roles::OPERATE),
        RecordKind::QUOTA | RecordKind::CERTIFICATE => Some(Roles::ADMIT),
        _ => None,
    }
}

impl AuthorisationView<'_> {
    /// Checks that the author of a record may publish it. Returns the reason if not.
    pub fn authorise(&self, ctx: &Context, record: &Record) -> Result<(), AuthorisationError> {
        let RecordId { kind, key, author } = record.id();
        let node = NodeId::from(*author);
        // A trust document is valid regardless of which root key wrapped it in a record.
        if *kind != RecordKind::TRUST && self.authority.is_revoked(author) {
            return Err(AuthorisationError::AuthorRevoked);
        }
        let signed_at = record.hlc().wall.min(ctx.wall_time());
        let require_role =
            |role, refusal: AuthorisationError| match self.authority.may(author, role, signed_at) {
                true => Ok(()),
                false if scope::is_by_deployer(self.authority, record, signed_at) => {
                    Ok(ScopeCheck { authority: self.authority, signatures: &*ctx.signature_verifier }
                        .record(record)?)
                }
                false => Err(scope::missing_grant_error(self.authority, record).map_or(refusal, Into::into)),
            };
        match *kind {
            RecordKind::NODE => {
                if *key != author.to_string() {
                    return Err(AuthorisationError::NodeRecordAuthorMismatch);
                }
                let body = NodeRecordBody::from_record(record)?;
                if body.info.labels.get(SITE_LABEL).is_some_and(|site| site != body.info.zone) {
                    return Err(AuthorisationError::SiteLabelMismatch);
                }
                self.check_node_certificate(ctx, (node, &body.info.zone), &body.info.certificate, false)
            }
            RecordKind::CLAIM => {
                self.check_is_known_member(node)?;
                key.parse::<WorkloadName>()?;
                body::decode_claim(record).map(drop).map_err(Into::into)
            }
            RecordKind::WORKLOAD => {
                require_role(Roles::OPERATE, AuthorisationError::MayNotDeploy)?;
                key.parse::<WorkloadName>()?;
                WorkloadRecordBody::from_record(record).map(drop).map_err(Into::into)
            }
            RecordKind::TRUST => self.authorise_trust_record(ctx, record),
            RecordKind::SUMMARY => {
                if *key != node.to_string() {
                    return Err(AuthorisationError::SummaryAuthorMismatch);
                }
                let summary = record.read(Summary::decode)?;
                if summary
                    .rooms
                    .iter()
                    .filter_map(|room| room.labels.get(SITE_LABEL))
                    .any(|site| site != summary.zone)
                {
                    return Err(AuthorisationError::SiteLabelMismatch);
                }
                self.check_node_certificate(ctx, (node, &summary.zone), &summary.certificate, false)
            }
            RecordKind::ALLOTMENT => {
                key.parse::<WorkloadName>()?;
                let assignment = record.read(Allotment::decode)?;
                match self.zones.zone_of(node) {
                    None => Err(AuthorisationError::NotAGateway),
                    Some(zone) if zone == assignment.zone => Ok(()),
                    Some(_) => Err(AuthorisationError::AssignmentZoneMismatch),
                }
            }
            RecordKind::CERTIFICATE => {
                // An expired renewal is stored too. It is verified again before any use.
                let verify = |at| self.verify_certificate(ctx, record.body(), at);
                let certificate = verify(ctx.wall_time()).or_else(|_| verify(signed_at))?;
                if certificate.node.to_string() == *key && certificate.issuer == *author {
                    Ok(())
                } else {
                    Err(AuthorisationError::RenewedCertificateMismatch)
                }
            }
            RecordKind::CORDON => {
                require_role(Roles::OPERATE, AuthorisationError::MayNotCordon)?;
                key.parse::<NodeId>()?;
                Cordon::decode(record.body()).map(drop).map_err(Into::into)
            }
            RecordKind::CONTACT_PLAN => {
                require_role(Roles::OPERATE, AuthorisationError::MayNotSetContactPlans)?;
                key.parse::<NodeId>()?;
                record.read(ContactProfile::decode).map(drop).map_err(Into::into)
            }
            RecordKind::QUOTA => {
                require_role(Roles::ADMIT, AuthorisationError::MayNotSetQuotas)?;
                key.parse::<Namespace>()?;
                Quota::decode(record.body()).map(drop).map_err(Into::into)
            }
            RecordKind::SECRET => {
                require_role(Roles::OPERATE, AuthorisationError::MayNotSetSecrets)?;
                if !is_plain_name(key) {
                    return Err(AuthorisationError::InvalidSecretName);
                }
                Secret::decode(record.body()).map(drop).map_err(Into::into)
            }
            PROGRESS_KIND => {
                let opened = OpenedProgress::of(record, ctx.mesh, &*ctx.signature_verifier)?;
                self.check_node_certificate(ctx, (node, &opened.zone), &opened.membership, true)
            }
            RecordKind::VOTER_CHANGE_REQUEST => {
                require_role(Roles::OPERATE, AuthorisationError::MayNotChooseVoters)?;
                key.parse::<WorkloadName>()?;
                VoterChangeRequest::decode(record.body()).map(drop).map_err(Into::into)
            }
            RecordKind::VOTE => {
                self.check_is_known_member(node)?;
                key.parse::<WorkloadName>()?;
                Votes::decode(record.body()).map(drop).map_err(Into::into)
            }
            RecordKind::ROSTER => {
                key.parse::<WorkloadName>()?;
                let roster = record.read(Roster::decode)?;
                // A roster outlives its certificate, because its history may be the only proof of the current
                // voters.
                self.check_node_certificate(ctx, (node, &roster.zone), &roster.certificate, true)
            }
            RecordKind::SITE => {
                let (name, body) = (key.parse::<WorkloadName>()?, record.read(SiteRecord::decode)?);
                if body.origin.as_ref().is_some_and(|origin| origin.site.name() != name) {
                    return Err(AuthorisationError::SiteNameMismatch);
                }
                self.check_node_certificate(ctx, (node, &body.zone), &body.certificate, true)
            }
            RecordKind::ZONE_STATUS => self.check_node_certificate(
                ctx,
                (node, key),
                &record.read(ZoneStatus::decode)?.certificate,
                true,
            ),
            RecordKind::WAVES => {
                let (_, progress) = (key.parse::<WorkloadName>()?, record.read(WaveProgress::decode)?);
                self.check_node_certificate(ctx, (node, &progress.zone), &progress.certificate, true)
            }
            RecordKind::SITE_POLICY => {
                require_role(Roles::OPERATE, AuthorisationError::MayNotHoldUpdates)?;
                record.read(SitePolicy::decode).map(drop).map_err(Into::into)
            }
            RecordKind::DEVIATION => {
                require_role(Roles::OPERATE, AuthorisationError::MayNotDeploy)?;
                Deviation::parse_key(key).ok_or(AuthorisationError::InvalidDeviationKey)?;
                record.read(Deviation::decode).map(drop).map_err(Into::into)
            }
            RecordKind::SITE_IMPORT => require_role(Roles::OPERATE, AuthorisationError::MayNotDeploy),
            RecordKind::ATTACHMENT => {
                key.parse::<NodeId>()?;
                record.read(Attachment::decode)?;
                self.zones.zone_of(node).map(drop).ok_or(AuthorisationError::NotAGateway)
            }
            RecordKind::JOB | RecordKind::RECEIPT => Err(AuthorisationError::JobRecordNotPublishable),
            // A record kind from a newer version is stored and forwarded for nodes that understand it.
            _ if self.authority.may(author, Roles::OPERATE, signed_at) => Ok(()),
            _ => self.check_is_known_member(node),
        }
    }

    /// Checks that the author of a record submitted through the admin API may publish it. Unlike
    /// [`AuthorisationView::authorise`], this requires a delegation that is currently valid, so that
    /// backdating the record cannot bypass an expiry.
    pub fn authorise_submission(&self, ctx: &Context, record: &Record) -> Result<(), AuthorisationError> {
        let RecordId { kind, author, .. } = record.id();
        if scope::may_submit(self.authority, record, ctx.wall_time().max(record.hlc().wall)) {
            ScopeCheck { authority: self.authority, signatures: &*ctx.signature_verifier }.record(record)?;
            return self.authorise(ctx, record);
        }
        if let Some(error) = scope::missing_grant_error(self.authority, record) {
            return Err(error.into());
        }
        // Other kinds are signed by a node's key, wrapped by a root key, or from a newer version.
        let is_exempt =
            *kind == RecordKind::TRUST || self.check_is_known_member(NodeId::from(*author)).is_ok();
        if let Some(role) = required_role(*kind).or((!is_exempt).then_some(Roles::OPERATE))
            && self.authority.was_entrusted(author, role)
            && !self.authority.may(author, role, ctx.wall_time().max(record.hlc().wall))
        {
            return Err(AuthorisationError::DelegationExpired { author: *author, role });
        }
        self.authorise(ctx, record)
    }

    /// Checks that a trust record is keyed by the hash of its document and signed by a root key, so that
    /// other keys cannot publish duplicates of it.
    fn authorise_trust_record(&self, ctx: &Context, record: &Record) -> Result<(), AuthorisationError> {
        let genesis = self.authority.genesis();
        if record.id().key != Hash::of(record.body()).to_string() {
            return Err(AuthorisationError::TrustRecordKeyMismatch);
        }
        if let Some(document) = Document::open(record.body(), ctx.mesh, &*ctx.signature_verifier) {
            if !document.signers.contains(&record.id().author) || document.issued_at != record.hlc().wall {
                return Err(AuthorisationError::AccessRecordMismatch);
            }
            return Ok(self.authority.access().check(&document)?);
        }
        if !genesis.roots.contains(&record.id().author) {
            return Err(AuthorisationError::TrustRecordNotSignedByRoot);
        }
        match TrustStatement::verify(record.body(), ctx.mesh, genesis, &*ctx.signature_verifier) {
            // A document from a newer version is stored for nodes that understand it.
            Ok(_) | Err(TrustError::UnknownKind { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn verify_certificate(
        &self,
        ctx: &Context,
        certificate: &[u8],
        at: Wall,
    ) -> Result<Certificate, AuthorisationError> {
        Certificate::verify(certificate, self.authority, at, &*ctx.signature_verifier).map_err(Into::into)
    }

    /// Checks that a certificate is valid for a node in a zone. Its dates do not count if that is this node's
    /// zone, which must keep working while no node can renew it.
    fn check_node_certificate(
        &self,
        ctx: &Context,
        (node, zone): (NodeId, &str),
        certificate: &[u8],
        may_have_expired: bool,
    ) -> Result<(), AuthorisationError> {
        let is_own_zone = zone == self.own_zone && !DataDefect::ExpiryBreaksSite.is_on();
        let verify = if may_have_expired || is_own_zone {
            Certificate::verify_without_dates
        } else {
            Certificate::verify
        };
        let certificate = verify(certificate, self.authority, ctx.wall_time(), &*ctx.signature_verifier)?;
        if certificate.node != node {
            Err(AuthorisationError::CertificateNodeMismatch)
        } else if !self.authority.admits_to_zone(&certificate.issuer, zone, ctx.wall_time()) {
            Err(AuthorisationError::AdmittedToOtherZone)
        } else {
            Ok(())
        }
    }

    fn check_is_known_member(&self, node: NodeId) -> Result<(), AuthorisationError> {
        if self.nodes.contains_key(&node) { Ok(()) } else { Err(AuthorisationError::NotAMember) }
    }
}
