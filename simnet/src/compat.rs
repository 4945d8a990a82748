//! Released items that name the core's deprecated types, as adapters to [`hooks`].

#![allow(deprecated, missing_docs)]

use crate::{Cluster, Host, HostOptions, Run, check, hooks};
use orbweave_core::io::BatchId;
use orbweave_core::message::{Datagram, Message};
use orbweave_core::messages::MessageOutput;
use orbweave_core::{Event, Input, Output, WireVersion, interface};
use orbweave_model::wire::WireError;
use orbweave_model::{Mono, NodeId};
use std::sync::Arc;

/// An observer that checks invariants during a run.
#[deprecated(note = "use `hooks::Checker`")]
pub trait Checker {
    fn name(&self) -> &'static str;

    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) -> Result<(), String>;

    fn observe_message(
        &mut self,
        _cluster: &Cluster,
        _host: usize,
        _output: &MessageOutput,
    ) -> Result<(), String> {
        Ok(())
    }

    fn reads_messages(&self) -> bool {
        true
    }

    fn at_end(&mut self, _cluster: &Cluster) -> Result<(), String> {
        Ok(())
    }
}

/// An event passed to a checker.
#[deprecated(note = "use `hooks::Observed`")]
#[derive(Debug)]
pub enum Observed<'a> {
    Output(&'a Output),
    Said { to: NodeId, message: &'a Result<Message<'a>, WireError> },
    Settled,
    Durable { batch: BatchId, records: &'a [Arc<[u8]>] },
    Submitted { command: u64, record: &'a [u8] },
    Started,
    Leaving,
    Killed,
    Frozen,
    Thawed,
}

/// A simulated attacker.
#[deprecated(note = "use `hooks::Adversary`")]
pub trait Adversary {
    fn name(&self) -> &'static str;

    fn act(&mut self, cluster: &mut Cluster) -> Option<Mono>;

    fn intercept(&mut self, _host: usize, output: Output) -> Vec<Output> {
        vec![output]
    }

    fn controls(&self, _host: usize) -> bool {
        false
    }
}

#[deprecated(note = "use `check::invariants`")]
pub fn always() -> Vec<Box<dyn Checker>> {
    check::invariants().into_iter().map(|checker| Box::new(Boxed(checker)) as _).collect()
}

#[deprecated(note = "use `check::invariants_and_liveness`")]
pub fn with_an_end() -> Vec<Box<dyn Checker>> {
    check::invariants_and_liveness().into_iter().map(|checker| Box::new(Boxed(checker)) as _).collect()
}

impl Cluster {
    #[deprecated(note = "use `Cluster::send_input`")]
    pub fn feed(&mut self, i: usize, input: Input) {
        self.send_input(i, input.into());
    }

    #[deprecated(note = "use `Cluster::with_checkers`")]
    pub fn watched_by(self, checkers: Vec<Box<dyn Checker>>) -> Self {
        self.with_checkers(checkers.into_iter().map(|checker| Box::new(Boxed(checker)) as _).collect())
    }

    #[deprecated(note = "use `Cluster::add_checker`")]
    pub fn watched_also_by(&mut self, checker: Box<dyn Checker>) {
        self.add_checker(Box::new(Boxed(checker)));
    }

    #[deprecated(note = "use `Cluster::add_adversary`")]
    pub fn admit_adversary(&mut self, adversary: Box<dyn Adversary>) {
        self.add_adversary(Box::new(Boxed(adversary)));
    }
}

impl Run {
    #[deprecated(note = "use `Run::with_checkers`")]
    pub fn watched_by(self, checkers: Vec<Box<dyn Checker>>) -> Self {
        self.with_checkers(checkers.into_iter().map(|checker| Box::new(Boxed(checker)) as _).collect())
    }

    #[deprecated(note = "use `Run::add_checker`")]
    pub fn watched_also_by(self, checker: Box<dyn Checker>) -> Self {
        self.add_checker(Box::new(Boxed(checker)))
    }
}

impl Host {
    pub(crate) fn record_released_event(&mut self, time: Mono, event: &interface::Event, count_max: usize) {
        self.events.extend(Event::from_current(event).map(|event| (time, event)));
        self.events.drain(..self.events.len().saturating_sub(count_max));
    }
}

impl HostOptions {
    pub(crate) fn wire_version(&self) -> WireVersion {
        if self.previous_version { WireVersion::Previous } else { WireVersion::Current }
    }
}

/// Makes a trait object implement the current trait.
struct Boxed<T: ?Sized>(Box<T>);

/// Converts the variants that both versions of `Observed` share, and matches the others with the given arms.
macro_rules! convert_observed {
    ($event:expr, $from:ident => $to:ident, $($others:tt)*) => {
        match *$event {
            $from::Settled => $to::Settled,
            $from::Durable { batch, records } => $to::Durable { batch, records },
            $from::Submitted { command, record } => $to::Submitted { command, record },
            $from::Started => $to::Started,
            $from::Leaving => $to::Leaving,
            $from::Killed => $to::Killed,
            $from::Frozen => $to::Frozen,
            $from::Thawed => $to::Thawed,
            $($others)*
        }
    };
}

type Current<'a> = hooks::Observed<'a>;

impl<T: hooks::Checker> Checker for T {
    fn name(&self) -> &'static str {
        hooks::Checker::name(self)
    }

    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) -> Result<(), String> {
        let mut observe = |event: &Current<'_>| hooks::Checker::observe(self, cluster, host, event);
        let event = convert_observed!(event, Observed => Current,
            Observed::Output(output) => return observe(&Current::Output(&output.clone().into())),
            Observed::Said { to, message } => {
                let bytes = message.as_ref().map(Message::encode).map_err(WireError::clone);
                let message = &bytes.as_deref().map_err(WireError::clone).and_then(Datagram::decode);
                return observe(&Current::Said { to, message });
            }
        );
        observe(&event)
    }

    fn observe_message(
        &mut self,
        cluster: &Cluster,
        host: usize,
        output: &MessageOutput,
    ) -> Result<(), String> {
        hooks::Checker::observe(self, cluster, host, &Current::Output(&output.clone().into()))
    }

    fn reads_messages(&self) -> bool {
        hooks::Checker::reads_messages(self)
    }

    fn at_end(&mut self, cluster: &Cluster) -> Result<(), String> {
        hooks::Checker::at_end(self, cluster)
    }
}

impl hooks::Checker for Boxed<dyn Checker> {
    fn name(&self) -> &'static str {
        self.0.name()
    }

    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Current<'_>) -> Result<(), String> {
        let event = convert_observed!(event, Current => Observed,
            Current::Output(output) => {
                return match Output::try_from(output.clone()).map_err(MessageOutput::try_from) {
                    Ok(output) => self.0.observe(cluster, host, &Observed::Output(&output)),
                    Err(Ok(output)) => self.0.observe_message(cluster, host, &output),
                    Err(Err(_)) => Ok(()),
                };
            }
            Current::Said { to, message } => {
                let bytes = message.as_ref().map(Datagram::encode).map_err(WireError::clone);
                let message = &bytes.as_deref().map_err(WireError::clone).and_then(Message::decode);
                return self.0.observe(cluster, host, &Observed::Said { to, message });
            }
        );
        self.0.observe(cluster, host, &event)
    }

    fn reads_messages(&self) -> bool {
        self.0.reads_messages()
    }

    fn at_end(&mut self, cluster: &Cluster) -> Result<(), String> {
        self.0.at_end(cluster)
    }
}

impl hooks::Checker for Boxed<dyn hooks::Checker> {
    fn name(&self) -> &'static str {
        self.0.name()
    }

    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Current<'_>) -> Result<(), String> {
        self.0.observe(cluster, host, event)
    }

    fn reads_messages(&self) -> bool {
        self.0.reads_messages()
    }

    fn at_end(&mut self, cluster: &Cluster) -> Result<(), String> {
        self.0.at_end(cluster)
    }
}

impl<T: hooks::Adversary> Adversary for T {
    fn name(&self) -> &'static str {
        hooks::Adversary::name(self)
    }

    fn act(&mut self, cluster: &mut Cluster) -> Option<Mono> {
        hooks::Adversary::act(self, cluster)
    }

    fn intercept(&mut self, host: usize, output: Output) -> Vec<Output> {
        let outputs = hooks::Adversary::intercept(self, host, output.into());
        outputs.into_iter().filter_map(|output| output.try_into().ok()).collect()
    }

    fn controls(&self, host: usize) -> bool {
        hooks::Adversary::controls(self, host)
    }
}

impl hooks::Adversary for Boxed<dyn Adversary> {
    fn name(&self) -> &'static str {
        self.0.name()
    }

    fn act(&mut self, cluster: &mut Cluster) -> Option<Mono> {
        self.0.act(cluster)
    }

    fn intercept(&mut self, host: usize, output: interface::Output) -> Vec<interface::Output> {
        match output.try_into() {
            Ok(output) => self.0.intercept(host, output).into_iter().map(Into::into).collect(),
            Err(newer) => vec![newer],
        }
    }

    fn controls(&self, host: usize) -> bool {
        self.0.controls(host)
    }
}
