//! The messages by which the voters of exclusive work repair each other's slot stores.

use crate::exclusive::Change;
use crate::vault::message::{Copy, Version};
use minicbor::{Decode, Encode};
use orbweave_model::{Wall, WorkloadName};

/// A message between two voters of the same voter set and the same data.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct SlotRepairMessage {
    #[n(0)]
    pub workload: WorkloadName,
    /// The ID of the workload's data, if its specification states it.
    #[n(1)]
    pub data_id: Option<Wall>,
    #[n(2)]
    pub voter_set: Change,
    #[n(3)]
    pub body: SlotRepairBody,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum SlotRepairBody {
    /// The sender's version of each slot that it has data of, and has leased to no node.
    #[n(0)]
    Versions(#[n(0)] Vec<(u32, Version)>),
    /// Requests the data of a slot.
    #[n(1)]
    Fetch(#[n(0)] u32),
    /// The response to `Fetch`.
    #[n(2)]
    Data(#[n(0)] u32, #[n(1)] Copy),
}
