//! Translates a scenario into steps for real node processes, and derives timings from their events. Like the
//! rest of this crate, this module performs no IO; `simnet emulate` starts the processes.
//!
//! Some simulated faults cannot be applied to a real process. [`Script`] lists the faults that it omits.

mod layout;
mod manifest;
mod node_event;
mod times;

pub use layout::Layout;
pub use manifest::{Component, manifest};
pub use node_event::{TimesOfRun, Told};
pub use times::Times;

use crate::schedule::{Action, Deploy, Expect, Hosts, Place, Schedule, ServiceLine};
use std::collections::BTreeMap;

/// Maximum number of node processes on one machine.
pub const PROCESSES_MAX: usize = 64;

/// One step of an emulated scenario: an action that is applied to real node processes.
#[derive(Debug, Clone)]
pub enum Step {
    /// Kills a host's process.
    Kill(usize),
    /// Restarts a host's process.
    Start(usize),
    /// Shuts a host down gracefully.
    Leave(usize),
    /// Suspends a host's process.
    Freeze(usize),
    /// Resumes a suspended process.
    Thaw(usize),
    /// Kills a host that currently runs a replica, and restarts the host after the given number of
    /// milliseconds.
    KillSomebody(u64),
    /// Replaces the configuration of the emulated links.
    Links(Box<Layout>),
    /// Deploys a workload through the given host, or through the next running host if that host is stopped.
    Deploy(usize, Box<Deploy>),
    /// Runs an `orbweave` command on the given host, or on the next running host if that host is stopped.
    Command(usize, Vec<String>),
    /// Checks an expectation.
    Expect(Expect),
}

/// The parts of a scenario that can be applied to real processes.
#[derive(Debug, Clone)]
pub struct Script {
    /// The initial configuration of the emulated links.
    pub links: Layout,
    /// The steps in order, each with its time in milliseconds from the start.
    pub steps: Vec<(u64, Step)>,
    /// Expectations to check at the end.
    pub at_end: Vec<Expect>,
    /// Descriptions of the parts of the scenario that were omitted.
    pub left_out: Vec<String>,
}

impl Script {
    /// Builds the script for a scenario. Fails if its hosts cannot be run as real processes.
    pub fn of(schedule: &Schedule) -> Result<Self, String> {
        let names = schedule.host_names();
        if names.len() > PROCESSES_MAX {
            return Err(format!(
                "{} hosts are too many for one machine: the limit is {PROCESSES_MAX}",
                names.len()
            ));
        }
        if schedule.hosts.iter().any(|group| group.place == Place::Orbit) {
            let help = "run the scenario in the simulator, or start nodes with `orbweave up --links` and a file \
                 that has the satellites' orbits";
            return Err(format!("cannot emulate satellites, whose passes are hours apart: {help}"));
        }
        if schedule.hosts.iter().any(|group| group.island > 0 || group.islands > 1) {
            return Err("multiple independent meshes can only be simulated: remove `island`".to_owned());
        }
        let mut left_out: Vec<String> = schedule.hosts.iter().flat_map(unsupported_settings).collect();
        let host_indices: BTreeMap<&str, usize> =
            names.iter().enumerate().map(|(i, name)| (&**name, i)).collect();
        let mut links = Layout::of(schedule);
        let initial_links = links.clone();
        let mut steps: Vec<(u64, Step)> = Vec::new();
        // An expectation with the same time as an event is checked before the event.
        let timed =
            schedule.expectations.iter().filter_map(|e| Some((e.at_ms?, Step::Expect(e.that.clone()))));
        steps.extend(timed);
        for event in &schedule.events {
            let hosts: Vec<usize> =
                event.action.hosts().iter().filter_map(|name| host_indices.get(name).copied()).collect();
            match action_to_steps(&event.action, &hosts, &mut links) {
                Some(event_steps) => steps.extend(event_steps.into_iter().map(|step| (event.at_ms, step))),
                None => left_out.push(format!("at {} ms: {}", event.at_ms, action_keyword(&event.action))),
            }
        }
        if let Some(kills) = &schedule.kills {
            let at = |k| kills.from_ms + kills.every_ms * u64::from(k);
            steps.extend((0..kills.count).map(|k| (at(k), Step::KillSomebody(kills.back_after_ms))));
        }
        steps.sort_by_key(|(at_ms, _)| *at_ms);
        let at_end = schedule.expectations.iter().filter(|e| e.at_ms.is_none()).map(|e| e.that.clone());
        Ok(Self { links: initial_links, steps, at_end: at_end.collect(), left_out })
    }
}

/// Translates an action into steps, or returns `None` if it cannot be applied to real processes. `hosts` are
/// the hosts that the action names.
fn action_to_steps(action: &Action, hosts: &[usize], links: &mut Layout) -> Option<Vec<Step>> {
    let each = |step: fn(usize) -> Step| Some(hosts.iter().map(|host| step(*host)).collect());
    let command = |args: &[&str]| {
        let args = args.iter().map(|word| (*word).to_owned()).collect();
        Some(vec![Step::Command(*hosts.last()?, args)])
    };
    let changed = |links: &Layout| Some(vec![Step::Links(Box::new(links.clone()))]);
    match action {
        Action::Crash(_) => each(Step::Kill),
        Action::Start(_) => each(Step::Start),
        Action::Freeze(_) => each(Step::Freeze),
        Action::Thaw(_) => each(Step::Thaw),
        Action::Leave(_) => each(Step::Leave),
        Action::Cut { from, to } => {
            links.cut(from, to);
            changed(links)
        }
        Action::Mend { from, to } => {
            links.mend(from, to);
            changed(links)
        }
        Action::Split(side) => {
            links.split(side);
            changed(links)
        }
        Action::Join(side) => {
            links.join(side);
            changed(links)
        }
        Action::MendAll => {
            links.mend_all();
            changed(links)
        }
        Action::Weather(weather) => {
            links.weather = *weather;
            changed(links)
        }
        Action::Deploy(deploy) if manifest(deploy).is_some() => {
            Some(vec![Step::Deploy(*hosts.first()?, deploy.clone())])
        }
        Action::Delete { workload, .. } => command(&["delete", workload]),
        Action::Cordon { node, service, .. } => command(&[
            match service {
                ServiceLine::Open => "uncordon",
                ServiceLine::Cordoned => "cordon",
                ServiceLine::Drained => "drain",
            },
            node,
        ]),
        Action::RevokeNode { node, .. } => command(&["revoke", node]),
        _ => None,
    }
}

/// Returns the keyword for an action in a scenario file.
fn action_keyword(action: &Action) -> String {
    match serde_json::to_value(action) {
        Ok(serde_json::Value::Object(fields)) => fields.keys().next().cloned().unwrap_or_default(),
        Ok(serde_json::Value::String(word)) => word,
        _ => format!("{action:?}"),
    }
}

/// Returns the settings of a host group that cannot be emulated: clock, version and certificate settings.
/// These cannot differ between the processes on one machine.
fn unsupported_settings(group: &Hosts) -> Vec<String> {
    let settings = [
        ("skew-ms", group.skew_ms != 0),
        ("drift-ppm", group.drift_ppm != 0),
        ("previous-version", group.previous_version),
        ("certified-hours-ago", group.certified_hours_ago.is_some()),
    ];
    let settings = settings.iter().filter(|(_, is_set)| *is_set);
    settings.map(|(field, _)| format!("hosts {}: {field}", group.name)).collect()
}
