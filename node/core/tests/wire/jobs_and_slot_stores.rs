//! Golden tests for the messages and persisted entries of jobs and slot stores.

use crate::{RESOURCES, with_unknown_key};
use orbweave_core::entry::DatabaseEntry;
use orbweave_core::job::Kept;
use orbweave_core::job::message::{JobMessage, Ran, StewardMessage};
use orbweave_core::job::outcome::{Conclusion, JobReport, LotReport, Receipt};
use orbweave_core::job::pack::{Inputs, Outputs, TaskOutput};
use orbweave_core::job::source::Source;
use orbweave_core::job::ticket::{JobOptions, JobSpec, Pack};
use orbweave_core::peer_message::PeerMessage;
use orbweave_core::vault::VaultEntry;
use orbweave_core::vault::message::{Copy, VaultMessage, Words};
use orbweave_golden::pinned;
use orbweave_model::uses::Uses;
use orbweave_model::wire::{decode_open, encode};
use orbweave_model::{Hash, NodeId, Wall, WorkloadName};

const OUTPUT: Pack = Pack { hash: Hash([7; 32]), size: 2_000 };

fn name() -> WorkloadName {
    "nightly".parse().unwrap()
}

fn batch_report(conclusion: Conclusion) -> LotReport {
    LotReport { lot: 3, ballot: 4, conclusion }
}

fn report() -> JobReport {
    JobReport {
        steward: NodeId([1; 32]),
        ticket: vec![1, 2].into(),
        lots: vec![batch_report(Conclusion::GivenUp("why".into()))],
        running: vec![(4, NodeId([2; 32]))],
        waits: None,
    }
}

#[test]
fn job_and_slot_store_messages_keep_their_encoding() {
    let cases = [
        ("letter-take", JobMessage::Take(vec![1, 2].into())),
        ("letter-taken", JobMessage::Taken(name(), Hash([8; 32]), None)),
        ("letter-not-taken", JobMessage::Taken(name(), Hash([8; 32]), Some("why".into()))),
        ("letter-run", JobMessage::Run(name(), 3, None, None)),
        ("letter-run-ticket", JobMessage::Run(name(), 3, Some(vec![1, 2].into()), None)),
        ("letter-run-written", JobMessage::Run(name(), 3, None, Some(vec![OUTPUT]))),
        ("letter-tell", JobMessage::Tell(name(), 3)),
        ("letter-told", JobMessage::Told(name(), report())),
        ("letter-ran", JobMessage::Ran(name(), 3, Ran::Receipt(vec![1, 2].into()))),
        ("letter-ran-busy", JobMessage::Ran(name(), 3, Ran::Busy)),
        ("letter-ran-unable", JobMessage::Ran(name(), 3, Ran::Unable("why".into()))),
        ("letter-ran-unknown", JobMessage::Ran(name(), 3, Ran::Unknown)),
        ("letter-ran-working", JobMessage::Ran(name(), 3, Ran::Working)),
        ("letter-over", JobMessage::Over(name(), 3)),
        ("letter-held", JobMessage::Held(vec![1, 2].into())),
        ("letter-forgot", JobMessage::Forgot),
    ];
    let coordinator_cases = [
        ("letter-record", StewardMessage::Record(batch_report(Conclusion::Ran(vec![1, 2].into())))),
        ("letter-recall", StewardMessage::Recall),
        ("letter-recalled", StewardMessage::Recalled(7, vec![batch_report(Conclusion::Cancelled)], true)),
        ("letter-record-not-run", StewardMessage::Record(batch_report(Conclusion::NotRun("why".into())))),
        ("letter-recorded", StewardMessage::Recorded(3, 4)),
        ("letter-prepare", StewardMessage::Prepare(4)),
        ("letter-promised", StewardMessage::Promised(4, vec![batch_report(Conclusion::Cancelled)])),
        ("letter-leads", StewardMessage::Leads(4, true)),
        ("letter-outdated", StewardMessage::Outdated(5)),
    ];
    let coordinator_cases = coordinator_cases
        .map(|(golden, message)| (golden, JobMessage::Among(name(), Hash([9; 32]), message)));
    for (golden, message) in cases.into_iter().chain(coordinator_cases) {
        let envelope = PeerMessage::from(message);
        assert_eq!(PeerMessage::decode(&pinned!(golden, &envelope.encode())), Ok(envelope));
    }
    let copy = Copy { version: (4, 1, 9), entries: vec![("count".into(), b"12".to_vec().into())] };
    let changes = vec![("count".into(), Some(b"13".to_vec().into())), ("old".into(), None)];
    let cases = [
        ("letter-vault-open", Words::Open),
        ("letter-vault-opened", Words::Opened(copy.clone())),
        ("letter-vault-inherit", Words::Inherit),
        ("letter-vault-inherited", Words::Inherited(copy.clone())),
        ("letter-vault-replace", Words::Replace(copy)),
        ("letter-vault-change", Words::Change(10, changes)),
        ("letter-vault-durable", Words::Durable(10)),
        ("letter-vault-behind", Words::Behind),
        ("letter-vault-fenced", Words::Fenced),
    ];
    for (golden, words) in cases {
        let envelope = PeerMessage::from(VaultMessage {
            workload: name(),
            slot: 2,
            ballot: 4,
            opening: 1,
            words,
            change: None,
        });
        assert_eq!(PeerMessage::decode(&pinned!(golden, &envelope.encode())), Ok(envelope));
    }
    assert!(
        PeerMessage::decode(&[0x82, 0x18, 99, 0xa0]).is_err(),
        "a message kind from a newer version is rejected"
    );
}

#[test]
fn jobs_receipts_and_packs_keep_their_encoding() {
    let spec = JobSpec {
        release: vec![1, 2].into(),
        args: vec!["--fast".into()],
        env: vec![("PLACE".into(), "orbit".into())],
        tasks: 10,
        lot: 4,
        inputs: vec![OUTPUT; 3],
        requires: "tier=edge".parse().unwrap(),
        need: RESOURCES,
        task_ms: 600_000,
        deadline: Wall(1_800_000_000_000),
        retries: 2,
        stewards: vec![NodeId([1; 32]), NodeId([2; 32]), NodeId([3; 32])],
        cancelled: false,
        source: None,
    };
    let source = Source { job: name(), identity: Hash([8; 32]), stewards: vec![NodeId([4; 32])] };
    let reads = JobSpec { inputs: Vec::new(), source: Some(source.clone()), ..spec.clone() };
    assert_eq!(reads.flaw(), None);
    assert!(JobSpec { source: Some(source), ..spec.clone() }.flaw().is_some(), "two inputs");
    assert_eq!((spec.flaw(), spec.lots(), spec.tasks_of(2)), (None, 3, 8..10));
    let receipt = Receipt { job: Hash([9; 32]), lot: 3, output: OUTPUT, failed: 1, took_ms: 250 };
    let report = report();
    let output = TaskOutput {
        status: Some(1),
        failure: None,
        stdout: b"out".to_vec(),
        stderr: b"err".to_vec(),
        runs: 2,
    };
    let inputs = Inputs { tasks: vec![b"in".to_vec().into()] };
    let outputs = Outputs { tasks: vec![output] };
    macro_rules! same {
        ($golden:literal, $value:expr) => {
            let golden = pinned!($golden, &encode(&$value));
            for bytes in [golden.clone(), with_unknown_key(&golden, 0)] {
                assert_eq!(decode_open($golden, &bytes, 10_000), Ok($value.clone()));
            }
        };
    }
    same!("job", spec);
    same!("job-that-reads", reads);
    same!("receipt", receipt);
    same!("job-report", report);
    same!("job-inputs", inputs);
    same!("job-outputs", outputs);

    // Newer fields are appended, so nodes of the first release can read the fields that they know.
    let mut options = JobOptions::default();
    assert_eq!(spec.encode_with(&options), spec.encode());
    options.output_bytes_max = Some(1 << 32);
    let golden = pinned!("job-with-options", &spec.encode_with(&options));
    assert_eq!(decode_open("a job", &golden, 10_000), Ok(spec.clone()));
    assert_eq!(decode_open("options", &golden, 10_000), Ok(options.clone()));
    let mut uses = Uses::default();
    uses.http = vec!["api.example.com".parse().unwrap()];
    options.uses = Some(uses);
    let golden = pinned!("job-with-uses", &spec.encode_with(&options));
    assert_eq!(decode_open("a job", &golden, 10_000), Ok(spec));
    assert_eq!(decode_open("options", &golden, 10_000), Ok(options));
}

#[test]
fn persisted_job_and_slot_store_entries_keep_their_encoding() {
    let cases = [
        ("entry-ticket", DatabaseEntry::Job(Kept::Ticket(vec![1, 2].into()))),
        ("entry-promised", DatabaseEntry::Job(Kept::Promised(name(), 4))),
        ("entry-lot", DatabaseEntry::Job(Kept::Lot(name(), batch_report(Conclusion::Cancelled)))),
        ("entry-over", DatabaseEntry::Job(Kept::Over(name()))),
        ("entry-gone", DatabaseEntry::Job(Kept::Gone(name(), Wall(1_800_000_000_000)))),
        ("entry-vault", DatabaseEntry::SlotStore(VaultEntry::Head(name(), 2, (4, 1, 9)))),
        (
            "entry-value",
            DatabaseEntry::SlotStore(VaultEntry::Value(name(), 2, "count".into(), b"12".to_vec().into())),
        ),
    ];
    for (golden, entry) in cases {
        let bytes = pinned!(golden, &encode(&entry));
        assert_eq!(decode_open(golden, &bytes, 10_000), Ok(entry));
    }
}
