//! Checks for programs that run as services and keep exiting.

use orbweave_api::finding::Finding;
use orbweave_ingress::without_backtrace;
use orbweave_model::WorkloadName;
use std::collections::BTreeMap;

/// Returns one warning per workload, given each slot's workload, number of exits and last exit reason.
pub fn findings(exiting: &[(WorkloadName, u32, String)]) -> Vec<Finding> {
    let by_workload: BTreeMap<_, _> = exiting.iter().map(|(name, count, why)| (name, (count, why))).collect();
    let finding = |(name, (count, why)): (&WorkloadName, (&u32, &String))| {
        Finding::warning(
            "program-exiting",
            format!("{name} keeps exiting on this node, {count} times in a row; {}", without_backtrace(why)),
            format!("find the cause with `orbweave logs {name}`, and deploy a version that keeps running"),
        )
    };
    by_workload.into_iter().map(finding).collect()
}
