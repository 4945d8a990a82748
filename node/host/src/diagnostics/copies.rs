//! The planner's reports on copies, and the findings that follow from them. Stores, secrets and schedules have
//! findings of their own, which know the cause.

use crate::secrets::{self, SecretsHandle};
use orbweave_api::finding::{Finding, format_names};
use orbweave_core::Node;
use orbweave_core::copies::{CopyReport, DataKind};
use orbweave_model::Wall;
use std::collections::BTreeSet;
use std::time::Duration;

/// Age of a mesh from which keys without a backup are a warning. Until then, the mesh is being set up.
const SETUP_PERIOD: Duration = Duration::from_secs(24 * 3_600);

pub async fn reports(handle: &SecretsHandle) -> Vec<CopyReport> {
    let mut reports = handle.actor.query_node(Node::copy_reports).await.unwrap_or_default();
    reports.extend(secrets::list_cached_secret_copies(handle).into_iter().map(|secret| CopyReport {
        kind: DataKind::Secret,
        name: secret.name,
        held: secret.copies as usize,
        wanted: secret.wanted as usize,
        next_holders: Vec::new(),
        is_overdue: false,
    }));
    reports
}

pub fn findings(node: &Node, now: Wall) -> Vec<Finding> {
    let overdue: Vec<CopyReport> =
        node.copy_reports().into_iter().filter(|report| report.is_overdue).collect();
    let mut found = Vec::new();
    if !overdue.is_empty() {
        let nodes: BTreeSet<String> =
            overdue.iter().flat_map(|of| &of.next_holders).map(|id| node.name(*id)).collect();
        let (subjects, nodes) =
            (overdue.iter().map(CopyReport::subject).collect::<Vec<_>>(), Vec::from_iter(nodes));
        let what =
            format!("a spare copy of {} has not reached {}", format_names(&subjects), format_names(&nodes));
        found.push(Finding::warning(
            "spare-copies",
            what,
            "check the disk space and the links there with `orbweave doctor`",
        ));
    }
    for (holder, files) in node.lone_keys() {
        let holder = node.name(holder);
        let what = format!("only {holder} has {}, and no backup contains them", files.join(", "));
        let fix = format!("on {holder}: orbweave backup FILE --key KEYFILE");
        found.push(match now < node.authority().genesis().created + SETUP_PERIOD {
            true => Finding::ok("lone-keys", format!("{what} yet ({fix})")),
            false => Finding::warning("lone-keys", what, fix),
        });
    }
    found
}
