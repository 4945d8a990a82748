//! Metrics of replicated data.

use super::WORKLOAD_SERIES_MAX;
use orbweave_api::voters::{GroupView, Health, UsageView};
use orbweave_core::copies::{CopyReport, DataKind};
use orbweave_telemetry::metric::{Labels, Metrics};
use std::cmp::Reverse;

fn group_labels(group: &GroupView) -> Labels {
    vec![("namespace", group.namespace.to_string()), ("workload", group.name.clone())]
}

pub fn write_store_metrics(groups: &[GroupView], out: &mut Metrics) {
    let count = |health: Health| {
        let groups = groups.iter().filter(|group| group.health == health);
        (vec![("health", health.to_string())], groups.count() as f64)
    };
    let healths = [Health::Healthy, Health::Unreplicated, Health::Degraded, Health::Unavailable];
    out.gauge(
        "orbweave_voter_groups",
        "Workloads and shared stores with voters, by health",
        healths.map(count),
    );

    // Beyond the limit, healthy groups are the ones left out.
    let mut groups: Vec<&GroupView> = groups.iter().collect();
    groups.sort_by_key(|group| Reverse(group.health));
    groups.truncate(WORKLOAD_SERIES_MAX);
    let mut per_group = |name, help, value: fn(&GroupView) -> Option<f64>| {
        out.gauge(name, help, groups.iter().filter_map(|group| Some((group_labels(group), value(group)?))))
    };
    per_group("orbweave_store_copies", "Voters that are alive and have all data", |g| Some(g.copies as f64));
    per_group("orbweave_store_copies_wanted", "Target number of copies", |g| Some(g.wanted as f64));
    per_group("orbweave_store_quorum", "Whether a quorum of the voters is ready", |g| {
        Some(f64::from(u8::from(g.health != Health::Unavailable)))
    });
    per_group(
        "orbweave_store_change_ratio",
        "Share of the data that is copied, during a change of voters",
        |g| g.change.as_ref().map(|change| f64::from(change.progress_percent()) / 100.0),
    );
    per_group("orbweave_store_lost_objects", "Objects whose bytes no voter has", |g| {
        Some(g.lost_objects as f64)
    });
    per_group("orbweave_store_old_voters", "Voters too old for automatic replacement", |g| {
        Some(g.voters.iter().filter(|voter| voter.too_old).count() as f64)
    });

    let mut per_store = |name, help, value: fn(&UsageView) -> Option<u64>| {
        let stores = groups.iter().flat_map(|group| group.stores.iter().map(move |store| (group, store)));
        let samples = stores.filter_map(|(group, store)| {
            let kind = match store.container {
                true => "blobstore",
                false => orbweave_model::uses::store_field_and_name(&store.name).0,
            };
            let own = [("store", store.name.clone()), ("kind", kind.to_owned())];
            Some((group_labels(group).into_iter().chain(own).collect(), value(store)? as f64))
        });
        out.gauge(name, help, samples)
    };
    per_store("orbweave_store_keys", "Keys of a store, or objects of a container", |store| Some(store.keys));
    per_store("orbweave_store_bytes", "Bytes that count towards a store's limit", |store| Some(store.bytes));
    per_store("orbweave_store_limit_bytes", "Size limit of a store, in bytes", |store| store.bytes_max)
}

pub fn write_copy_metrics(reports: &[CopyReport], out: &mut Metrics) {
    let missing = |kind: &DataKind| {
        let count: usize =
            reports.iter().filter(|of| of.kind == *kind).map(|of| of.wanted.saturating_sub(of.held)).sum();
        (vec![("kind", <&str>::from(kind).to_owned())], count as f64)
    };
    out.gauge(
        "orbweave_copies_missing",
        "Copies that are wanted but not known to exist, by kind of data",
        DataKind::ALL.iter().map(missing),
    );
}
