//! Parses, validates and writes schedules as TOML.

use super::validate::HOSTS_MAX;
use super::{Action, Expect, Hosts, Schedule, TIME_MAX_S};
use std::collections::BTreeSet;

/// An error in a scenario file, detected before the run starts.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ScenarioError {
    /// The file is not valid TOML, or a field is unknown, missing or of the wrong type.
    #[error("{0}")]
    Toml(String),
    /// A field has an invalid value.
    #[error("line {line}: {field}: {why}")]
    Field {
        /// The line number, starting at 1.
        line: usize,
        /// The field's name.
        field: String,
        /// Description of the problem.
        why: String,
    },
}

/// Maximum duration of a run with a `[sky]` table, in seconds (100 days).
const SATELLITE_RUN_MAX_S: u64 = 100 * 24 * 3_600;

impl Schedule {
    /// Parses and validates a scenario file. Errors name the line and the field.
    pub fn parse(text: &str) -> Result<Self, ScenarioError> {
        let schedule: Self = toml::from_str(text).map_err(|e| ScenarioError::Toml(e.to_string()))?;
        schedule.validate(text)
    }

    /// Formats this schedule as a scenario file.
    pub fn to_toml(&self) -> String {
        // Plain data with string keys can always be serialized as TOML.
        toml::to_string(self).unwrap_or_else(|error| format!("# {error}\n"))
    }

    fn validate(mut self, text: &str) -> Result<Self, ScenarioError> {
        let error_at = |nth: usize, table: &str| {
            let line = table_line_number(text, table, nth);
            move |(field, why): (&str, String)| ScenarioError::Field { line, field: field.to_owned(), why }
        };
        let field_error = |field: &str, why: String| error_at(0, field)((field, why));
        for (field, seconds) in [
            ("faults-s", Some(self.faults_s)),
            ("converge-within-s", self.converge_within_s),
            ("calm-s", self.calm_s),
        ] {
            if let Some(seconds) = seconds.filter(|seconds| *seconds > TIME_MAX_S) {
                return Err(field_error(field, format!("{seconds} s exceeds the maximum of {TIME_MAX_S}")));
            }
        }
        self.links.validate().map_err(error_at(0, "[links]"))?;
        if let Some(sky) = &self.sky {
            sky.validate().map_err(error_at(0, "[sky]"))?;
        }
        if let Some(kills) = &self.kills {
            kills.validate().map_err(error_at(0, "[kills]"))?;
        }
        if let Some(window) = &self.measured {
            window.validate().map_err(error_at(0, "[measured]"))?;
        }
        if let Some(options) = &self.random {
            options.check().map_err(|why| error_at(0, "[random]")(("random", why)))?;
        }
        let total: u64 = self.hosts.iter().map(|group| u64::from(group.count.unwrap_or(1))).sum();
        if total == 0 || total > u64::from(HOSTS_MAX) {
            let why = format!("the scenario has {total} hosts; expected 1 to {HOSTS_MAX}");
            return Err(error_at(0, "[[hosts]]")(("hosts.count", why)));
        }
        let mut names = BTreeSet::new();
        for (nth, group) in self.hosts.iter().enumerate() {
            let table_error = error_at(nth, "[[hosts]]");
            group.validate(self.sky.is_some()).map_err(table_error)?;
            if let Some(duplicate) = group.names().into_iter().find(|name| !names.insert(name.clone())) {
                return Err(table_error(("hosts.name", format!("duplicate host name {duplicate}"))));
            }
        }
        let check_action =
            |action: &Action| match action.hosts().into_iter().find(|name| !names.contains(*name)) {
                Some(unknown) => Err(format!("there is no host {unknown:?}")),
                None => action.validate(),
            };
        let is_too_late = |at_ms: u64| at_ms > TIME_MAX_S * 1_000;
        let too_late = || format!("the time exceeds the limit of {TIME_MAX_S} s");
        for (nth, event) in self.events.iter().enumerate() {
            let table_error = error_at(nth, "[[event]]");
            if is_too_late(event.at_ms) {
                return Err(table_error(("event.at-ms", too_late())));
            }
            check_action(&event.action).map_err(|why| table_error(("event.do", why)))?;
        }
        for (nth, repeat) in std::mem::take(&mut self.repeats).iter().enumerate() {
            let table_error = error_at(nth, "[[repeat]]");
            let events = repeat.expand_to_events().map_err(|why| table_error(("repeat.do", why)))?;
            if events.iter().any(|event| is_too_late(event.at_ms)) {
                return Err(table_error(("repeat.every-ms", too_late())));
            }
            events
                .iter()
                .try_for_each(|event| check_action(&event.action))
                .map_err(|why| table_error(("repeat.do", why)))?;
            self.events.extend(events);
        }
        // All contacts are computed before the run.
        if self.sky.is_some() && self.max_duration().as_secs() > SATELLITE_RUN_MAX_S {
            let why = format!(
                "a run with [sky] can last at most {SATELLITE_RUN_MAX_S} s, including the recovery and stability \
                 phases"
            );
            return Err(field_error("faults-s", why));
        }
        // Adversaries run on the first island's timeline, but could act on hosts of any island.
        let has_islands = self.hosts.iter().any(|group| group.island > 0 || group.islands > 1);
        let unsupported = "adversaries are not supported with several islands";
        let hostile = self.events.iter().position(|event| matches!(event.action, Action::Admit { .. }));
        if let Some(nth) = hostile.filter(|_| has_islands) {
            return Err(error_at(nth, "[[event]]")(("event.do", unsupported.to_owned())));
        }
        if self.random.as_ref().is_some_and(|options| has_islands && options.stranger + options.liar > 0) {
            return Err(error_at(0, "[random]")((
                "random",
                format!("{unsupported}: set stranger = 0 and liar = 0"),
            )));
        }
        for (nth, expect) in self.expectations.iter().enumerate() {
            let table_error = error_at(nth, "[[expect]]");
            if expect.at_ms.is_some_and(is_too_late) {
                return Err(table_error(("expect.at-ms", too_late())));
            }
            if expect.at_ms.is_some() && matches!(expect.that, Expect::ConvergedWithin { .. }) {
                let why = "converged-within is checked at the end of the run: remove at-ms".to_owned();
                return Err(table_error(("expect.that", why)));
            }
            self.check_expectation_references(&expect.that, &names)
                .map_err(|why| table_error(("expect.that", why)))?;
        }
        self.events.sort_by_key(|event| event.at_ms);
        Ok(self)
    }

    /// Checks that the workload, host or window that an expectation refers to exists.
    fn check_expectation_references(
        &self,
        expected: &Expect,
        hosts: &BTreeSet<String>,
    ) -> Result<(), String> {
        let is_deployed = |name: &str| {
            self.events
                .iter()
                .any(|event| matches!(&event.action, Action::Deploy(deploy) if deploy.workload == name))
        };
        match expected {
            Expect::Placed { workload, .. }
            | Expect::Gone { workload }
            | Expect::Running { workload, .. }
            | Expect::Delivered { workload, .. }
                if !is_deployed(workload) =>
            {
                Err(format!("no event deploys {workload:?}"))
            }
            Expect::Seen { node, .. } | Expect::Holds { node, .. } if !hosts.contains(node) => {
                Err(format!("there is no host {node:?}"))
            }
            Expect::LandBytes(_) if self.measured.is_none() => {
                Err("land-bytes requires a [measured] window".into())
            }
            _ => Ok(()),
        }
    }

    /// Merges the first hosts in the list into one host group, if they have identical settings and
    /// consecutively numbered names.
    pub fn compact(&mut self) {
        let Some(first) = self.hosts.first() else { return };
        let Some(prefix) = first.name.strip_suffix("-0").map(str::to_owned) else { return };
        let alike = |(k, host): (usize, &Hosts)| {
            host.count.is_none()
                && host.name == format!("{prefix}-{k}")
                && Hosts { name: String::new(), ..host.clone() }
                    == Hosts { name: String::new(), ..first.clone() }
        };
        let count = self.hosts.iter().enumerate().take_while(|host| alike(*host)).count();
        if count > 1 {
            let group = Hosts { name: prefix, count: Some(count as u32), ..first.clone() };
            self.hosts.splice(..count, [group]);
        }
    }
}

/// Returns the one-based line number of the `nth` TOML table with this heading.
fn table_line_number(text: &str, heading: &str, nth: usize) -> usize {
    let lines = text.lines().enumerate().filter(|(_, line)| line.trim_start().starts_with(heading));
    lines.map(|(number, _)| number + 1).nth(nth).unwrap_or(1)
}
