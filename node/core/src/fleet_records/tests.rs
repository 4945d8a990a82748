use super::*;
use crate::entry::{DatabaseEntry, KeptRevision};
use crate::update_plan::{Canary, UpdatePlan, Wave, WaveSites};
use crate::workload::{WorkloadOptions, WorkloadSpec};
use orbweave_golden::pinned;
use orbweave_model::{Hash, Labels, NodeId};

const HOUR_MS: u64 = 3_600_000;

fn config() -> Option<BTreeMap<String, String>> {
    Some([("mode".to_owned(), "fast".to_owned())].into())
}

#[test]
fn records_keep_their_encoding() {
    let window = UpdateWindow { cron: "0 2 * * *".into(), time_zone: "UTC".into(), duration_ms: HOUR_MS };
    let policy = SitePolicy { hold: Some("in port".into()), window: Some(window) };
    assert_eq!(SitePolicy::decode(&pinned!("site-policy", &wire::encode(&policy))), Ok(policy));
    let deviation = Deviation { revision: Some(WorkloadSpec::deletion(3).revision()), config: config() };
    assert_eq!(Deviation::decode(&pinned!("deviation", &wire::encode(&deviation))), Ok(deviation));
    let progress = WaveProgress {
        certificate: vec![1],
        zone: "cloud".into(),
        revision_mark: 2,
        cutoffs: vec![3],
        passed_count: 4,
        picked: vec![5],
        failed_zone: Some("ship".into()),
        step: 6,
    };
    assert_eq!(WaveProgress::decode(&pinned!("wave-progress", &wire::encode(&progress))), Ok(progress));
    let attachment = Attachment { is_linked: true };
    assert_eq!(Attachment::decode(&pinned!("attachment", &wire::encode(&attachment))), Ok(attachment));
    let node = NodeStatus {
        id: NodeId([1; 32]),
        name: "bow".into(),
        is_alive: true,
        version: "1".into(),
        label_set: Some(0),
    };
    let workload = WorkloadStatus {
        name: "till".parse().unwrap(),
        revision_mark: 2,
        stage: Stage::Updated,
        running: 3,
        wanted: 4,
        last_complete: Some((5, "1.2.0".into(), Hash([6; 32]))),
        download_percent: Some(100),
        healthy_since: Some(Wall(7)),
    };
    let uplink = UplinkUsage {
        since: Wall(8),
        budget_bytes: Some(9),
        bytes_by_purpose: [("records".into(), 10)].into(),
    };
    let status = ZoneStatus {
        certificate: vec![1],
        is_leaf: true,
        nodes: vec![node],
        label_sets: vec![Labels::default()],
        has_more_label_sets: false,
        workloads: vec![workload],
        uplink: Some(uplink),
    };
    assert_eq!(ZoneStatus::decode(&pinned!("zone-status", &wire::encode(&status))), Ok(status));
}

#[test]
fn the_revision_before_a_deviation_keeps_its_encoding() {
    let revision = Box::new(WorkloadSpec::deletion(2).revision());
    let entry = DatabaseEntry::BeforeDeviation(
        "till".parse().unwrap(),
        3,
        revision,
        orbweave_model::PublicKey([7; 32]),
    );
    let bytes = pinned!("entry-before-deviation", &wire::encode(&entry));
    assert_eq!(wire::decode_open("an entry", &bytes, 1_000), Ok(entry));
}

#[test]
fn a_kept_revision_keeps_its_encoding() {
    let kept = KeptRevision {
        started_mark: Some(1),
        revision: WorkloadSpec::deletion(2).revision(),
        config: config().unwrap(),
    };
    let entry = DatabaseEntry::KeptRevision("till".parse().unwrap(), Box::new(kept));
    assert_eq!(
        wire::decode_open("an entry", &pinned!("entry-kept-revision", &wire::encode(&entry)), 1_000),
        Ok(entry)
    );
}

#[test]
fn a_plan_keeps_its_encoding() {
    let sites = [WaveSites::Labels("ring=0".parse().unwrap()), WaveSites::Percent(10), WaveSites::Count(2)];
    let waves = sites.map(|sites| Wave { name: "a".into(), sites, wait_ms: 1, needs_approval: true }).into();
    let plan = UpdatePlan {
        waves,
        sites_at_once: Some(2),
        failures_max: 3,
        approved_count: 4,
        skipped_count: 5,
        previous_config: config(),
    };
    let canary = Some(Canary { percent: 10, is_promoted: true });
    let options = WorkloadOptions { update_plan: Some(plan), canary, ..WorkloadOptions::default() };
    assert_eq!(
        WorkloadOptions::decode(&pinned!("options-update-plan", &wire::encode(&options))),
        Ok(options)
    );
}

#[test]
fn a_window_is_open_from_its_start_for_its_duration() {
    let window = UpdateWindow {
        cron: "0 2 * * *".into(),
        time_zone: "Europe/Berlin".into(),
        duration_ms: 2 * HOUR_MS,
    };
    let start = |hours: u64| window.start(Wall((24 + hours) * HOUR_MS)).unwrap().0 / HOUR_MS - 24;
    assert_eq!([0, 1, 2, 3].map(start), [1, 1, 1, 25]);
}
