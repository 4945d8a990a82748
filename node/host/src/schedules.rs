//! Describes schedules for the admin API and for `orbweave doctor`.

use orbweave_api::finding::{Finding, format_names};
use orbweave_api::schedule::{ScheduleView, Timing};
use orbweave_core::Node;
use orbweave_core::schedules::{Problem, ScheduleReport, job_of_tick};
use orbweave_model::{NodeId, WorkloadName};

/// Returns the problems of all schedules.
pub fn findings(node: &Node) -> Vec<Finding> {
    views(node).into_iter().flat_map(|schedule| schedule.problems).collect()
}

/// Describes all schedules, including removed ones.
pub fn views(node: &Node) -> Vec<ScheduleView> {
    let view = |ScheduleReport {
                    name,
                    schedule,
                    signed_generation,
                    next_tick,
                    is_confirmed,
                    last_started,
                    problems,
                }| {
        let term = schedule.as_ref().map(|schedule| &schedule.term);
        let timing = schedule.as_ref().and_then(|schedule| schedule.plan.as_ref()).map(|plan| Timing {
            cron: plan.cron.clone(),
            time_zone: plan.time_zone.clone(),
            missed: if plan.runs_missed_tick { "latest" } else { "skip" }.to_owned(),
            overlap: if plan.allows_overlap { "allow" } else { "skip" }.to_owned(),
        });
        let failed_job = term
            .filter(|_| timing.is_some())
            .and_then(|term| node.failed_job_of_schedule(&name, term.starts_after));
        let failure = failed_job.map(|job| {
            Finding::error(
                "schedule-failed",
                format!("the last job of the schedule {name} failed"),
                format!(
                    "see `orbweave job logs {job}`; a job that succeeds, or a new `schedule set`, clears this"
                ),
            )
        });
        ScheduleView {
            generation: signed_generation,
            zone: term
                .map(|term| if term.is_template() { "each site".to_owned() } else { term.zone.clone() }),
            coordinators: term
                .iter()
                .filter(|term| !term.is_template())
                .flat_map(|term| &term.coordinators)
                .map(|id| node.name(*id))
                .collect(),
            timing,
            confirmed: is_confirmed,
            next_tick_ms: next_tick.map(|tick| tick.0),
            last_job: last_started.and_then(|tick| job_of_tick(&name, tick)),
            problems: problems.iter().map(|problem| finding(node, &name, problem)).chain(failure).collect(),
            name,
        }
    };
    node.schedule_reports().into_iter().map(view).collect()
}

fn finding(node: &Node, name: &WorkloadName, problem: &Problem) -> Finding {
    let names = |nodes: &[NodeId]| format_names(&nodes.iter().map(|id| node.name(*id)).collect::<Vec<_>>());
    let stopped = |code: &str, why: String, fix: String| {
        Finding::error(code, format!("the schedule {name} starts no jobs: {why}"), fix)
    };
    let set_again = format!("repeat the full `orbweave schedule set {name}` command");
    let restart_or_force = format!(
        "start those nodes on this release; if they are switched off for good, {set_again} with --force"
    );
    let replace = format!(
        "wait until the others replace it, which needs a spare node in their zone; if nodes of an earlier release are \
         there, {set_again}"
    );
    match problem {
        Problem::OperatorRevoked(key) => stopped(
            "schedule-revoked",
            format!("the key {} that signed it is revoked", key.short()),
            format!("{set_again} with a valid key, or run `orbweave schedule rm {name}`"),
        ),
        Problem::OperatorExpired(key) if !node.authority().access().grants_of(key).is_empty() => stopped(
            "schedule-expired",
            format!("the grant of {} has ended", orbweave_core::audit::key_name(node.authority(), key)),
            set_again,
        ),
        Problem::OperatorExpired(key) => stopped(
            "schedule-expired",
            format!("the delegation to the key {} that signed it has expired", key.short()),
            format!("on the node with root.key: orbweave grant {key} --role operate"),
        ),
        Problem::NotStartedInSite => Finding::warning(
            "schedule-site",
            format!(
                "this site has not started the newest version of the schedule {name}, and keeps any earlier one"
            ),
            "wait for its component to arrive, and start most of the site's nodes".to_owned(),
        ),
        Problem::Invalid(why) => stopped("schedule-invalid", why.clone(), set_again),
        Problem::DelegationExpires(key, role, at) => Finding::warning(
            "schedule-expires",
            format!(
                "the schedule {name} stops on {at} UTC, when the delegation of {role} to key {} expires",
                key.short()
            ),
            format!("on the node with root.key: orbweave grant {key} --role {role}"),
        ),
        Problem::NoMajority(down) => stopped(
            "schedule-coordinators",
            format!("a majority of its coordinators cannot be reached ({})", names(down)),
            restart_or_force,
        ),
        Problem::MajorityRemoved(removed) => stopped(
            "schedule-coordinators",
            format!("a majority of its coordinators is revoked ({})", names(removed)),
            format!("switch those nodes off, and {set_again} with --force"),
        ),
        Problem::TooFewCopies(lacking) => stopped(
            "schedule-copies",
            format!("its component or input is missing on {}", names(lacking)),
            format!("check the disk space there, and {set_again}"),
        ),
        Problem::CoordinatorRemoved(id) => Finding::warning(
            "schedule-coordinators",
            format!("{}, a coordinator of the schedule {name}, is revoked", node.name(*id)),
            replace,
        ),
        Problem::HandoverPending(silent) => stopped(
            "schedule-handover",
            format!("its previous coordinators have not confirmed the change ({})", names(silent)),
            restart_or_force,
        ),
        Problem::CoordinatorLost(id) => Finding::warning(
            "schedule-coordinators",
            format!(
                "{}, a coordinator of the schedule {name}, is down, drained or downgraded",
                node.name(*id)
            ),
            format!("put that node back into service, or {replace}"),
        ),
        Problem::BlobsMissing(id) => Finding::warning(
            "schedule-copies",
            format!("{} lacks the component or the input of the schedule {name}", node.name(*id)),
            format!("check the disk space of that node, or {set_again}"),
        ),
        Problem::Skipped(tick) => Finding::warning(
            "schedule-skipped",
            format!(
                "the schedule {name} skipped the tick of {tick} UTC, because an earlier job had not finished"
            ),
            "see `orbweave job ls`, and cancel that job if it is stuck",
        ),
        Problem::Missed(tick) => Finding::warning(
            "schedule-missed",
            format!("the schedule {name} has no job for the tick of {tick} UTC"),
            "run the job with `orbweave job run` if it is needed; the next job clears this warning",
        ),
    }
}
