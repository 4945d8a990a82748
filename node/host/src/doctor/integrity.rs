//! Findings about concurrent changes, data that was set aside, and damaged data.

use super::format_names;
use crate::storage::corrupt_copy_path;
use orbweave_api::finding::Finding;
use orbweave_core::Node;
use orbweave_core::durability::{ConcurrentVersion, SetAsideReport, ValueDamageReport};
use orbweave_dir::StateDir;
use orbweave_model::uses::SharedStoreName;
use orbweave_model::{Wall, WorkloadName};
use std::time::Duration;

/// Time for which a repaired value is reported.
const REPAIR_REPORT_TIME: Duration = Duration::from_secs(24 * 3_600);
const SET_ASIDE_CODE: &str = "data-set-aside";
const DISK_ADVICE: &str = "check the disk (`dmesg | tail`, `smartctl -a`)";

pub fn findings(node: &Node, now: Wall) -> Vec<Finding> {
    let conflicts = node.conflicts().into_iter().map(|(name, versions)| conflict_finding(&name, &versions));
    let set_aside = node.kept_and_lost_set_aside_data(None).into_iter().map(set_aside_finding);
    let damage = node.value_damage().into_iter().filter_map(|damage| value_damage_finding(damage, now));
    conflicts.chain(set_aside).chain(damage).collect()
}

fn conflict_finding(name: &WorkloadName, versions: &[ConcurrentVersion]) -> Finding {
    let name = SharedStoreName::format_workload_or_store_name(name);
    let describe = |ConcurrentVersion { record, spec, .. }: &ConcurrentVersion| {
        format!("{} (generation {}, {} UTC)", record.digest().short(), spec.generation, record.hlc().wall)
    };
    let mut described = versions.iter().map(describe);
    let (current, others) = (described.next().unwrap_or_default(), described.collect::<Vec<_>>());
    Finding::warning(
        "workload-conflict",
        format!(
            "{name} has concurrent changes: version {current} is in effect, and not {}",
            format_names(&others)
        ),
        format!(
            "compare them with `orbweave rollout history {name}`; then `orbweave rollout resolve {name}` keeps the \
             version in effect, or with --keep VERSION another"
        ),
    )
}

fn set_aside_finding(data: SetAsideReport) -> Finding {
    let SetAsideReport { workload, created_at, holders, unreachable_holders, lost_copy_count, stores } = data;
    let (name, id) = (SharedStoreName::format_workload_or_store_name(&workload), created_at.0);
    let discard = format!("resolve any concurrent changes, then: orbweave store discard {name}@{id}");
    if holders.is_empty() {
        return Finding::error(
            SET_ASIDE_CODE,
            format!("{name} had a second set of data, which was not in use, and all its copies are lost"),
            format!("to end this report, {discard}"),
        );
    }
    let keys = stores.iter().fold(0_u64, |sum, store| sum.saturating_add(store.key_count));
    let (copy_count, holders) = (holders.len() + lost_copy_count, holders.into_values().collect::<Vec<_>>());
    let mut text = format!(
        "{name} has a second set of data, which is not in use: {keys} key(s), kept on {}",
        format_names(&holders)
    );
    if !unreachable_holders.is_empty() {
        text.push_str(&format!("; unreachable: {}", format_names(&unreachable_holders)));
    }
    if lost_copy_count > 0 {
        text.push_str(&format!(
            "; it has lost {lost_copy_count} of its {copy_count} copies, and may lack writes"
        ));
    }
    let fix = format!("save it with `orbweave store export {name}@{id} FILE`, {discard}");
    Finding::warning(SET_ASIDE_CODE, text, fix)
}

fn value_damage_finding(damage: ValueDamageReport, now: Wall) -> Option<Finding> {
    let name = SharedStoreName::format_workload_or_store_name(&damage.workload);
    if let count @ 1.. = damage.disputed_keys.len() {
        return Some(Finding::error(
            "data-damaged",
            format!("the copies of {count} value(s) of {name} differ, and reads fail until two voters agree"),
            format!("start the missing voters (`orbweave voters {name}`), or write the values again"),
        ));
    }
    let (count, at) = damage.repaired.filter(|(_, at)| now < *at + REPAIR_REPORT_TIME)?;
    Some(Finding::warning(
        "data-repaired",
        format!("a voter's copy of {count} value(s) of {name} was damaged, and was repaired at {at} UTC"),
        format!(
            "on each node that `orbweave voters {name}` lists, {DISK_ADVICE}; this warning ends after a day"
        ),
    ))
}

/// Reports the damaged files that the node has replaced, until an operator deletes them.
pub fn damaged_file_findings(dir: &StateDir) -> Vec<Finding> {
    let kinds = [
        (dir.database(), "the node's database was damaged, and has been rebuilt"),
        (dir.blobs(), "the index of components and job results was damaged, and has been rebuilt"),
        (dir.objects(), "files of objects were damaged, and are copied again"),
    ];
    let finding = |(path, what): (std::path::PathBuf, &str)| {
        let corrupt = corrupt_copy_path(&path).exists().then(|| corrupt_copy_path(&path))?;
        let fix = format!(
            "{DISK_ADVICE}; once `orbweave store ls` shows all copies, delete the damaged data: rm -r {}",
            corrupt.display()
        );
        Some(Finding::warning(
            "file-damaged",
            format!("{what}; data that no other node has may be lost"),
            fix,
        ))
    };
    kinds.into_iter().filter_map(finding).collect()
}
