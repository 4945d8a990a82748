//! Certificate renewal.
//!
//! A node with an admission key reissues the certificates of its zone once half of their validity has elapsed. They
//! are replicated as records. Any other node requests its renewal from the gateways of other zones. Until one
//! responds, a node whose certificate has expired works only with its own zone. Revoked nodes are not renewed.

use crate::interface::Output;
use crate::links::Links;
use crate::node::Node;
use crate::protocol::body::NodeRecordBody;
use orbweave_model::{Labels, Mono, NodeId, PublicKey};
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::{Certificate, Roles, SecretKey};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Time for which a renewal that is due waits for an admitting node of the same zone.
const LOCAL_RENEWAL_TIMEOUT: Duration = Duration::from_secs(120);
/// Interval between requests to other zones, before and after the certificate has expired.
const REQUEST_INTERVALS: (Duration, Duration) = (Duration::from_secs(300), Duration::from_secs(10));
/// Number of gateways that are asked at a time.
const GATEWAYS_PER_REQUEST: usize = 3;

#[derive(Debug, Default)]
pub(super) struct RenewalRequests {
    next_at: Mono,
    asked_count: usize,
}

/// The nodes whose certificates a node accepts after their expiry.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct ZoneMembers {
    nodes: BTreeSet<NodeId>,
    /// Set while a node that its site has admitted knows none of the site's nodes.
    includes_all: bool,
}

impl ZoneMembers {
    /// Returns whether `node` is one of them.
    pub fn contains(&self, node: NodeId) -> bool {
        self.includes_all || self.nodes.contains(&node)
    }
}

impl Node {
    /// Returns the nodes that this node knows, or has known, as members of its zone.
    #[doc(hidden)]
    pub fn zone_members(&self) -> ZoneMembers {
        let earlier = self.records.retained_expired().map(|record| record.id().author.into());
        let nodes: BTreeSet<NodeId> = self.nodes.keys().copied().chain(earlier).collect();
        let is_alone = nodes.iter().all(|node| *node == self.ctx.me);
        ZoneMembers { includes_all: is_alone && self.was_admitted_by_site(), nodes }
    }

    pub(crate) fn was_admitted_by_site(&self) -> bool {
        let own = self.certificates.get(&self.ctx.me);
        own.is_some_and(|own| self.authority.is_site_key(&own.issuer, self.ctx.wall_time()))
    }

    pub(crate) fn is_renewal_overdue(&self) -> bool {
        let own = self.certificates.get(&self.ctx.me);
        own.is_some_and(|own| own.renew_from() + LOCAL_RENEWAL_TIMEOUT <= self.ctx.wall_time())
            || self.is_own_certificate_future_dated()
    }

    /// Asks the next gateways of other zones for a renewal, if no node of this zone has made one.
    pub(crate) fn request_overdue_renewal(&mut self) {
        let now = self.ctx.now.mono;
        if now < self.renewal_requests.next_at || !self.is_renewal_overdue() || self.is_on_scheduled_links() {
            return;
        }
        let interval =
            if self.is_own_certificate_expired() { REQUEST_INTERVALS.1 } else { REQUEST_INTERVALS.0 };
        let (gateways, first) = (self.remembered_gateways(), self.renewal_requests.asked_count);
        self.renewal_requests = RenewalRequests {
            next_at: now + interval,
            asked_count: first.wrapping_add(GATEWAYS_PER_REQUEST),
        };
        let next = gateways.iter().cycle().skip(first % gateways.len().max(1));
        for (peer, addresses) in next.take(GATEWAYS_PER_REQUEST.min(gateways.len())).cloned() {
            self.ctx.emit(Output::AskRenewal { peer, addresses });
        }
    }

    pub(super) fn can_admit_nodes(&self) -> bool {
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
        NodeRecordBody::from_record(self.records.own_node_record(node)?).ok()?.can_admit_nodes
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
        if !self.ctx.disk.is_writable() || !self.authority.may_admit(&issuer, now) {
            return;
        }
        let due: Vec<Arc<Certificate>> = self
            .certificates
            .values()
            .filter(|c| {
                self.nodes.contains_key(&c.node) && c.may_be_renewed_by(&self.authority, &issuer, now)
            })
            // A certificate that is not valid yet was issued by a node whose clock was ahead.
            .filter(|c| {
                (c.renew_from() <= now || c.not_before > now) && !self.authority.is_revoked(&c.node.into())
            })
            .filter(|c| {
                let newest = self.newest_renewed_certificate(c.node);
                newest.is_none_or(|newest| newest.renew_from() <= now || newest.serial <= c.serial)
            })
            .cloned()
            .collect();
        let mut renewals: BTreeMap<NodeId, (Certificate, Labels)> = BTreeMap::new();
        for (future, labels) in self.future_dated_renewals(issuer) {
            if let Ok(mut replacement) = future.successor(&self.authority, issuer, now) {
                // Its node must not adopt it, because it may have other labels by now.
                replacement.serial = 0;
                renewals.insert(future.node, (replacement, labels));
            }
        }
        for old in due {
            if let Ok(renewed) = old.successor(&self.authority, issuer, now) {
                let labels =
                    self.nodes.get(&old.node).map(|info| Certificate::labels_unchecked(&info.certificate));
                renewals.insert(old.node, (renewed, labels.unwrap_or_default()));
            }
        }
        for (node, (renewed, labels)) in renewals {
            let Some(key) = &self.admission_key else { return };
            let (body, hlc) = (renewed.issue_with_labels(key, labels), self.ctx.hlc.tick(now));
            let bytes =
                Record::sign(key, self.ctx.mesh, RecordKind::CERTIFICATE, &node.to_string(), hlc, body);
            if let Ok(record) = Record::open(&bytes, self.ctx.mesh, &*self.ctx.signature_verifier) {
                self.stage_record(record, Vec::new());
            }
        }
    }

    /// Returns the renewals that `issuer` signed with a clock that was ahead, with their labels. Peers refuse their
    /// records at every reconciliation until it replaces them, even if the nodes have valid certificates by now.
    fn future_dated_renewals(&self, issuer: PublicKey) -> Vec<(Certificate, Labels)> {
        let horizon = self.ctx.latest_possible_peer_timestamp();
        let records = self.records.store().of_kind(RecordKind::CERTIFICATE);
        let verifier = &*self.ctx.signature_verifier;
        records
            .filter(|record| record.id().author == issuer && record.hlc().wall > horizon)
            .filter_map(|record| {
                let renewed =
                    Certificate::verify(record.body(), &self.authority, record.hlc().wall, verifier);
                Some((renewed.ok()?, Certificate::labels_unchecked(record.body())))
            })
            .collect()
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
            .filter(|renewed| self.may_replace_certificate_of(node, renewed))
            .max_by_key(|c| c.serial)
    }

    fn may_replace_certificate_of(&self, node: NodeId, renewed: &Certificate) -> bool {
        let held = self.certificates.get(&node);
        held.is_none_or(|held| held.may_be_renewed_by(&self.authority, &renewed.issuer, self.ctx.wall_time()))
    }

    /// Returns whether this node's certificate has expired, so that other zones refuse it.
    pub(crate) fn is_own_certificate_expired(&self) -> bool {
        self.certificates.get(&self.ctx.me).is_some_and(|own| own.expires <= self.ctx.wall_time())
    }

    /// Returns whether this node's certificate is not valid yet, so that either its date or this clock is wrong.
    pub(crate) fn is_own_certificate_future_dated(&self) -> bool {
        self.certificates.get(&self.ctx.me).is_some_and(|own| self.ctx.wall_time() < own.not_before)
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
        if renewed.node == self.ctx.me && newer && self.may_replace_certificate_of(self.ctx.me, &renewed) {
            self.own_node_info.labels =
                self.own_node_info.labels.with_trusted(&Certificate::labels_unchecked(body));
            self.own_node_info.certificate = body.to_vec().into();
            self.certificates.insert(self.ctx.me, renewed.into());
            self.ctx.emit(Output::Renewed { certificate: body.to_vec() });
            self.publish_node_record();
        }
    }
}
