//! Encodes a schedule as a cordon record, which every release keeps.

use super::cordon::{Cordon, Service};
use crate::common::concat_cbor_maps;
use crate::schedule::record::Schedule;
use orbweave_model::{Hlc, MeshId, Wall};
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::SecretKey;

impl Schedule {
    /// Encodes the schedule as a record body.
    pub fn encode(&self) -> Vec<u8> {
        let cordon = Cordon { generation: self.term.generation, service: Service::Open };
        concat_cbor_maps(&cordon.encode(), &self.encode_as_field())
    }

    /// Returns the schedule as a record that `operator` has signed.
    pub fn sign(&self, operator: &SecretKey, mesh: MeshId) -> Vec<u8> {
        // A later generation must also supersede an earlier record of the same author.
        let hlc = Hlc { wall: Wall(self.term.generation), count: 0 };
        Record::sign(operator, mesh, RecordKind::CORDON, &Self::record_key(&self.name), hlc, self.encode())
    }
}
