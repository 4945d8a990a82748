//! Certificates that grow old: a node that holds an admission key issues new ones
//! from half of their life on, and they travel as records, so that a node renews
//! without asking anybody. A node that was away for so long that its own has expired
//! gets no link and no record: it asks, wherever it would have dialled. A revoked node
//! gets none.

use crate::common::joined;
use crate::io::Output;
use crate::links::Links;
use crate::node::Node;
use minicbor::{Decode, Encode};
use orbweave_model::{NodeId, limit, wire};
use orbweave_state::record::{Record, RecordKind};
use orbweave_state::sync::WireVersion;
use orbweave_trust::{Certificate, Roles, SecretKey};
use std::sync::Arc;

/// The key of a node record that specifies whether the node can renew certificates. Released nodes omit it.
#[derive(Encode, Decode)]
#[cbor(map)]
struct Admits {
    #[n(30)]
    admits: Option<bool>,
}

impl Node {
    /// The body of this node's record, extended by whether it holds a valid admission key.
    pub(crate) fn with_admission_flag(&self, body: &[u8]) -> Vec<u8> {
        let admits = (self.speaks == WireVersion::Current).then(|| self.can_admit());
        joined(body, &wire::encode(&Admits { admits }))
    }

    fn can_admit(&self) -> bool {
        let is_valid = |key: &SecretKey| self.authority.may(&key.public(), Roles::ADMIT, self.ctx.wall());
        self.admission.as_ref().is_some_and(is_valid)
    }

    /// Whether a node of this zone holds a valid admission key. None if its version does not report that.
    #[doc(hidden)]
    pub fn admits(&self, node: NodeId) -> Option<bool> {
        if node == self.ctx.me {
            return Some(self.can_admit());
        }
        let body = self.records.own(node)?.body();
        wire::decode_open::<Admits>("a node record", body, limit::RECORD_BYTES_MAX).ok()?.admits
    }

    /// The certificates of this zone's nodes.
    #[doc(hidden)]
    pub fn member_certificates(&self) -> impl Iterator<Item = &Certificate> {
        self.nodes.keys().filter_map(|node| self.certificates.get(node)).map(Arc::as_ref)
    }

    /// Issues what is due, where this node may.
    pub(crate) fn tick_renewals(&mut self) {
        // What is issued under a wrong clock holds for nobody, or for ever.
        if !self.ctx.may_expire() {
            return;
        }
        let now = self.ctx.wall();
        let Some(issuer) = self.admission.as_ref().map(|key| key.public()) else { return };
        // Nobody would see what cannot be written, and so it would be issued again and again.
        if !self.ctx.disk.writes() || !self.authority.may(&issuer, Roles::ADMIT, now) {
            return;
        }
        let due: Vec<Arc<Certificate>> = self
            .certificates
            .values()
            .filter(|c| self.nodes.contains_key(&c.node))
            // One that begins later was issued by a clock that was ahead.
            .filter(|c| {
                (c.renew_from() <= now || c.not_before > now) && !self.authority.is_revoked(&c.node.into())
            })
            .filter(|c| self.newest_renewal(c.node).is_none_or(|newest| newest.renew_from() <= now))
            .cloned()
            .collect();
        for old in due {
            let successor = old.successor(&self.authority, issuer, now);
            if let (Ok(renewed), Some(key)) = (successor, &self.admission) {
                let body = renewed.issue(key);
                let hlc = self.ctx.hlc.tick(now);
                let key_text = old.node.to_string();
                let bytes = Record::sign(key, self.ctx.mesh, RecordKind::CERTIFICATE, &key_text, hlc, body);
                if let Ok(record) = Record::open(&bytes, self.ctx.mesh, &*self.ctx.check) {
                    self.stage(record, Vec::new());
                }
            }
        }
    }

    /// The newest certificate that some issuer made for a node since it joined.
    fn newest_renewal(&self, node: NodeId) -> Option<Certificate> {
        self.records
            .store()
            .rivals(RecordKind::CERTIFICATE, &node.to_string())
            .filter_map(|r| {
                Certificate::verify(r.body(), &self.authority, self.ctx.wall(), &*self.ctx.check).ok()
            })
            .max_by_key(|c| c.serial)
    }

    /// Whether this node may only ask for a new certificate.
    pub(crate) fn may_only_renew(&self) -> bool {
        self.certificates.get(&self.ctx.me).is_some_and(|own| own.expires <= self.ctx.wall())
    }

    /// A peer that was asked answered with a certificate.
    pub(crate) fn on_certified(&mut self, certificate: &[u8]) {
        self.adopt_renewal(certificate);
        if !self.may_only_renew() {
            self.with_links(Links::dial_all_again);
        }
    }

    /// Takes a renewed certificate of its own up.
    pub(crate) fn adopt_renewal(&mut self, body: &[u8]) {
        let Ok(renewed) = Certificate::verify(body, &self.authority, self.ctx.wall(), &*self.ctx.check)
        else {
            return;
        };
        let newer = self.certificates.get(&self.ctx.me).is_none_or(|own| renewed.serial > own.serial);
        if renewed.node == self.ctx.me && newer {
            self.info.certificate = body.to_vec().into();
            self.certificates.insert(self.ctx.me, renewed.into());
            self.ctx.emit(Output::Renewed { certificate: body.to_vec() });
            self.publish_node_record();
        }
    }
}
