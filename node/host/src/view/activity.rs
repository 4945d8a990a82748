//! Sums the activity reports of nodes.

use minicbor::{Decode, Encode};
use orbweave_api::activity::{Activity, CallEdge, Degraded, Load, Minute, NodeLoad, WorkloadActivity};
use orbweave_model::{NodeId, Wall, WorkloadName};
use orbweave_telemetry::health::{Windows, failing_window};
use orbweave_telemetry::{LIVE_SECONDS, Tally, Trigger, WorkloadReport};
use std::collections::{BTreeMap, BTreeSet};

const ERROR_CHARS_MAX: usize = 256;

/// A node's response to an activity query.
#[derive(Debug, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct NodeReport {
    #[n(0)]
    pub workloads: BTreeMap<String, WorkloadReport>,
}

pub struct ActivityBuilder {
    activity: Activity,
    /// The workloads that exist. Others in a report are ignored.
    deployed: BTreeSet<WorkloadName>,
    sums: BTreeMap<WorkloadName, (WorkloadReport, Vec<NodeLoad>)>,
}

impl ActivityBuilder {
    pub fn new(now: Wall, deployed: BTreeSet<WorkloadName>) -> Self {
        Self { activity: Activity { at_ms: now.0, ..Activity::default() }, deployed, sums: BTreeMap::new() }
    }

    /// Adds a node's report, or lists the node as missing.
    pub fn add(&mut self, node: NodeId, name: String, report: Option<NodeReport>) {
        let Some(report) = report else { return self.activity.missing.push(name) };
        let node_load = |report: &WorkloadReport| NodeLoad {
            node,
            name: name.clone(),
            load: load(report, &report.handled),
        };
        let mut total = WorkloadReport::default();
        for (workload, report) in report.workloads {
            total.add_load(&report);
            let Some(workload) = workload.parse().ok().filter(|name| self.deployed.contains(name)) else {
                continue;
            };
            let (sum, nodes) = self.sums.entry(workload).or_default();
            sum.add(&report, self.activity.at_ms / 60_000);
            nodes.extend(Some(node_load(&report)).filter(|node| node.load != Load::default()));
        }
        self.activity.nodes.push(node_load(&total));
    }

    pub fn finish(self) -> Activity {
        let Self { mut activity, deployed, sums } = self;
        for (name, (sum, mut nodes)) in sums {
            activity.calls.extend(sum.callers.iter().filter_map(|(caller, kind)| {
                let from = caller.parse().ok().filter(|caller| deployed.contains(caller))?;
                let is_known = Trigger::ALL.iter().any(|trigger| trigger.label() == kind);
                is_known.then(|| CallEdge { from, to: name.clone(), kind: kind.clone() })
            }));
            nodes.sort_by(|a, b| a.name.cmp(&b.name));
            activity.workloads.push(WorkloadActivity {
                name,
                load: load(&sum, &sum.received),
                degraded: degraded(&sum.health),
                waiting_messages: sum.waiting_messages,
                nodes,
                history: sum.minutes.iter().filter_map(minute).collect(),
            });
        }
        activity.nodes.sort_by(|a, b| a.name.cmp(&b.name));
        activity.missing.sort();
        activity
    }
}

pub fn degraded(windows: &Windows) -> Option<Degraded> {
    let (window, window_seconds) = failing_window(windows)?;
    let error =
        window.most_frequent_error().chars().filter(|c| !c.is_control()).take(ERROR_CHARS_MAX).collect();
    Some(Degraded { requests: window.requests, failures: window.failures, window_seconds, error })
}

fn load(report: &WorkloadReport, requests: &Tally) -> Load {
    let per_second = |count: u64| count as f64 / LIVE_SECONDS as f64;
    Load {
        requests_per_second: per_second(requests.latency.count()),
        failures_per_second: per_second(requests.failures),
        p50_ms: requests.latency.quantile_ms(0.5),
        p99_ms: requests.latency.quantile_ms(0.99),
        cpu_cores: per_second(report.cpu_us) / 1e6,
        memory_bytes: report.memory_bytes,
    }
}

fn minute((minute, Tally { latency, failures }): (&u64, &Tally)) -> Option<Minute> {
    let (p50_ms, p99_ms) = (latency.quantile_ms(0.5)?, latency.quantile_ms(0.99)?);
    Some(Minute { at_ms: minute * 60_000, requests: latency.count(), failures: *failures, p50_ms, p99_ms })
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_telemetry::Telemetry;
    use std::time::Duration;

    fn report(workload: &str, requests: u32, error: Option<&str>) -> NodeReport {
        let telemetry = Telemetry::default().workload(workload);
        (0..requests).for_each(|_| telemetry.record_request(Trigger::Call, Duration::from_millis(3), error));
        telemetry.record_caller("shop", Trigger::Call);
        telemetry.end_interval(1, 100);
        NodeReport { workloads: [(workload.to_owned(), telemetry.report(true))].into() }
    }

    fn sum(reports: Vec<Option<NodeReport>>) -> Activity {
        let mut activity = ActivityBuilder::new(Wall(100 * 60_000), ["shop".parse().unwrap()].into());
        (0..).zip(reports).for_each(|(n, report)| activity.add(NodeId([n; 32]), format!("n{n}"), report));
        activity.finish()
    }

    #[test]
    fn health_is_decided_by_the_requests_of_all_nodes() {
        let with = |successes| {
            sum(vec![Some(report("shop", 10, Some("trap"))), Some(report("shop", successes, None))])
        };
        assert_eq!([89, 90].map(|successes| with(successes).workloads[0].degraded.is_some()), [true, false]);
        let shop = &with(5).workloads[0];
        let expected = "10 of 15 requests failed in the last 5 s, most often with: trap";
        assert_eq!(shop.degraded.as_ref().unwrap().to_string(), expected);
        assert_eq!((shop.load.requests_per_second, shop.history[0].requests), (3.0, 15));
    }

    #[test]
    fn silent_nodes_are_named_and_implausible_reports_do_no_harm() {
        let mut huge = report("shop", 1, None);
        let shop = huge.workloads.get_mut("shop").unwrap();
        (shop.cpu_us, shop.received.failures, shop.health[0].requests) = (u64::MAX, u64::MAX, u64::MAX);
        shop.minutes.insert(u64::MAX, shop.received.clone());
        let activity =
            sum(vec![None, Some(report("ghost", 1, None)), Some(huge), Some(report("shop", 1, Some("x")))]);
        assert_eq!(activity.missing, ["n0"]);
        assert_eq!((activity.workloads.len(), activity.workloads[0].history.len()), (1, 1));
    }

    #[test]
    fn the_encoding_is_stable() {
        let report = report("shop", 2, Some("trap"));
        let bytes = orbweave_golden::pinned!("activity-report", &orbweave_model::wire::encode(&report));
        assert_eq!(minicbor::decode::<NodeReport>(&bytes).unwrap(), report);
    }
}
