//! The [`Adversary`] trait, and the methods with which the cluster runs adversaries.

use super::{Cluster, QueuedEvent};
use crate::trace::OutputHasher;
use orbweave_core::interface::Output;
use orbweave_model::Mono;

/// A simulated attacker. It schedules its own actions, and may intercept the outputs of a host's node before
/// they reach the network.
pub trait Adversary {
    /// Returns the adversary's name, for reports.
    fn name(&self) -> &'static str;

    /// Performs one action, which may feed any host any input that could arrive over a link. Returns the time
    /// of the next action, if any.
    fn act(&mut self, cluster: &mut Cluster) -> Option<Mono>;

    /// Intercepts a node's output before it is executed, and returns the outputs to execute instead. A
    /// Byzantine member may replace or drop it. The default passes it through.
    fn intercept(&mut self, _host: usize, output: Output) -> Vec<Output> {
        vec![output]
    }

    /// Returns whether [`Adversary::intercept`] applies to this host's outputs.
    fn controls(&self, _host: usize) -> bool {
        false
    }
}

impl Cluster {
    /// Removes all adversaries, including those with a pending action. The hosts that they controlled
    /// continue as honest nodes.
    pub fn dismiss_adversaries(&mut self) {
        self.adversaries.clear();
    }

    /// Adds an adversary and schedules its first action for the current time.
    pub fn add_adversary(&mut self, adversary: Box<dyn Adversary>) {
        self.malicious_hosts.extend((0..self.hosts.len()).filter(|i| adversary.controls(*i)));
        self.adversaries.push(Some(adversary));
        self.event_queues[0].put(self.time, QueuedEvent::AdversaryActionDue(self.adversaries.len() - 1));
    }

    /// Removes all adversaries, and returns the hosts that they controlled.
    pub fn banish_adversaries(&mut self) -> Vec<usize> {
        let controlled = (0..self.hosts.len()).filter(|i| self.is_controlled(*i)).collect();
        self.adversaries.iter_mut().for_each(|adversary| *adversary = None);
        controlled
    }

    pub(crate) fn run_adversary_action(&mut self, index: usize) {
        // Take the adversary out of the cluster, so that it can borrow the cluster mutably.
        let Some(mut adversary) = self.adversaries.get_mut(index).and_then(Option::take) else { return };
        if let Some(next) = adversary.act(self) {
            self.event_queues[0].put(next.max(self.time), QueuedEvent::AdversaryActionDue(index));
        }
        if let Some(entry) = self.adversaries.get_mut(index) {
            *entry = Some(adversary);
        }
    }

    /// Executes a node's output after passing it through each adversary that controls the host.
    pub(crate) fn intercept_and_execute(&mut self, i: usize, output: Output) {
        if !self.is_controlled(i) {
            return self.apply_node_output(i, output);
        }
        let honest = OutputHasher::hash_output(&output);
        let mut outputs = vec![output];
        for adversary in self.adversaries.iter_mut().flatten().filter(|a| a.controls(i)) {
            outputs = outputs.into_iter().flat_map(|output| adversary.intercept(i, output)).collect();
        }
        self.adversary_action_count +=
            u64::from(!matches!(&outputs[..], [same] if OutputHasher::hash_output(same) == honest));
        for output in outputs {
            self.apply_node_output(i, output);
        }
    }

    /// Executes an output that an adversary sends from a host, in addition to the node's own outputs.
    pub(crate) fn inject_output(&mut self, i: usize, output: Output) {
        self.adversary_action_count += 1;
        self.apply_node_output(i, output);
    }

    /// Returns how many times an adversary sent something, or altered or suppressed a node's output.
    pub fn misdeeds(&self) -> u64 {
        self.adversary_action_count
    }

    /// Returns whether no adversary is active.
    pub fn is_honest(&self) -> bool {
        self.adversaries.iter().all(Option::is_none)
    }

    /// Returns whether an adversary controls or has controlled host `i`. Checkers use this to avoid reporting
    /// a malicious host's outputs as violations.
    pub fn is_controlled(&self, i: usize) -> bool {
        self.malicious_hosts.contains(&i)
    }
}
