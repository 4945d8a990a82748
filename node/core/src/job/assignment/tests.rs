#![expect(deprecated, reason = "the released types show what earlier releases decode")]

use super::*;
use crate::entry::DatabaseEntry;
use crate::link_plan::{LinkPlan, PlannedPass};
use crate::node_info::{NodeInfo, NodeRecordFields};
use crate::peer_message::PeerMessage;
use crate::protocol::contact_profile::{ContactProfile, ContactSettings, LinkCapacity};
use crate::testing::node_info;
use orbweave_model::wire;

const WORKER: NodeId = NodeId([1; 32]);
const STATION: NodeId = NodeId([2; 32]);

fn order() -> BatchOrder {
    BatchOrder {
        priority: Some(Wall(7)),
        ticket: vec![1, 2].into(),
        index: 3,
        upstream_outputs: vec![Pack { hash: Hash([4; 32]), size: 5 }],
    }
}

#[test]
fn message_encodings_are_stable_and_older_nodes_ignore_them() {
    let batch = BatchRef { job: "ships".parse().unwrap(), index: 3, identity: Hash([3; 32]) };
    let blob = Pack { hash: Hash([4; 32]), size: 900 };
    let leg = Leg { station: STATION, begins: Wall(10), ends: Wall(20), bytes: 30, arrives: Wall(15) };
    let demand = Demand {
        component: blob,
        input_bytes: 1,
        tasks: 2,
        task_ms: 3,
        output_bytes: 4,
        need: Resources::default(),
        requires: "tier=orbit".parse().unwrap(),
    };
    let itinerary =
        Itinerary { uploads: vec![leg], starts_at: Wall(16), downloads: vec![leg], result_at: Wall(19) };
    let assignment = |stage| Assignment {
        priority: Some(Wall(7)),
        batch: batch.clone(),
        version: (1, 2),
        worker: WORKER,
        deadline: Wall(99),
        demand: demand.clone(),
        stage,
        itinerary: Some(itinerary.clone()).filter(|_| stage == Stage::Queued),
        partial_output: Some(PartialOutput { output: blob, holder: STATION, bytes: 7 })
            .filter(|_| stage.rank() == 3),
    };
    let report = |state| BatchReport {
        batch: batch.clone(),
        worker: WORKER,
        coordinators: vec![STATION],
        at: Wall(12),
        state,
        pass_bytes_used: 6,
        downloaded_bytes: Some(7),
        transfer_error: Some("a".into()),
    };
    let stages = [Stage::Upload(1, 2), Stage::Running(Wall(17)), Stage::Download(8)];
    let states = [
        BatchState::Waiting(1, 2),
        BatchState::Running(3),
        BatchState::Finished(vec![4].into()),
        BatchState::Refused("b".into()),
    ];
    let cost = TaskCost { component: blob.hash, task_ms: 1, output_bytes: 2 };
    for (name, message) in [
        ("assigned", PeerMessage::BatchesAssigned(stages.map(assignment).to_vec())),
        ("stage", PeerMessage::StageBatch(Box::new(assignment(Stage::Queued)), order())),
        (
            "offer",
            PeerMessage::OfferBatch(BatchOffer { batch: batch.clone(), order: order(), has_blobs: true }),
        ),
        ("reports", PeerMessage::BatchReports(states.map(report).to_vec())),
        ("ended", PeerMessage::BatchEnded(batch.clone(), WORKER, Some(cost))),
        ("pass-failing", PeerMessage::PassFailing(WORKER, true)),
    ] {
        let bytes = orbweave_golden::pinned!(&format!("assignment-{name}"), &wire::encode(&message));
        assert_eq!(PeerMessage::decode(&bytes), Ok(message));
        assert!(crate::letter::Letter::decode(&bytes).is_err());
    }
}

#[test]
fn the_entry_of_a_batch_on_board_is_stable_and_older_releases_skip_it() {
    let entry = DatabaseEntry::OnboardBatch(order(), Some(vec![9].into()));
    let bytes = orbweave_golden::pinned!("entry-onboard", &wire::encode(&entry));
    assert_eq!(wire::decode_open("an entry", &bytes, bytes.len()), Ok(entry));
    assert!(wire::decode_open::<crate::entry::Entry>("an entry", &bytes, bytes.len()).is_err());
}

#[test]
fn contact_profiles_and_settings_are_stable() {
    let capacity =
        LinkCapacity { uplink_bytes_per_s: Some(1), downlink_bytes_per_s: Some(2), pass_bytes_max: Some(3) };
    let passes = Some(vec![PlannedPass { begins: Wall(1), ends: Wall(2), host: None }]);
    let profile = ContactProfile { plan: LinkPlan { passes, ..LinkPlan::default() }, capacity };
    assert_eq!(
        ContactProfile::decode(&orbweave_golden::pinned!("contact-profile", &profile.encode())),
        Ok(profile)
    );

    let (info, settings) =
        (node_info("z"), ContactSettings { capacity: Some(capacity), plan_written_at: Some(Wall(4)) });
    let body = orbweave_golden::pinned!(
        "node-info-with-contact-settings",
        &NodeRecordFields { contact_settings: Some(settings), ..Default::default() }.encode_with(&info)
    );
    assert_eq!(NodeRecordFields::of_record_body(&body).contact_settings, Some(settings));
    assert_eq!(NodeRecordFields::of_record_body(&info.encode()).contact_settings, None);
    assert_eq!(NodeInfo::decode(&body), Ok(info));
}
