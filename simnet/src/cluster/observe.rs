//! The [`Checker`] trait, and the methods with which the cluster reports events to checkers.

use super::Cluster;
use orbweave_core::interface::Output;
use orbweave_core::io::BatchId;
use orbweave_core::message::Datagram;
use orbweave_model::wire::WireError;
use orbweave_model::{Mono, NodeId};
use serde::Serialize;
use std::fmt;
use std::sync::Arc;

/// Maximum number of violations recorded per run.
const VIOLATIONS_MAX: usize = 1_000;

/// An observer that checks invariants during a run.
pub trait Checker {
    /// Returns the checker's name, as shown in reports.
    fn name(&self) -> &'static str;

    /// Checks an event on a host. An output is observed before it takes effect.
    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) -> Result<(), String>;

    /// Returns whether this checker needs the decoded content of datagrams ([`Observed::Said`]).
    fn reads_messages(&self) -> bool {
        true
    }

    /// Performs the final checks at the end of a run, after all faults have been healed.
    fn at_end(&mut self, _cluster: &Cluster) -> Result<(), String> {
        Ok(())
    }
}

/// An event passed to a checker.
#[derive(Debug)]
#[non_exhaustive]
pub enum Observed<'a> {
    /// The node emitted an output.
    Output(&'a Output),
    /// The node sent a datagram. This event follows the datagram's `Output` event and carries the decoded
    /// content.
    Said {
        /// The recipient.
        to: NodeId,
        /// The decoded message, or the decoding error.
        message: &'a Result<Datagram<'a>, WireError>,
    },
    /// The node has emitted all outputs caused by its last input.
    Settled,
    /// A write batch became durable.
    Durable {
        /// The id of the batch.
        batch: BatchId,
        /// The signed, encoded records that the batch wrote.
        records: &'a [Arc<[u8]>],
    },
    /// A client submitted a record.
    Submitted {
        /// The command id, which identifies the response.
        command: u64,
        /// The signed, encoded record.
        record: &'a [u8],
    },
    /// The node started from the state on its disk.
    Started,
    /// The node received a request to leave the mesh gracefully. Events for the resulting outputs follow.
    Leaving,
    /// The host lost power.
    Killed,
    /// The host was suspended.
    Frozen,
    /// The host was resumed.
    Thawed,
}

/// A violation of an invariant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Violation {
    /// Time of the violation, in milliseconds since the start of the run.
    pub at_ms: u64,
    /// Name of the host, or `None` if the violation was found by the final checks.
    pub host: Option<String>,
    /// Name of the checker that reported the violation.
    pub checker: &'static str,
    /// Description of the violation.
    pub words: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let host = self.host.as_deref().unwrap_or("end of run");
        write!(f, "{:9} ms, {host}, {}: {}", self.at_ms, self.checker, self.words)
    }
}

impl Cluster {
    /// Passes an event on a host to every checker.
    pub(crate) fn observe(&mut self, host: usize, event: &Observed<'_>) {
        if self.path_network.is_some() {
            self.update_link_graph_if_due();
            // A host is still up while its crash is being observed.
            if matches!(event, Observed::Started | Observed::Killed | Observed::Frozen | Observed::Thawed) {
                self.invalidate_link_graph();
            }
        }
        let mut calm = std::mem::take(&mut self.last_fault_times);
        calm.observe(self, host, event);
        self.last_fault_times = calm;
        if self.checkers.is_empty() {
            return;
        }
        self.notify_checkers(host, event);
        if let Observed::Output(Output::Datagram { to, bytes }) = event
            && self.checkers.iter().any(|checker| checker.reads_messages())
        {
            self.notify_checkers(host, &Observed::Said { to: *to, message: &Datagram::decode(bytes) });
        }
    }

    fn notify_checkers(&mut self, host: usize, event: &Observed<'_>) {
        self.for_each_checker(host, |checker, cluster| checker.observe(cluster, host, event));
    }

    fn for_each_checker(
        &mut self,
        host: usize,
        check: impl Fn(&mut dyn Checker, &Cluster) -> Result<(), String>,
    ) {
        let mut checkers = std::mem::take(&mut self.checkers);
        for checker in &mut checkers {
            if let Err(words) = check(checker.as_mut(), self) {
                self.report_violation(Some(host), checker.name(), words);
            }
        }
        self.checkers = checkers;
    }

    /// Runs every checker's final checks. Call this after the cluster has healed and converged.
    pub fn conclude(&mut self) {
        let mut checkers = std::mem::take(&mut self.checkers);
        for checker in &mut checkers {
            if let Err(words) = checker.at_end(self) {
                self.report_violation(None, checker.name(), words);
            }
        }
        self.checkers = checkers;
    }

    pub(crate) fn report_violation(&mut self, host: Option<usize>, checker: &'static str, words: String) {
        if self.violations.len() < VIOLATIONS_MAX {
            let host = host.map(|i| self.hosts[i].name.clone());
            let at_ms = self.time.since(Mono(0)).as_millis() as u64;
            self.violations.push(Violation { at_ms, host, checker, words });
        }
    }
}
