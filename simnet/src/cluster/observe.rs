//! The [`Checker`] trait, and the methods with which the cluster reports events to checkers.

use super::Cluster;
use orbweave_core::Output;
use orbweave_core::io::BatchId;
use orbweave_core::message::Message;
use orbweave_core::messages::MessageOutput;
use orbweave_model::wire::WireError;
use orbweave_model::{Mono, NodeId};
use serde::Serialize;
use std::fmt;
use std::sync::Arc;

/// Violations of one run that are kept.
const VIOLATIONS_MAX: usize = 1_000;

/// Watches a run.
pub trait Checker {
    /// Its name, in reports.
    fn name(&self) -> &'static str;

    /// Something happened at a host; it has not taken effect yet if it is an output.
    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) -> Result<(), String>;

    /// A node wants this done about messages.
    fn observe_message(
        &mut self,
        _cluster: &Cluster,
        _host: usize,
        _output: &MessageOutput,
    ) -> Result<(), String> {
        Ok(())
    }

    /// Whether it wants to see what datagrams say, beside that they are sent.
    fn reads_messages(&self) -> bool {
        true
    }

    /// The run is over, and everything was healed before.
    fn at_end(&mut self, _cluster: &Cluster) -> Result<(), String> {
        Ok(())
    }
}

/// What a checker is shown.
#[derive(Debug)]
pub enum Observed<'a> {
    /// The node put this out.
    Output(&'a Output),
    /// That output was a datagram, and this is what it says.
    Said {
        /// To whom.
        to: NodeId,
        /// What; or why nobody can read it.
        message: &'a Result<Message<'a>, WireError>,
    },
    /// All is put out that the last input led to.
    Settled,
    /// A batch became durable, with these records.
    Durable {
        /// Which.
        batch: BatchId,
        /// The envelopes that it put.
        records: &'a [Arc<[u8]>],
    },
    /// Somebody handed a record in.
    Submitted {
        /// Names the answer.
        command: u64,
        /// The envelope.
        record: &'a [u8],
    },
    /// The node was started from what its disk holds.
    Started,
    /// The node was asked to leave; what it does about that comes next.
    Leaving,
    /// The power of the host went.
    Killed,
    /// The host stands still.
    Frozen,
    /// The host goes on.
    Thawed,
}

/// Something that must hold was broken.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Violation {
    /// When, in milliseconds of the run.
    pub at_ms: u64,
    /// Where; nowhere in particular if it was found at the end.
    pub host: Option<String>,
    /// Who noticed.
    pub checker: &'static str,
    /// What is wrong.
    pub words: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let host = self.host.as_deref().unwrap_or("the end");
        write!(f, "{:9} ms, {host}, {}: {}", self.at_ms, self.checker, self.words)
    }
}

impl Cluster {
    /// Shows every checker what happened at a host.
    pub(crate) fn observe(&mut self, host: usize, event: &Observed<'_>) {
        if self.paths.is_some() {
            self.review_graph();
            // A host is still up while its death is observed.
            if matches!(event, Observed::Started | Observed::Killed | Observed::Frozen | Observed::Thawed) {
                self.review_graph_soon();
            }
        }
        let mut calm = std::mem::take(&mut self.calm);
        calm.observe(self, host, event);
        self.calm = calm;
        if self.checkers.is_empty() {
            return;
        }
        self.show(host, event);
        if let Observed::Output(Output::Datagram { to, bytes }) = event
            && self.checkers.iter().any(|checker| checker.reads_messages())
        {
            self.show(host, &Observed::Said { to: *to, message: &Message::decode(bytes) });
        }
    }

    pub(crate) fn observe_message(&mut self, host: usize, output: &MessageOutput) {
        self.show_each(host, |checker, cluster| checker.observe_message(cluster, host, output));
    }

    fn show(&mut self, host: usize, event: &Observed<'_>) {
        self.show_each(host, |checker, cluster| checker.observe(cluster, host, event));
    }

    fn show_each(&mut self, host: usize, show: impl Fn(&mut dyn Checker, &Cluster) -> Result<(), String>) {
        let mut checkers = std::mem::take(&mut self.checkers);
        for checker in &mut checkers {
            if let Err(words) = show(checker.as_mut(), self) {
                self.broken(Some(host), checker.name(), words);
            }
        }
        self.checkers = checkers;
    }

    /// Asks every checker for its last word. Call it once all is healed and settled.
    pub fn conclude(&mut self) {
        let mut checkers = std::mem::take(&mut self.checkers);
        for checker in &mut checkers {
            if let Err(words) = checker.at_end(self) {
                self.broken(None, checker.name(), words);
            }
        }
        self.checkers = checkers;
    }

    pub(crate) fn broken(&mut self, host: Option<usize>, checker: &'static str, words: String) {
        if self.violations.len() < VIOLATIONS_MAX {
            let host = host.map(|i| self.hosts[i].name.clone());
            let at_ms = self.time.since(Mono(0)).as_millis() as u64;
            self.violations.push(Violation { at_ms, host, checker, words });
        }
    }
}
