//! Batch results, and how to determine from the coordinators' reports whether a batch is concluded.

use crate::job::ticket::{JobSpec, Pack};
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::plant::{self, Plant};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{Hash, MeshId, NodeId, WorkloadName, limit};
use orbweave_state::record::{Opener, Record, RecordKind};
use std::collections::BTreeMap;

/// Maximum size of a signed receipt, chosen so that the receipts of all batches of a job fit into one
/// message.
pub const RECEIPT_BYTES_MAX: usize = 640;

/// A worker's signed statement of a batch's result.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Receipt {
    /// The hash that identifies the job: see [`JobSpec::identity`].
    #[n(0)]
    pub job: Hash,
    /// The index of the batch within the job.
    #[n(1)]
    pub lot: u32,
    /// The blob that holds the output and exit status of each task.
    #[n(2)]
    pub output: Pack,
    /// Number of tasks that failed on every attempt.
    #[n(3)]
    pub failed: u32,
    /// The duration of the batch, in milliseconds.
    #[n(4)]
    pub took_ms: u64,
}

/// An error from verifying a receipt. No state was changed.
#[derive(Debug, thiserror::Error)]
pub enum ReceiptError {
    /// The record is not validly signed by its stated author.
    #[error(transparent)]
    Record(#[from] orbweave_state::record::RecordError),
    /// The body cannot be decoded.
    #[error(transparent)]
    Wire(#[from] WireError),
    /// The record is not a receipt, or is a receipt for another job.
    #[error("the record is not a receipt (a signed result) for this job")]
    Other,
    /// The receipt is larger than [`RECEIPT_BYTES_MAX`]. Contains its size in bytes.
    #[error("the receipt is too large: {0} bytes, more than the {RECEIPT_BYTES_MAX} allowed")]
    Long(usize),
}

impl Receipt {
    /// Encodes the receipt as a record body.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    /// Decodes a previously verified receipt, without checking its signature.
    pub(crate) fn decode_unverified(bytes: &[u8]) -> Option<Self> {
        let body = Record::peek(bytes).ok()?;
        wire::decode_open("a receipt", body, limit::RECORD_BYTES_MAX).ok()
    }

    /// Verifies a receipt, and returns its signer and content.
    pub fn open(
        bytes: &[u8],
        mesh: MeshId,
        job: &WorkloadName,
        opener: &(impl Opener + ?Sized),
    ) -> Result<(NodeId, Self), ReceiptError> {
        if bytes.len() > RECEIPT_BYTES_MAX {
            return Err(ReceiptError::Long(bytes.len()));
        }
        let record = Record::open(bytes, mesh, opener)?;
        if record.id().kind != RecordKind::RECEIPT || record.id().key != job.as_str() {
            return Err(ReceiptError::Other);
        }
        let receipt = wire::decode_open("a receipt", record.body(), limit::RECORD_BYTES_MAX)?;
        Ok((record.id().author.into(), receipt))
    }
}

/// Maximum length, in bytes, of the reason recorded for a batch that failed.
pub const REASON_BYTES_MAX: usize = 300;

/// Truncates a reason to [`REASON_BYTES_MAX`] bytes, at a character boundary.
pub(crate) fn truncate_reason(reason: &str) -> String {
    let mut end = reason.len().min(REASON_BYTES_MAX);
    while !reason.is_char_boundary(end) {
        end -= 1;
    }
    reason[..end].to_owned()
}

/// The final result of a batch. Coordinators may record different results. A result is valid only if a
/// majority of them recorded it under the same ballot.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Conclusion {
    /// A worker ran the batch. Contains its signed receipt.
    #[n(0)]
    Ran(#[n(0)] ByteVec),
    /// The batch was cancelled. It may have run.
    #[n(1)]
    Cancelled,
    /// No worker returned a receipt in time, for the given reason. The batch may have run.
    #[n(2)]
    GivenUp(#[n(0)] String),
    /// The batch certainly did not run: it was never dispatched, or its input was never written.
    #[n(3)]
    NotRun(#[n(0)] String),
}

impl Conclusion {
    /// Returns the result that a new leader must propose if it finds this result already recorded.
    ///
    /// `NotRun` becomes `GivenUp`. If only a minority recorded `NotRun`, another leader may have dispatched
    /// the batch in the meantime.
    pub(crate) fn into_proposal_for_new_leader(self) -> Self {
        match self {
            Self::NotRun(why) => Self::GivenUp(why),
            other => other,
        }
    }
}

/// The final result that one job coordinator has persisted for one batch.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct LotReport {
    /// The index of the batch within the job.
    #[n(0)]
    pub lot: u32,
    /// The Paxos ballot under which the batch's result was recorded.
    #[n(1)]
    pub ballot: u64,
    /// The recorded final result of the batch.
    #[n(2)]
    pub conclusion: Conclusion,
}

/// One coordinator's report on the state of a job.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct JobReport {
    /// The coordinator that made this report.
    #[n(0)]
    pub steward: NodeId,
    /// The job's signed ticket, which contains its specification.
    #[n(1)]
    pub ticket: ByteVec,
    /// The final results of the batches that the coordinator has recorded.
    #[n(2)]
    pub lots: Vec<LotReport>,
    /// The running batches and their workers. Empty unless this coordinator is the leader.
    #[n(3)]
    pub running: Vec<(u32, NodeId)>,
    /// The reason why the remaining batches are not running, if any. Only the leading coordinator reports a
    /// reason.
    #[n(4)]
    pub waits: Option<String>,
}

/// Returns the agreed final result of each batch. A result is agreed if a majority of the coordinators
/// recorded it under the same ballot. Batches without an agreed result are omitted.
pub fn concluded(spec: &JobSpec, reports: &[JobReport]) -> BTreeMap<u32, Conclusion> {
    let reports: BTreeMap<NodeId, &JobReport> =
        reports.iter().map(|report| (report.steward, report)).collect();
    let mut votes: BTreeMap<u32, Vec<(u64, &Conclusion)>> = BTreeMap::new();
    for report in spec.stewards.iter().filter_map(|coordinator| reports.get(coordinator)) {
        // Count at most one vote per coordinator and batch.
        let batches: BTreeMap<u32, &LotReport> = report.lots.iter().map(|batch| (batch.lot, batch)).collect();
        for (number, batch) in batches {
            votes.entry(number).or_default().push((batch.ballot, &batch.conclusion));
        }
    }
    let agreed = |votes: &[(u64, &Conclusion)]| {
        let count = |one: &(u64, &Conclusion)| votes.iter().filter(|other| *other == one).count();
        let majority = if plant::on(Plant::ReceiptFromOne) { 1 } else { spec.majority() };
        votes.iter().find(|one| count(one) >= majority).map(|(_, conclusion)| (*conclusion).clone())
    };
    votes.into_iter().filter_map(|(batch, votes)| Some((batch, agreed(&votes)?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec() -> JobSpec {
        JobSpec {
            release: Vec::new().into(),
            args: Vec::new(),
            env: Vec::new(),
            tasks: 2,
            lot: 1,
            inputs: Vec::new(),
            requires: "".parse().unwrap(),
            need: orbweave_model::Resources::default(),
            task_ms: 1,
            deadline: orbweave_model::Wall(1),
            retries: 0,
            stewards: [1, 2, 3].map(|n| NodeId([n; 32])).to_vec(),
            cancelled: false,
            source: None,
        }
    }

    fn report(coordinator: u8, batch: u32, ballot: u64, why: &str) -> JobReport {
        let conclusion = Conclusion::GivenUp(why.to_owned());
        let batches = vec![LotReport { lot: batch, ballot, conclusion }];
        JobReport {
            steward: NodeId([coordinator; 32]),
            ticket: Vec::new().into(),
            lots: batches,
            running: Vec::new(),
            waits: None,
        }
    }

    #[test]
    fn batch_is_concluded_only_by_a_majority_under_one_ballot() {
        let concluded = |reports: &[JobReport]| concluded(&spec(), reports);
        assert!(concluded(&[report(1, 0, 0, "a")]).is_empty(), "a single coordinator");
        assert!(
            concluded(&[report(1, 0, 0, "a"), report(1, 0, 0, "a")]).is_empty(),
            "the same coordinator twice"
        );
        assert!(
            concluded(&[report(1, 0, 0, "a"), report(9, 0, 0, "a")]).is_empty(),
            "a coordinator and an unrelated node"
        );
        assert!(concluded(&[report(1, 0, 0, "a"), report(2, 0, 1, "a")]).is_empty(), "under two ballots");
        assert!(concluded(&[report(1, 0, 0, "a"), report(2, 0, 0, "b")]).is_empty(), "different conclusions");
        let two = concluded(&[report(3, 0, 1, "b"), report(1, 0, 4, "a"), report(2, 0, 4, "a")]);
        assert_eq!(two, BTreeMap::from([(0, Conclusion::GivenUp("a".to_owned()))]));
    }
}
