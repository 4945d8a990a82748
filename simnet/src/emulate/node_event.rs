//! A common representation of node events, from the outputs of simulated nodes and the JSON lines of real
//! ones.

use super::times::Times;
use crate::cluster::Cluster;
use crate::hooks::{Checker, Observed};
use orbweave_core::interface::{EventKind, Output};
use serde::Deserialize;
use std::cell::RefCell;
use std::rc::Rc;

/// A node event that is relevant to timing measurements.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Told {
    /// The node's process was started. The test harness reports this event, not the node.
    Up,
    /// The node's process was killed. The test harness reports this event, not the node.
    Killed,
    /// The node accepted a workload specification. Contains the event's text, which identifies the
    /// specification.
    Accepted(String),
    /// The node fetched a component in the given number of milliseconds.
    Fetched(u64),
    /// An instance of the given workload and slot started.
    Started(String, u32),
    /// An instance of the given workload and slot stopped or failed.
    Ended(String, u32),
}

/// The relevant fields of a line of `orbweave events -o json`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct EventLine {
    at_ms: u64,
    kind: String,
    #[serde(default)]
    workload: Option<String>,
    #[serde(default)]
    slot: Option<u32>,
    #[serde(default)]
    took_ms: Option<u64>,
    text: String,
}

impl Told {
    /// Parses a real node's JSON event line into its time, in milliseconds since 1970, and the event.
    pub fn read(line: &str) -> Option<(u64, Self)> {
        let EventLine { at_ms, kind, workload, slot, took_ms, text } = serde_json::from_str(line).ok()?;
        let parsed = match (&*kind, workload, slot) {
            ("workload-accepted", ..) => Self::Accepted(text),
            ("fetch-done", ..) => Self::Fetched(took_ms?),
            ("started", Some(workload), Some(slot)) => Self::Started(workload, slot),
            ("stopped" | "failed", Some(workload), Some(slot)) => Self::Ended(workload, slot),
            _ => return None,
        };
        Some((at_ms, parsed))
    }

    fn from_event(event: &orbweave_core::interface::Event) -> Option<Self> {
        let slot = || Some((event.workload.as_ref()?.to_string(), event.slot?));
        let parsed = match event.kind {
            EventKind::WorkloadAccepted => Self::Accepted(event.text.clone()),
            EventKind::FetchDone => Self::Fetched(event.took?.as_millis() as u64),
            EventKind::Started => slot().map(|(workload, slot)| Self::Started(workload, slot))?,
            EventKind::Stopped | EventKind::Failed => {
                slot().map(|(workload, slot)| Self::Ended(workload, slot))?
            }
            _ => return None,
        };
        Some(parsed)
    }
}

/// A checker that collects the timings of a simulated run. Add it with
/// [`Run::add_checker`](crate::Run::add_checker).
#[derive(Debug, Default)]
pub struct TimesOfRun(pub Rc<RefCell<Times>>);

impl Checker for TimesOfRun {
    fn name(&self) -> &'static str {
        "times"
    }

    fn reads_messages(&self) -> bool {
        false
    }

    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) -> Result<(), String> {
        let parsed = match event {
            Observed::Started => Some(Told::Up),
            Observed::Killed => Some(Told::Killed),
            Observed::Output(Output::Notify(event)) => Told::from_event(event),
            _ => None,
        };
        if let Some(parsed) = parsed {
            self.0.borrow_mut().hear(cluster.time().as_millis() as u64, host, parsed);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Run, Schedule};

    #[test]
    fn known_event_lines_are_parsed_and_others_are_ignored() {
        let line =
            |rest: &str| format!("{{\"atMs\":7,\"node\":\"00\",\"text\":\"app generation 1\",{rest}}}");
        let read = |rest: &str| {
            Told::read(&line(rest)).map(|(at_ms, parsed)| {
                assert_eq!(at_ms, 7);
                parsed
            })
        };
        assert_eq!(read("\"kind\":\"workload-accepted\""), Some(Told::Accepted("app generation 1".into())));
        assert_eq!(read("\"kind\":\"fetch-done\",\"tookMs\":31"), Some(Told::Fetched(31)));
        let started = "\"kind\":\"started\",\"workload\":\"app\",\"slot\":2";
        assert_eq!(read(started), Some(Told::Started("app".into(), 2)));
        assert_eq!(read("\"kind\":\"something-new\""), None);
        assert_eq!(Told::read("not JSON"), None);
    }

    #[test]
    fn failover_times_of_a_simulated_run_match_its_report() {
        let text = include_str!("../../scenarios/five-nodes-failover.toml");
        let times = Rc::new(RefCell::new(Times::default()));
        let run = Run::of(Schedule::parse(text).expect("a scenario"), 1);
        let report = run.add_checker(Box::new(TimesOfRun(times.clone()))).execute();
        let times = times.borrow();
        assert!(report.recovery_ms.p50.is_some());
        assert_eq!(times.failover(), report.recovery_ms);
        assert!(times.news().p50.is_some());
    }
}
