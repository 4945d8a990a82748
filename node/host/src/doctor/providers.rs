//! Findings and events about external providers that fail.

use super::format_names;
use orbweave_api::finding::Finding;
use orbweave_api::uses::OutageView;
use orbweave_input::words;
use orbweave_model::WorkloadName;
use std::collections::BTreeMap;
use std::time::Duration;

pub const PROVIDER_FAILING_FINDING_CODE: &str = "provider-failing";
/// Minimum interval between reports of a provider that fails repeatedly.
const OUTAGE_REPORT_INTERVAL: Duration = Duration::from_secs(60);

type ProviderKey = (WorkloadName, String);

fn provider_key(outage: &OutageView) -> ProviderKey {
    (outage.workload.clone(), outage.name.clone())
}

pub fn format_outage(OutageView { workload, name, provider, node, since_ms, reason }: &OutageView) -> String {
    let since = words::moment(*since_ms);
    format!("{name} of {workload} ({provider}) has been failing on {node} since {since} UTC: {reason}")
}

pub fn format_recovery(OutageView { workload, name, provider, node, .. }: &OutageView) -> String {
    format!("{name} of {workload} ({provider}) no longer fails on {node}")
}

/// Returns one finding for each failing provider, regardless of the number of nodes on which it fails.
pub fn findings(mut outages: Vec<OutageView>) -> Vec<Finding> {
    outages.sort_by_key(|outage| (provider_key(outage), outage.since_ms));
    let finding = |all: &[OutageView]| {
        let nodes: Vec<String> = all.iter().map(|outage| outage.node.clone()).collect();
        let first = OutageView { node: format_names(&nodes), ..all.first()?.clone() };
        let fix = match first.name.as_str() {
            "mqtt" => format!("check the broker, and `mqtt` in the manifest of {}", first.workload),
            name if name.starts_with("postgres.") => format!(
                "check the server, its login, and `uses.postgres` in the manifest of {}",
                first.workload
            ),
            name => format!(
                "check the provider's server and its login; or change the provider: orbweave provider set {} \
                 {name}=ADDRESS --secret NAME",
                first.workload
            ),
        };
        Some(Finding::error(PROVIDER_FAILING_FINDING_CODE, format_outage(&first), fix))
    };
    outages.chunk_by(|one, other| provider_key(one) == provider_key(other)).filter_map(finding).collect()
}

#[derive(Debug, PartialEq, Eq)]
pub enum Change {
    Started(OutageView),
    Ended(OutageView),
}

/// A tracker that compares successive lists of provider outages, to detect when each outage starts and ends.
#[derive(Debug, Default)]
pub struct OutageTracker {
    /// The last reported outage of each provider. Each value holds the node's uptime at the report, and the
    /// outage itself until its end has been reported.
    reported_outages: BTreeMap<ProviderKey, (Duration, Option<OutageView>)>,
}

impl OutageTracker {
    pub fn update(&mut self, outages: Vec<OutageView>, uptime: Duration) -> Vec<Change> {
        let mut changes = Vec::new();
        for (known, (_, open)) in &mut self.reported_outages {
            let has_ended = outages.iter().all(|outage| provider_key(outage) != *known);
            changes.extend(open.take_if(|_| has_ended).map(Change::Ended));
        }
        self.reported_outages.retain(|_, (at, open)| open.is_some() || uptime < *at + OUTAGE_REPORT_INTERVAL);
        for outage in outages {
            self.reported_outages.entry(provider_key(&outage)).or_insert_with(|| {
                changes.push(Change::Started(outage.clone()));
                (uptime, Some(outage))
            });
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outage(node: &str, since_ms: u64) -> OutageView {
        OutageView {
            workload: "shop".parse().unwrap(),
            name: "keyvalue.carts".to_owned(),
            provider: "redis://cache".to_owned(),
            node: node.to_owned(),
            since_ms,
            reason: "refused".to_owned(),
        }
    }

    #[test]
    fn a_provider_that_flaps_is_reported_once_a_minute() {
        let mut tracker = OutageTracker::default();
        let mut update = |second: u64| {
            let outages = if second % 10 < 5 { vec![outage("a", 1)] } else { Vec::new() };
            tracker.update(outages, Duration::from_secs(second)).pop().map(|change| (second, change))
        };
        let (start, end) = (|| Change::Started(outage("a", 1)), || Change::Ended(outage("a", 1)));
        let changes: Vec<_> = (0..100).filter_map(&mut update).collect();
        assert_eq!(changes, [(0, start()), (5, end()), (60, start()), (65, end())]);
    }

    #[test]
    fn a_provider_has_one_finding_with_its_earliest_failure() {
        let found = findings(vec![outage("b", 120_000), outage("a", 60_000)]);
        let expected = format!("has been failing on a and b since {} UTC: refused", words::moment(60_000));
        assert!(matches!(&found[..], [only] if only.what.ends_with(&expected)), "{found:?}");
    }

    #[test]
    fn an_outage_keeps_its_encoding() {
        let bytes = data_encoding::HEXLOWER.encode(&minicbor::to_vec(outage("a", 7)).unwrap());
        assert_eq!(
            bytes,
            "a6006473686f70016e6b657976616c75652e6361727473026d72656469733a2f2f63616368650361610407056772656675736564"
        );
    }
}
