//! Generates random schedules: the enabled kinds of fault, their frequency and targets, and the operators'
//! commands.

mod clones;
mod data;
mod jobs;
mod messages;
mod operators;
mod paths;
mod stores;

use super::adversaries;
use super::{Action, FaultOptions, Hosts, Kind, Net, Schedule, Timed, WeatherLine};
use crate::dice::Dice;
use std::collections::BTreeSet;
use std::time::Duration;

/// Range of the age of an old certificate, in hours: the second half of its 90-day lifetime, excluding the
/// last two days.
const OLD_CERTIFICATE_AGE_HOURS: (u64, u64) = (45 * 24, 88 * 24);

/// Duration of the fault-free period in a run's stability phase, in seconds. It covers two minutes for the
/// mesh to settle, and one minute in which traffic is checked.
const STABILITY_PHASE_S: u64 = 190;
/// Limit on the share of malicious hosts: at most one in this many hosts is malicious.
const MALICIOUS_AT_MOST_ONE_IN: usize = 5;

/// IDs of the random number streams. Each part of the schedule generator has its own stream, so that changing
/// one part does not affect the others.
mod rng_stream {
    pub const HOSTS_RNG_STREAM: u64 = 11;
    pub const FAULTS_RNG_STREAM: u64 = 12;
    pub const OPERATORS_RNG_STREAM: u64 = 13;
    pub const JOBS_RNG_STREAM: u64 = 14;
    pub const MESSAGES_RNG_STREAM: u64 = 15;
    pub const STORES_RNG_STREAM: u64 = 16;
    pub const PATHS_RNG_STREAM: u64 = 17;
    pub const DATA_RNG_STREAM: u64 = 18;
}

impl Schedule {
    /// Generates a schedule from a seed, with `nodes` hosts, random faults and operator commands.
    pub fn draw(seed: u64, nodes: u32, options: &FaultOptions) -> Self {
        Self::generate(seed, nodes, options, false)
    }

    /// Like [`draw`](Self::draw), but for most seeds also adds workloads that exchange messages and a
    /// workload with a shared store. The rest of the schedule is unchanged. `simnet swarm` uses this
    /// function.
    pub fn draw_with_messages(seed: u64, nodes: u32, options: &FaultOptions) -> Self {
        Self::generate(seed, nodes, options, true)
    }

    fn generate(seed: u64, nodes: u32, options: &FaultOptions, with_messages: bool) -> Self {
        let dice = Dice::new(seed);
        let mut fleet = dice.child(rng_stream::HOSTS_RNG_STREAM);
        let enabled = choose_fault_kinds(&mut fleet, options);
        let sites = u64::from(options.sites.0.max(1)).max(1);
        let sites = fleet.between(sites, u64::from(options.sites.1).max(sites)) as u32;
        let sites = if enabled.contains(&Kind::Zones) { sites.max(2) } else { sites };
        let low_capacity = fleet.chance(options.tight_ppm);
        let mut hosts: Vec<Hosts> = (0..nodes)
            .map(|i| random_host(&mut fleet, format!("node-{i}"), i % sites, &enabled, low_capacity, options))
            .collect();
        let mut draw = ScheduleGenerator::new(
            dice.child(rng_stream::FAULTS_RNG_STREAM),
            hosts.clone(),
            enabled.clone(),
            options,
        );
        draw.add_faults();
        draw.add_operator_commands(&mut dice.child(rng_stream::OPERATORS_RNG_STREAM));
        draw.add_jobs(&mut dice.child(rng_stream::JOBS_RNG_STREAM));
        draw.add_clones();
        if with_messages {
            draw.add_messages(&mut dice.child(rng_stream::MESSAGES_RNG_STREAM));
            draw.add_shared_store(&mut dice.child(rng_stream::STORES_RNG_STREAM));
        }
        hosts = std::mem::take(&mut draw.hosts);
        let links = Net { gossip: !enabled.contains(&Kind::GossipOff), ..Net::default() };
        Self {
            name: format!("seed-{seed}"),
            seed: Some(seed),
            faults_s: options.faults_s,
            converge_within_s: None,
            calm_s: fleet.chance(options.calm_ppm).then_some(STABILITY_PHASE_S),
            links,
            sky: None,
            hosts,
            events: draw.into_events(),
            repeats: Vec::new(),
            kills: None,
            measured: None,
            watched: true,
            healed: true,
            random: None,
            expectations: Vec::new(),
        }
    }

    /// Adds the faults of the `[random]` table, generated from `seed`, to the schedule's events.
    pub fn with_random_faults(mut self, seed: u64) -> Self {
        let Some(options) = self.random.take() else { return self };
        let dice = Dice::new(seed);
        let mut enabled = choose_fault_kinds(&mut dice.child(rng_stream::HOSTS_RNG_STREAM), &options);
        // A scenario's expectations assume that a quorum of voters and job coordinators keeps its data.
        enabled.retain(|kind| !matches!(kind, Kind::LostStore | Kind::OldBackup));
        // Spare hosts get no faults.
        let hosts = self.hosts.iter().filter(|group| !group.spare).flat_map(|group| {
            (0..).zip(group.names()).map(|(k, name)| Hosts { site: group.site_of(k), ..Hosts::one(name) })
        });
        let mut draw = ScheduleGenerator::new(
            dice.child(rng_stream::FAULTS_RNG_STREAM),
            hosts.collect(),
            enabled,
            &options,
        );
        draw.spare_hosts_max = 0;
        draw.add_faults();
        self.faults_s = self.faults_s.max(options.faults_s);
        self.events.extend(draw.into_events());
        self.events.sort_by_key(|event| event.at_ms);
        self
    }
}

/// Randomly selects the kinds of fault to enable in a run. Each kind is chosen independently. At least one
/// kind with timed events is enabled, if the options allow any.
fn choose_fault_kinds(dice: &mut Dice, options: &FaultOptions) -> BTreeSet<Kind> {
    let all = Kind::EVENTS.into_iter().chain(Kind::LASTING);
    let possible: Vec<Kind> =
        all.filter(|kind| options.weight(*kind) > 0 && is_fault_kind_selectable(*kind)).collect();
    let mut enabled: BTreeSet<Kind> =
        possible.iter().copied().filter(|_| dice.chance(options.kind_on_ppm)).collect();
    if enabled.iter().all(|kind| Kind::LASTING.contains(kind)) {
        let events: Vec<Kind> = possible.into_iter().filter(|kind| !Kind::LASTING.contains(kind)).collect();
        enabled.extend(dice.pick(&events));
    }
    enabled
}

/// Returns whether faults of this kind can be selected at random.
fn is_fault_kind_selectable(kind: Kind) -> bool {
    let any = |names: &[&str]| !names.is_empty();
    match kind {
        Kind::Stranger => any(&adversaries::STRANGERS),
        Kind::Liar => any(&adversaries::LIARS),
        // Clones are generated separately.
        Kind::Clone => false,
        _ => true,
    }
}

fn random_host(
    dice: &mut Dice,
    name: String,
    site: u32,
    enabled: &BTreeSet<Kind>,
    low_capacity: bool,
    options: &FaultOptions,
) -> Hosts {
    let tier = if dice.chance(500_000) { "edge" } else { "cloud" };
    let drift = dice.between(0, u64::from(options.drift_ppm) * 2) as i32 - options.drift_ppm as i32;
    let old = dice.chance(300_000);
    let aged = dice
        .chance(300_000)
        .then(|| dice.between(OLD_CERTIFICATE_AGE_HOURS.0, OLD_CERTIFICATE_AGE_HOURS.1) as u32);
    let zoned = enabled.contains(&Kind::Zones);
    // Capacity for only one or two replicas, so that placers with stale views collide.
    let capacity_milli = dice.between(1, 2) as u32 * 100;
    Hosts {
        site,
        zone: if zoned { format!("zone-{site}") } else { String::new() },
        labels: [("tier".to_owned(), tier.to_owned())].into(),
        drift_ppm: if enabled.contains(&Kind::Drift) { drift } else { 0 },
        // Zones require that all nodes support them, which the previous version does not.
        previous_version: old && enabled.contains(&Kind::PreviousVersion) && !zoned,
        certified_hours_ago: aged.filter(|_| enabled.contains(&Kind::OldCertificates)),
        cpu_milli: low_capacity.then_some(capacity_milli),
        ..Hosts::one(name)
    }
}

struct ScheduleGenerator<'a> {
    rng: Dice,
    hosts: Vec<Hosts>,
    /// Number of hosts, excluding spare ones.
    initial_host_count: usize,
    /// Hosts that are permanently lost.
    lost_hosts: BTreeSet<usize>,
    spare_hosts_max: usize,
    /// Hosts that become malicious at some point.
    malicious_hosts: BTreeSet<usize>,
    enabled_fault_kinds: BTreeSet<Kind>,
    options: &'a FaultOptions,
    events: Vec<Timed>,
}

impl<'a> ScheduleGenerator<'a> {
    fn new(dice: Dice, hosts: Vec<Hosts>, enabled: BTreeSet<Kind>, options: &'a FaultOptions) -> Self {
        let initial_hosts = hosts.len();
        let spares_max = initial_hosts * options.lost_disks_percent as usize / 100;
        let (lost, malicious_hosts, events) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
        Self {
            rng: dice,
            hosts,
            initial_host_count: initial_hosts,
            lost_hosts: lost,
            spare_hosts_max: spares_max,
            malicious_hosts,
            enabled_fault_kinds: enabled,
            options,
            events,
        }
    }

    fn into_events(mut self) -> Vec<Timed> {
        let end = self.options.faults_s * 1_000;
        self.events.retain(|event| event.at_ms <= end);
        self.events.sort_by_key(|event| event.at_ms);
        self.events
    }

    fn add_faults(&mut self) {
        let enabled: Vec<Kind> =
            Kind::EVENTS.into_iter().filter(|kind| self.enabled_fault_kinds.contains(kind)).collect();
        let total: u64 = enabled.iter().map(|kind| u64::from(self.options.weight(*kind))).sum();
        if total == 0 || self.initial_host_count == 0 {
            return;
        }
        let mean = Duration::from_millis(self.rng.between(self.options.every_ms.0, self.options.every_ms.1));
        let mut at = self.options.quiet_s * 1_000;
        loop {
            at += self.rng.exponential(mean).as_millis() as u64 + 1;
            if at >= self.options.faults_s * 1_000 {
                return;
            }
            let mut remaining = self.rng.below(total);
            for kind in &enabled {
                let weight = u64::from(self.options.weight(*kind));
                if remaining < weight {
                    self.add_fault(*kind, at);
                    break;
                }
                remaining -= weight;
            }
        }
    }

    /// Returns a random fault duration in milliseconds. The distribution is roughly log-uniform: each range
    /// between two doublings is equally likely.
    fn random_duration_ms(&mut self) -> u64 {
        let (min, max) = self.options.lasts_ms;
        let min = min.max(1);
        let doublings = u64::from((max / min).max(1).ilog2());
        let base = min << self.rng.below(doublings + 1);
        self.rng.between(base, base * 2).min(max)
    }

    fn random_host_index(&mut self) -> usize {
        loop {
            let i = self.rng.below(self.hosts.len() as u64) as usize;
            if !self.lost_hosts.contains(&i) {
                return i;
            }
        }
    }

    fn host_name(&self, i: usize) -> String {
        self.hosts[i].name.clone()
    }

    fn random_host_name(&mut self) -> String {
        let i = self.random_host_index();
        self.host_name(i)
    }

    /// Returns the names of a random set of hosts: at least one, and at most half of all.
    fn random_host_names(&mut self) -> Vec<String> {
        let mut all: Vec<String> = (0..self.hosts.len())
            .filter(|i| !self.lost_hosts.contains(i))
            .map(|i| self.host_name(i))
            .collect();
        self.rng.shuffle(&mut all);
        let count = self.rng.between(1, (all.len() as u64 / 2).max(1));
        all.truncate(count as usize);
        all
    }

    fn host_names_of_random_site(&mut self) -> Vec<String> {
        let i = self.random_host_index();
        let site = self.hosts[i].site;
        let mut all: Vec<String> =
            self.hosts.iter().filter(|host| host.site == site).map(|host| host.name.clone()).collect();
        // If the site is the whole mesh, use a quarter of it, like one rack.
        if all.len() == self.hosts.len() {
            all.truncate(all.len().div_ceil(4));
        }
        all
    }

    fn add_event(&mut self, kind: Kind, at_ms: u64, action: Action) {
        self.events.push(Timed { at_ms, action, part_of: Some(kind) });
    }

    fn add_fault_and_repair(&mut self, kind: Kind, at: u64, start: Action, undo: Action) -> u64 {
        let end = at + self.random_duration_ms();
        self.add_event(kind, at, start);
        self.add_event(kind, end, undo);
        end
    }

    fn add_fault(&mut self, kind: Kind, at: u64) {
        match kind {
            Kind::Crash => {
                let node = vec![self.random_host_name()];
                self.add_fault_and_repair(kind, at, Action::Crash(node.clone()), Action::Start(node));
            }
            Kind::LostWrites => {
                let node = self.random_host_name();
                let ms = self.random_disk_latency_ms();
                self.add_event(kind, at, Action::SlowDisk { node: node.clone(), ms });
                self.add_event(kind, at + ms * 2, Action::Crash(vec![node.clone()]));
                self.add_event(kind, at + ms * 2 + 1, Action::SlowDisk { node: node.clone(), ms: 0 });
                let end = at + ms * 2 + self.random_duration_ms();
                self.add_event(kind, end, Action::Start(vec![node]));
            }
            Kind::LostDisk => self.add_disk_loss(at),
            Kind::LostStore => {
                let node = self.random_host_name();
                let list = vec![node.clone()];
                let end =
                    self.add_fault_and_repair(kind, at, Action::Crash(list.clone()), Action::Start(list));
                self.add_event(kind, end - 1, Action::DeleteStore(node));
            }
            Kind::OldBackup => {
                let node = self.random_host_name();
                let list = vec![node.clone()];
                self.add_event(kind, at, Action::BackUp(node.clone()));
                let off = at + self.random_duration_ms();
                let end =
                    self.add_fault_and_repair(kind, off, Action::Crash(list.clone()), Action::Start(list));
                self.add_event(kind, end - 1, Action::RestoreBackup(node));
            }
            Kind::SlowDisk => {
                let (node, ms) = (self.random_host_name(), self.random_disk_latency_ms());
                let slow = |ms| Action::SlowDisk { node: node.clone(), ms };
                self.add_fault_and_repair(kind, at, slow(ms), slow(0));
            }
            Kind::FullDisk => {
                let node = self.random_host_name();
                let (full, free) = (Action::FillDisk(node.clone()), Action::FreeDisk(node));
                self.add_fault_and_repair(kind, at, full, free);
            }
            Kind::ClockJump => {
                let node = self.random_host_name();
                let ahead = self.rng.chance(500_000);
                let max = if ahead { self.options.jump_ahead_ms } else { self.options.jump_back_ms };
                let ms = self.rng.between(100, max.max(100)) as i64;
                self.add_event(kind, at, Action::JumpClock { node, ms: if ahead { ms } else { -ms } });
            }
            Kind::ClockAhead => {
                // A hardware clock set to local time, or a mistyped year. It is corrected later.
                let node = self.random_host_name();
                let hours = self.rng.pick(&[1, 2, 12, 24 * 365]).copied().unwrap_or(1);
                let ms = hours * 3_600_000;
                let jump = |ms| Action::JumpClock { node: node.clone(), ms };
                self.add_fault_and_repair(kind, at, jump(ms), jump(-ms));
            }
            Kind::Epoch => {
                let node = self.random_host_name();
                let list = vec![node.clone()];
                let end =
                    self.add_fault_and_repair(kind, at, Action::Crash(list.clone()), Action::Start(list));
                self.add_event(kind, end - 1, Action::ForgetTime(node));
            }
            Kind::Freeze => {
                let nodes = if self.rng.chance(200_000) {
                    self.random_host_names()
                } else {
                    vec![self.random_host_name()]
                };
                self.add_fault_and_repair(kind, at, Action::Freeze(nodes.clone()), Action::Thaw(nodes));
            }
            Kind::Leave => {
                let node = self.random_host_name();
                self.add_event(kind, at, Action::Leave(node.clone()));
                let gone = at + self.rng.between(1_000, 10_000);
                self.add_fault_and_repair(
                    kind,
                    gone,
                    Action::Crash(vec![node.clone()]),
                    Action::Start(vec![node]),
                );
            }
            Kind::Flap => self.add_flapping_link(at),
            Kind::OneWay => {
                let (from, to) = (self.random_host_names(), self.random_host_names());
                let to: Vec<String> = to.into_iter().filter(|name| !from.contains(name)).collect();
                let (from, to) =
                    if to.is_empty() { (from, vec![self.random_host_name()]) } else { (from, to) };
                let cut = Action::Cut { from: from.clone(), to: to.clone() };
                self.add_fault_and_repair(kind, at, cut, Action::Mend { from, to });
            }
            Kind::Partition => {
                let side = self.random_host_names();
                self.add_fault_and_repair(kind, at, Action::Split(side.clone()), Action::Join(side));
            }
            Kind::Swizzle => self.add_staggered_disconnects(at),
            Kind::SiteCut => {
                let side = self.host_names_of_random_site();
                self.add_fault_and_repair(kind, at, Action::Split(side.clone()), Action::Join(side));
            }
            Kind::SitePower => {
                let side = self.host_names_of_random_site();
                self.add_fault_and_repair(kind, at, Action::Crash(side.clone()), Action::Start(side));
            }
            Kind::Weather => {
                let weather = self.random_link_degradation();
                self.add_fault_and_repair(
                    kind,
                    at,
                    Action::Weather(weather),
                    Action::Weather(WeatherLine::default()),
                );
            }
            Kind::Refusal => {
                let node = self.random_host_name();
                self.add_fault_and_repair(kind, at, Action::Break(node.clone()), Action::Repair(node));
            }
            Kind::InstanceFails => {
                let node = self.random_host_name();
                self.add_event(kind, at, Action::FailInstances { node, workload: None });
            }
            Kind::Stranger => {
                let node = self.random_host_name();
                self.add_adversary(kind, at, node, &adversaries::STRANGERS);
            }
            Kind::Liar => self.add_malicious_member(at),
            Kind::GatewaysLost => {
                if self.enabled_fault_kinds.contains(&Kind::Zones) {
                    let node = self.random_host_name();
                    let (lose, back) = (Action::LoseGateways(node.clone()), Action::ReturnGateways(node));
                    self.add_fault_and_repair(kind, at, lose, back);
                }
            }
            Kind::Clone
            | Kind::Drift
            | Kind::GossipOff
            | Kind::PreviousVersion
            | Kind::OldCertificates
            | Kind::Zones => {}
        }
    }

    fn random_disk_latency_ms(&mut self) -> u64 {
        self.rng.between(self.options.slow_disk_ms.0, self.options.slow_disk_ms.1)
    }

    /// Makes a random host a malicious member at time `at`. Does nothing if this would exceed the limit on
    /// malicious hosts.
    fn add_malicious_member(&mut self, at: u64) {
        let node = self.random_host_index();
        if (self.malicious_hosts.len() + 1) * MALICIOUS_AT_MOST_ONE_IN <= self.initial_host_count
            || self.malicious_hosts.contains(&node)
        {
            self.malicious_hosts.insert(node);
            let node = self.host_name(node);
            self.add_adversary(Kind::Liar, at, node, &adversaries::LIARS[..adversaries::LIARS_DRAWN]);
        }
    }

    fn add_adversary(&mut self, kind: Kind, at: u64, node: String, candidates: &[&str]) {
        let seed = self.rng.below(1 << 32);
        if let Some(adversary) = self.rng.pick(candidates) {
            self.add_event(kind, at, Action::Admit { adversary: (*adversary).to_owned(), node, seed });
        }
    }

    fn add_disk_loss(&mut self, at: u64) {
        // Skip the first host: it signs certificates, and operators back up its key.
        let i = self.random_host_index();
        if i == 0 || self.hosts.len() - self.initial_host_count >= self.spare_hosts_max {
            return;
        }
        self.lost_hosts.insert(i);
        let (node, by) = (self.host_name(i), format!("spare-{}", self.hosts.len() - self.initial_host_count));
        self.hosts.push(Hosts { name: by.clone(), spare: true, ..self.hosts[i].clone() });
        self.add_event(Kind::LostDisk, at, Action::Crash(vec![node.clone()]));
        let replaced_at = at + self.random_duration_ms();
        self.add_event(Kind::LostDisk, replaced_at, Action::Replace { node, by });
    }

    fn add_flapping_link(&mut self, at: u64) {
        let (a, b) = (self.random_host_name(), self.random_host_name());
        if a == b {
            return;
        }
        let mut at = at;
        for _ in 0..self.rng.between(2, 8) {
            let (down, up) = (self.rng.between(50, 15_000), self.rng.between(50, 15_000));
            for (from, to) in [(&a, &b), (&b, &a)] {
                let (from, to) = (vec![from.clone()], vec![to.clone()]);
                self.add_event(Kind::Flap, at, Action::Cut { from: from.clone(), to: to.clone() });
                self.add_event(Kind::Flap, at + down, Action::Mend { from, to });
            }
            at += down + up;
        }
    }

    fn add_staggered_disconnects(&mut self, at: u64) {
        let mut nodes = self.random_host_names();
        let mut at = at;
        for node in &nodes {
            self.add_event(Kind::Swizzle, at, Action::Split(vec![node.clone()]));
            at += self.rng.between(100, 5_000);
        }
        at += self.random_duration_ms();
        self.rng.shuffle(&mut nodes);
        for node in nodes {
            self.add_event(Kind::Swizzle, at, Action::Join(vec![node]));
            at += self.rng.between(100, 5_000);
        }
    }

    fn random_link_degradation(&mut self) -> WeatherLine {
        let o = self.options;
        let mut ppm = |(min, max): (u32, u32)| self.rng.between(min.into(), max.into()) as u32;
        let (loss_ppm, duplicate_ppm, reorder_ppm) =
            (ppm(o.loss_ppm), ppm(o.duplicate_ppm), ppm(o.reorder_ppm));
        let reorder_ms = self.rng.between(o.reorder_ms.0, o.reorder_ms.1);
        WeatherLine { loss_ppm, duplicate_ppm, reorder_ppm, reorder_ms }
    }
}
