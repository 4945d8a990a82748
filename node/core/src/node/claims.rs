//! Sends claims directly to the nodes that cannot wait for gossip or reconciliation.

use super::Node;
use super::records::encode_datagram;
use crate::claim::ClaimRange;
use crate::interface::Output;
use crate::protocol::body;
use orbweave_model::{NodeId, WorkloadName};
use orbweave_scheduler::rivals::Phase;
use orbweave_state::record::{Record, RecordId, RecordKind};

impl Node {
    /// Sends a claim directly to the nodes that would reassign its slots if they became vacant, so that those
    /// nodes need not wait for gossip or reconciliation.
    pub(super) fn push_claim_to_placers(&mut self, record: &Record) {
        if record.id().kind != RecordKind::CLAIM {
            return;
        }
        let Ok(claim) = body::decode_claim(record) else { return };
        let Some(bytes) = encode_datagram(record) else { return };
        let Ok(name) = record.id().key.parse::<WorkloadName>() else { return };
        let placers = self.placer_view().failover_placers(&name, &claim);
        #[cfg(feature = "plants")]
        let placers = crate::defects::shuffle_if_defect_injected(placers);
        for to in placers {
            self.ctx.emit(Output::Datagram { to, bytes: bytes.clone() });
        }
    }

    /// Sends this node's claim to a holder of the same slot that may not have received it. A holder that had would have
    /// chosen a higher epoch. Only the loser of a conflict acts, so it must not wait for reconciliation.
    pub(super) fn send_claim_if_overlooked(&mut self, holder: NodeId, key: &str) {
        let Ok(name) = key.parse::<WorkloadName>() else { return };
        let Some(claims) = self.catalogue.claims().get(&name) else { return };
        let (Some(own), Some(other)) = (claims.get(&self.ctx.me), claims.get(&holder)) else { return };
        let overlooks = |first: &ClaimRange, second: &ClaimRange| {
            first.epoch <= second.epoch && ![first.phase, second.phase].contains(&Phase::Draining)
        };
        // Of two overlapping ranges, one contains the start of the other.
        let is_overlooked = other
            .ranges
            .iter()
            .any(|of| own.at(of.slots.start).is_some_and(|own| overlooks(of, own)))
            || own.ranges.iter().any(|own| other.at(own.slots.start).is_some_and(|of| overlooks(of, own)));
        if is_overlooked {
            self.send_claim(holder, &name);
        }
    }

    pub(super) fn send_claim(&mut self, to: NodeId, name: &WorkloadName) {
        let id = RecordId { kind: RecordKind::CLAIM, key: name.to_string(), author: self.ctx.me.into() };
        if let Some(bytes) = self.records.store().get(&id).and_then(encode_datagram) {
            self.ctx.emit(Output::Datagram { to, bytes });
        }
    }

    /// Sends this node's claim immediately to the directly connected members (its hosts). Used on scheduled
    /// links, where the claim would otherwise wait for the next record exchange. Other nodes keep offering
    /// the slot until the hosts have the claim.
    pub(super) fn send_claim_to_attached_peers(&mut self, record: &Record) {
        if record.id().kind == RecordKind::CLAIM
            && let Some(bytes) = encode_datagram(record)
        {
            for to in self.links.attached_ground_nodes().to_vec() {
                self.ctx.emit(Output::Datagram { to, bytes: bytes.clone() });
            }
        }
    }
}
