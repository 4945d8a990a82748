//! Certificate renewal.
//!
//! A node with an admission key reissues certificates once half of their validity has elapsed. They are
//! replicated as records, so a node normally renews without sending a request. A node whose certificate
//! expired while it was offline gets neither links nor records, and requests a renewal from the peers that it
//! would otherwise dial. Revoked nodes are not renewed.

use crate::common::concat_cbor_maps;
use crate::io::Output;
use crate::links::Links;
use crate::node::Node;
use minicbor::{Decode, Encode};
use orbweave_model::{NodeId, limit, wire};
use orbweave_state::record::{Record, RecordKind};
use orbweave_state::sync::WireVersion;
use orbweave_trust::{Certificate, Roles, SecretKey};
use std::sync::Arc;

/// The field of a node record that specifies whether the node can renew certificates. Older releases omit the
/// field.
#[derive(Encode, Decode)]
#[cbor(map)]
struct CanAdmitField {
    #[n(30)]
    can_admit_nodes: Option<bool>,
}

impl Node {
    /// Returns the encoded node record `body` with an added flag that specifies whether this node holds a
    /// valid admission key.
    pub(crate) fn append_can_admit_field(&self, body: &[u8]) -> Vec<u8> {
        let admits = (self.wire_version == WireVersion::Current).then(|| self.can_admit_nodes());
        concat_cbor_maps(body, &wire::encode(&CanAdmitField { can_admit_nodes: admits }))
    }

    fn can_admit_nodes(&self) -> bool {
        let is_valid =
            |key: &SecretKey| self.authority.may(&key.public(), Roles::ADMIT, self.ctx.wall_time());
        self.admission_key.as_ref().is_some_and(is_valid)
    }

    /// Returns whether a node in this zone holds a valid admission key, or `None` if the node runs a version
    /// that does not publish this information.
    #[doc(hidden)]
    pub fn has_admission_key(&self, node: NodeId) -> Option<bool> {
        if node == self.ctx.me {
            return Some(self.can_admit_nodes());
        }
        let body = self.records.own_node_record(node)?.body();
        wire::decode_open::<CanAdmitField>("a node record", body, limit::RECORD_BYTES_MAX)
            .ok()?
            .can_admit_nodes
    }

    /// Returns the certificates of this zone's nodes.
    #[doc(hidden)]
    pub fn member_certificates(&self) -> impl Iterator<Item = &Certificate> {
        self.nodes.keys().filter_map(|node| self.certificates.get(node)).map(Arc::as_ref)
    }

    /// Renews the certificates that are due, if this node has a valid admission key.
    pub(crate) fn renew_due_certificates(&mut self) {
        // A certificate issued with a wrong clock would be valid never or far too long.
        if !self.ctx.may_expire_records() {
            return;
        }
        let now = self.ctx.wall_time();
        let Some(issuer) = self.admission_key.as_ref().map(|key| key.public()) else { return };
        // A renewal that cannot be persisted never becomes visible, and would be reissued endlessly.
        if !self.ctx.disk.is_writable() || !self.authority.may(&issuer, Roles::ADMIT, now) {
            return;
        }
        let due: Vec<Arc<Certificate>> = self
            .certificates
            .values()
            .filter(|c| self.nodes.contains_key(&c.node))
            // A certificate that is not valid yet was issued by a node whose clock was ahead.
            .filter(|c| {
                (c.renew_from() <= now || c.not_before > now) && !self.authority.is_revoked(&c.node.into())
            })
            .filter(|c| {
                self.newest_renewed_certificate(c.node).is_none_or(|newest| newest.renew_from() <= now)
            })
            .cloned()
            .collect();
        for old in due {
            let successor = old.successor(&self.authority, issuer, now);
            if let (Ok(renewed), Some(key)) = (successor, &self.admission_key) {
                let labels =
                    self.nodes.get(&old.node).map(|info| Certificate::labels_unchecked(&info.certificate));
                let body = renewed.issue_with_labels(key, labels.unwrap_or_default());
                let hlc = self.ctx.hlc.tick(now);
                let key_text = old.node.to_string();
                let bytes = Record::sign(key, self.ctx.mesh, RecordKind::CERTIFICATE, &key_text, hlc, body);
                if let Ok(record) = Record::open(&bytes, self.ctx.mesh, &*self.ctx.signature_verifier) {
                    self.stage_record(record, Vec::new());
                }
            }
        }
    }

    /// Returns the newest valid renewal of a node's certificate from any issuer.
    fn newest_renewed_certificate(&self, node: NodeId) -> Option<Certificate> {
        self.records
            .store()
            .rivals(RecordKind::CERTIFICATE, &node.to_string())
            .filter_map(|r| {
                Certificate::verify(
                    r.body(),
                    &self.authority,
                    self.ctx.wall_time(),
                    &*self.ctx.signature_verifier,
                )
                .ok()
            })
            .max_by_key(|c| c.serial)
    }

    /// Returns whether this node's certificate has expired, so that it may only request a renewal.
    pub(crate) fn is_own_certificate_expired(&self) -> bool {
        self.certificates.get(&self.ctx.me).is_some_and(|own| own.expires <= self.ctx.wall_time())
    }

    /// Handles the certificate that a peer sent in response to a renewal request.
    pub(crate) fn on_renewal_response(&mut self, certificate: &[u8]) {
        self.adopt_renewed_certificate(certificate);
        if !self.is_own_certificate_expired() {
            self.with_links(Links::redial_all);
        }
    }

    /// Adopts a renewed certificate if it is valid, is for this node, and is newer than the current one.
    pub(crate) fn adopt_renewed_certificate(&mut self, body: &[u8]) {
        let Ok(renewed) =
            Certificate::verify(body, &self.authority, self.ctx.wall_time(), &*self.ctx.signature_verifier)
        else {
            return;
        };
        let newer = self.certificates.get(&self.ctx.me).is_none_or(|own| renewed.serial > own.serial);
        if renewed.node == self.ctx.me && newer {
            self.own_node_info.labels =
                self.own_node_info.labels.with_trusted(&Certificate::labels_unchecked(body));
            self.own_node_info.certificate = body.to_vec().into();
            self.certificates.insert(self.ctx.me, renewed.into());
            self.ctx.emit(Output::Renewed { certificate: body.to_vec() });
            self.publish_node_record();
        }
    }
}
