//! A small simulated mesh in virtual time, with delay, loss, partitions, crashes and freezes.

use orbweave_model::{Mono, NodeId};
use orbweave_state::membership::{
    DatagramError, Event, MemberState, Membership, MembershipConfig, Output, Timing,
};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// IP, UDP and QUIC overhead per datagram.
pub const OVERHEAD_BYTES: usize = 60;

pub fn secs(s: u64) -> Duration {
    Duration::from_secs(s)
}

pub fn id(n: usize) -> NodeId {
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&(n as u64 + 1).to_be_bytes());
    NodeId(bytes)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ProcessState {
    Up,
    Frozen,
    Dead,
}

pub struct Sim {
    pub now: Mono,
    pub members: Vec<Membership>,
    pub events: Vec<(Mono, usize, Event)>,
    pub sent: Vec<(usize, usize, Vec<u8>)>,
    pub sent_bytes: usize,
    pub sent_datagrams: usize,
    pub record_sent: bool,
    pub loss_per_mille: u64,
    process_states: Vec<ProcessState>,
    partition_side: Vec<u8>,
    muted: Option<(usize, usize)>,
    rtt: Duration,
    in_flight: BTreeMap<(Mono, u64), (usize, usize, Vec<u8>)>,
    datagram_count: u64,
    timers: BTreeSet<(Mono, usize)>,
    node_timers: Vec<Option<Mono>>,
    rng_state: u64,
    seed: u64,
}

impl Sim {
    pub fn new(count: usize, rtt: Duration, seed: u64) -> Self {
        let mut sim = Self {
            now: Mono(1_000_000_000),
            members: Vec::new(),
            events: Vec::new(),
            sent: Vec::new(),
            sent_bytes: 0,
            sent_datagrams: 0,
            record_sent: false,
            loss_per_mille: 0,
            process_states: vec![ProcessState::Up; count],
            partition_side: vec![0; count],
            muted: None,
            rtt,
            in_flight: BTreeMap::new(),
            datagram_count: 0,
            timers: BTreeSet::new(),
            node_timers: vec![None; count],
            rng_state: seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1,
            seed,
        };
        for n in 0..count {
            let member = sim.new_member(n, 1);
            sim.members.push(member);
        }
        sim
    }

    /// Creates a mesh in which every node has every other node's record and sees that node as alive.
    pub fn converged(count: usize, rtt: Duration, seed: u64) -> Self {
        let mut sim = Self::new(count, rtt, seed);
        sim.share_generations();
        sim.run(secs(15));
        assert!(sim.all_see_all(), "the mesh did not form");
        sim.events.clear();
        sim
    }

    fn new_member(&self, n: usize, generation: u64) -> Membership {
        let mut seed = [n as u8; 32];
        seed[..8].copy_from_slice(&(self.seed ^ (n as u64) << 32 ^ generation << 20).to_be_bytes());
        let config = MembershipConfig { me: id(n), generation, seed, timing: Timing::default() };
        Membership::new(config, self.now)
    }

    /// Gives every node the generation of every other node, as record replication would.
    pub fn share_generations(&mut self) {
        for a in 0..self.members.len() {
            for b in 0..self.members.len() {
                if a != b {
                    let generation = self.members[b].generation();
                    self.members[a].set_known_generation(id(b), generation);
                }
            }
            self.drain_outputs(a);
        }
    }

    pub fn announce(&mut self, from: usize, to: usize) {
        self.members[from].announce(self.now, id(to));
        self.drain_outputs(from);
    }

    /// Gives every node a proof of each running node on the other side of the cut, every two seconds.
    pub fn run_with_proofs(&mut self, span: Duration) {
        for _ in 0..span.as_secs() / 2 {
            for a in self.running() {
                for b in self.running() {
                    if self.partition_side[a] != self.partition_side[b] {
                        self.members[a].record_relayed_liveness_proof(self.now, id(b));
                    }
                }
                self.drain_outputs(a);
            }
            self.run(secs(2));
        }
    }

    pub fn kill(&mut self, n: usize) {
        self.process_states[n] = ProcessState::Dead;
        self.drain_outputs(n);
    }

    pub fn restart(&mut self, n: usize, generation: u64) {
        self.members[n] = self.new_member(n, generation);
        self.process_states[n] = ProcessState::Up;
        for other in (0..self.members.len()).filter(|other| *other != n) {
            self.members[n].announce(self.now, id(other));
        }
        self.drain_outputs(n);
    }

    pub fn freeze(&mut self, n: usize) {
        self.process_states[n] = ProcessState::Frozen;
        self.drain_outputs(n);
    }

    /// Resumes a frozen node. Datagrams queued in its socket are handled before its timers, or after them if
    /// `timers_first` is set.
    pub fn thaw(&mut self, n: usize, timers_first: bool) {
        self.process_states[n] = ProcessState::Up;
        if timers_first {
            self.members[n].handle_timeout(self.now);
        }
        self.drain_outputs(n);
        self.deliver_queued(n);
    }

    fn deliver_queued(&mut self, n: usize) {
        let waiting: Vec<_> = self
            .in_flight
            .iter()
            .filter(|((at, _), (_, to, _))| *to == n && *at < self.now)
            .map(|(k, _)| *k)
            .collect();
        for key in waiting {
            if let Some((from, to, bytes)) = self.in_flight.remove(&key) {
                self.deliver(from, to, &bytes);
            }
        }
    }

    /// Partitions the nodes for which `side` returns true from the others.
    pub fn cut(&mut self, side: impl Fn(usize) -> bool) {
        for n in 0..self.partition_side.len() {
            self.partition_side[n] = u8::from(side(n));
        }
    }

    /// Drops all datagrams from `from` to `to`, replacing any earlier such rule. `None` removes the rule.
    pub fn mute(&mut self, from: usize, to: Option<usize>) {
        self.muted = to.map(|to| (from, to));
    }

    pub fn heal(&mut self) {
        self.cut(|_| false);
    }

    /// Delivers arbitrary bytes to `to` as if `from` had sent them.
    pub fn inject(&mut self, from: usize, to: usize, bytes: &[u8]) -> Result<(), DatagramError> {
        let result = self.members[to].handle_datagram(self.now, id(from), bytes);
        self.drain_outputs(to);
        result
    }

    pub fn run(&mut self, span: Duration) {
        let end = self.now + span;
        loop {
            let arrival = self.next_arrival();
            let timer = self.timers.first().map(|(at, _)| *at);
            let Some(next) = [arrival, timer].into_iter().flatten().min().filter(|next| *next <= end) else {
                break;
            };
            self.now = self.now.max(next);
            if arrival == Some(next) {
                let Some(key) = self.in_flight.range((next, 0)..).next().map(|(k, _)| *k) else { continue };
                if let Some((from, to, bytes)) = self.in_flight.remove(&key) {
                    self.deliver(from, to, &bytes);
                }
            } else if let Some((_, n)) = self.timers.first().copied() {
                self.members[n].handle_timeout(self.now);
                self.drain_outputs(n);
            }
        }
        self.now = end;
    }

    /// Returns when the next datagram arrives. Datagrams queued in a frozen node's socket sort first and are
    /// skipped.
    fn next_arrival(&self) -> Option<Mono> {
        self.in_flight.range((self.now, 0)..).next().map(|((at, _), _)| *at)
    }

    fn deliver(&mut self, from: usize, to: usize, bytes: &[u8]) {
        match self.process_states[to] {
            ProcessState::Dead => {}
            ProcessState::Frozen => {
                // Queue the datagram in the socket, ahead of all datagrams in flight.
                self.datagram_count += 1;
                self.in_flight.insert((Mono(to as u64), self.datagram_count), (from, to, bytes.to_vec()));
            }
            ProcessState::Up => {
                let _ = self.members[to].handle_datagram(self.now, id(from), bytes);
                self.drain_outputs(to);
            }
        }
    }

    fn drain_outputs(&mut self, n: usize) {
        let old = self.node_timers[n].take();
        if let Some(old) = old {
            self.timers.remove(&(old, n));
        }
        if self.process_states[n] != ProcessState::Up {
            return;
        }
        while let Some(output) = self.members[n].poll_output() {
            match output {
                Output::Event(event) => self.events.push((self.now, n, event)),
                Output::Send { to, bytes } => self.send(n, to, bytes),
            }
        }
        self.node_timers[n] = self.members[n].next_timeout();
        if let Some(at) = self.node_timers[n] {
            self.timers.insert((at, n));
        }
    }

    fn send(&mut self, from: usize, to: NodeId, bytes: Vec<u8>) {
        assert!(bytes.len() <= orbweave_state::membership::MESSAGE_BYTES_MAX);
        self.sent_bytes += bytes.len() + OVERHEAD_BYTES;
        self.sent_datagrams += 1;
        let Some(to) = (0..self.members.len()).find(|n| id(*n) == to) else { return };
        if self.record_sent {
            self.sent.push((from, to, bytes.clone()));
        }
        let (lost, jitter) = (self.random_below(1000) < self.loss_per_mille, self.random_below(100));
        if lost
            || self.muted == Some((from, to))
            || self.partition_side[from] != self.partition_side[to]
            || self.process_states[to] == ProcessState::Dead
        {
            return;
        }
        // Add up to 10 % jitter.
        let delay = self.rtt / 2 + (self.rtt / 20) * u32::try_from(jitter).unwrap_or(0) / 100;
        self.datagram_count += 1;
        self.in_flight.insert((self.now + delay, self.datagram_count), (from, to, bytes));
    }

    pub fn random_below(&mut self, below: u64) -> u64 {
        self.rng_state ^= self.rng_state << 13;
        self.rng_state ^= self.rng_state >> 7;
        self.rng_state ^= self.rng_state << 17;
        self.rng_state % below
    }

    pub fn running(&self) -> Vec<usize> {
        (0..self.members.len()).filter(|n| self.process_states[*n] == ProcessState::Up).collect()
    }

    pub fn all_see_all(&self) -> bool {
        let up = self.running();
        up.iter().all(|a| up.iter().all(|b| self.members[*a].state(id(*b)) == MemberState::Alive))
    }

    pub fn is_down_everywhere(&self, n: usize) -> bool {
        self.running().iter().all(|a| self.members[*a].state(id(n)) == MemberState::Down)
    }

    /// Runs until `condition` is true, and returns the elapsed time, or `None` after `limit`.
    pub fn run_until(&mut self, limit: Duration, condition: impl Fn(&Self) -> bool) -> Option<Duration> {
        let start = self.now;
        while self.now.since(start) <= limit {
            if condition(self) {
                return Some(self.now.since(start));
            }
            self.run(Duration::from_millis(50));
        }
        None
    }

    pub fn down_events(&self) -> Vec<(Mono, usize, NodeId)> {
        self.events
            .iter()
            .filter_map(|(at, n, event)| match event {
                Event::Down { node, .. } => Some((*at, *n, *node)),
                _ => None,
            })
            .collect()
    }
}
