use super::*;
use crate::secrets::Secret;
use crate::secrets::certificates::{AcmeSettings, CertificateSettings};
use orbweave_model::{PublicKey, Selector};
use std::sync::Arc;

const START: Wall = Wall(1_800_000_000_000);
const DAY: Duration = Duration::from_secs(24 * 3_600);
const LIFETIME: Duration = DAY.saturating_mul(90);

struct TestNode {
    id: NodeId,
    zone: &'static str,
    /// Nodes exchange records within a side. `None` is a node that is down.
    side: Option<u8>,
    can_order: bool,
    timers: OrderTimers,
    records: BTreeMap<NodeId, (Wall, Progress)>,
}

/// Nodes and a CA in virtual time. The certificate was set on node 0, in the zone `home`.
struct World {
    nodes: Vec<TestNode>,
    now: Wall,
    version: u64,
    early_renewals: u64,
    /// The `Retry-After` with which the CA refuses every order.
    refusal: Option<Duration>,
    /// A zone that cannot reach the CA.
    blocked_zone: Option<&'static str>,
    /// The time since the start, and the node, of each order.
    orders: Vec<(Duration, usize)>,
}

impl World {
    fn new(zones: &[&'static str]) -> Self {
        let node = |(number, zone): (u8, &&'static str)| TestNode {
            id: NodeId([number; 32]),
            zone,
            side: Some(0),
            can_order: true,
            timers: OrderTimers::default(),
            records: BTreeMap::new(),
        };
        let nodes = (0..).zip(zones).map(node).collect();
        Self {
            nodes,
            now: START,
            version: 1,
            early_renewals: 0,
            refusal: None,
            blocked_zone: None,
            orders: Vec::new(),
        }
    }

    fn state(&self, node: usize) -> CertificateState {
        let (issued, attempt) =
            latest(self.nodes[node].records.values().map(|(_, of)| of), self.version, self.now);
        let hosts = vec!["shop.example".to_owned()];
        let acme = AcmeSettings {
            directory: "https://ca.example/directory".into(),
            roots: None,
            email: None,
            external_account: None,
            agrees_to_terms: true,
            thumbprint: "a".into(),
            signer: PublicKey([1; 32]),
            early_renewals: self.early_renewals,
        };
        CertificateState {
            secret_name: "shop.tls".into(),
            namespace: "default".into(),
            secret: Secret {
                version: self.version,
                hash: None,
                origin: NodeId([0; 32]),
                zone: "home".into(),
            },
            body: Vec::new(),
            changed_at: START,
            settings: Arc::new(CertificateSettings {
                hosts: hosts.clone(),
                validity: None,
                acme: Some(acme),
                key: None,
            }),
            requires: Selector::default(),
            hosts,
            excluded_hosts: Vec::new(),
            is_withheld: false,
            is_held_here: true,
            is_progress_unknown: false,
            issued,
            attempt,
        }
    }

    /// Lets all nodes decide before any learns of another's decision, and then exchanges the records.
    fn step(&mut self) {
        for index in (0..self.nodes.len()).filter(|n| self.nodes[*n].side.is_some()).collect::<Vec<_>>() {
            let (state, node, now) = (self.state(index), &self.nodes[index], self.now);
            let reached = || self.nodes.iter().filter(|other| other.side == node.side);
            let candidates =
                reached().filter(|other| other.zone == node.zone).map(|other| other.id).collect();
            let is_only_zone = self.nodes.iter().all(|other| other.zone == node.zone);
            let reach = (2 * reached().count() > self.nodes.len(), is_only_zone);
            let position = state.position((node.id, node.zone), candidates, reach);
            let node = &mut self.nodes[index];
            if node.timers.due([(&state, position)].into_iter().filter(|_| node.can_order), now).is_empty() {
                continue;
            }
            let attempt = state.start_attempt(node.id, now);
            let progress =
                match self.refusal.or((Some(node.zone) == self.blocked_zone).then_some(Duration::ZERO)) {
                    Some(retry_after) => state.after_failure(attempt, "refused", Some(retry_after), now),
                    None => state.after_success(
                        attempt,
                        String::new(),
                        Period { begins: now, ends: now + LIFETIME },
                        now,
                    ),
                };
            node.records.insert(node.id, (now, progress));
            self.orders.push((Duration::from_millis(now.0 - START.0), index));
        }
        let all: Vec<_> = self.nodes.iter().map(|node| (node.side, node.records.clone())).collect();
        for node in self.nodes.iter_mut().filter(|node| node.side.is_some()) {
            for (author, record) in all.iter().filter(|(side, _)| *side == node.side).flat_map(|(_, of)| of) {
                if node.records.get(author).is_none_or(|held| held.0 < record.0) {
                    node.records.insert(*author, record.clone());
                }
            }
        }
    }

    /// Runs until `end` after the start. Steps are short while a node waits for its turn.
    fn run_until(&mut self, end: Duration) {
        while self.now < START + end {
            self.step();
            let is_waiting = self.nodes.iter().any(|node| node.side.is_some() && !node.timers.0.is_empty());
            self.now = self.now + if is_waiting { Duration::from_secs(10) } else { 5 * MINUTE };
        }
    }

    fn days_and_nodes(&self) -> Vec<(u64, usize)> {
        self.orders.iter().map(|(at, node)| (at.as_secs() / DAY.as_secs(), *node)).collect()
    }
}

#[test]
fn one_node_orders_and_renews_after_two_thirds_of_the_lifetime() {
    let mut world = World::new(&["home", "home", "home", "other", "other"]);
    world.run_until(130 * DAY);
    assert_eq!(world.days_and_nodes(), [(0, 0), (60, 0), (120, 0)]);
}

#[test]
fn one_other_node_takes_over_from_a_node_that_is_lost_or_lacks_the_keys() {
    for is_lost in [true, false] {
        let mut world = World::new(&["home"; 5]);
        world.run_until(DAY);
        (world.nodes[0].side, world.nodes[0].can_order) = ((!is_lost).then_some(0), false);
        world.run_until(70 * DAY);
        let [_, (at, node)] = world.orders[..] else { panic!("{:?}", world.orders) };
        assert!(node != 0 && at < 60 * DAY + 10 * MINUTE, "{:?}", world.orders);
    }
}

#[test]
fn one_other_zone_takes_over_a_day_later_and_before_the_renewal_is_overdue() {
    let mut world = World::new(&["home", "north", "north", "south", "south"]);
    world.run_until(DAY);
    world.nodes[0].side = None;
    assert!(!world.state(1).is_overdue(START + 61 * DAY + 25 * MINUTE));
    assert!(world.state(1).is_overdue(START + 62 * DAY));
    world.run_until(70 * DAY);
    assert!(matches!(world.days_and_nodes()[..], [_, (61, 1..)]), "{:?}", world.orders);
}

#[test]
fn another_zone_renews_if_the_home_zone_cannot_reach_the_ca() {
    let mut world = World::new(&["home", "home", "other"]);
    world.run_until(DAY);
    world.blocked_zone = Some("home");
    world.run_until(70 * DAY);
    assert!(matches!(world.days_and_nodes()[..], [.., (61, 2)]), "{:?}", world.orders);
    assert_eq!(world.state(0).attempt, None);
}

#[test]
fn nodes_that_all_start_long_after_the_due_time_order_once() {
    let mut world = World::new(&["home", "home", "home", "other"]);
    world.run_until(DAY);
    world.now = START + 200 * DAY;
    world.run_until(201 * DAY);
    assert_eq!(world.days_and_nodes(), [(0, 0), (200, 0)]);
}

#[test]
fn only_a_long_partition_causes_a_duplicate_and_both_sides_then_agree() {
    for (heals_after, orders) in [(60 * DAY + 20 * HOUR, 2), (70 * DAY, 3)] {
        let mut world = World::new(&["home"; 5]);
        world.run_until(DAY);
        world.nodes[..2].iter_mut().for_each(|node| node.side = Some(1));
        world.run_until(heals_after);
        world.nodes.iter_mut().for_each(|node| node.side = Some(0));
        world.run_until(75 * DAY);
        assert_eq!(world.orders.len(), orders, "{:?}", world.orders);
        assert_eq!(world.state(0).issued, world.state(4).issued);
    }
}

#[test]
fn failures_back_off_across_restarts_and_move_to_the_next_node() {
    let mut world = World::new(&["home"; 3]);
    world.refusal = Some(Duration::ZERO);
    for minutes in (5..3 * 24 * 60).step_by(5) {
        world.run_until(minutes * MINUTE);
        world.nodes.iter_mut().for_each(|node| node.timers = OrderTimers::default());
    }
    assert!(world.orders.windows(5).all(|five| five[4].0 - five[0].0 > HOUR), "{:?}", world.orders);
    assert!((15..20).contains(&world.orders.len()), "{:?}", world.orders);
    assert!(world.orders.windows(3).all(|three| three[0].1 + three[1].1 + three[2].1 == 3));
    assert_eq!(world.state(2).attempt.unwrap().error.as_deref(), Some("refused"));
}

#[test]
fn all_nodes_honour_retry_after_up_to_a_week_or_until_a_user_asks() {
    let mut world = World::new(&["home", "home", "other"]);
    world.refusal = Some(Duration::MAX);
    world.run_until(8 * DAY);
    assert_eq!(world.days_and_nodes(), [(0, 0), (7, 1)]);
    (world.refusal, world.version) = (None, 2);
    world.run_until(9 * DAY);
    assert_eq!((world.orders.len(), world.state(1).attempt), (3, None));
    world.version = 3;
    world.run_until(10 * DAY);
    assert_eq!(world.orders.len(), 3, "the order is the same");
    (world.version, world.early_renewals) = (4, 1);
    world.run_until(11 * DAY);
    assert_eq!(world.orders.len(), 4);
}

#[test]
fn an_attempt_whose_node_stops_is_repeated_after_the_backoff() {
    let mut world = World::new(&["home"; 3]);
    let attempt = world.state(0).start_attempt(world.nodes[0].id, START);
    world.nodes[0].side = None;
    for node in &mut world.nodes {
        node.records.insert(attempt.node, (START, Progress { issued: None, attempt: Some(attempt.clone()) }));
    }
    world.run_until(DAY);
    let [(at, _)] = world.orders[..] else { panic!("{:?}", world.orders) };
    assert!(at > CLAIM_DELAY + ORDER_TIMEOUT && at < 10 * MINUTE);
}

#[test]
fn a_certificate_that_lasts_no_longer_is_a_failure_and_a_backdated_one_is_not_due_at_once() {
    let mut world = World::new(&["home"]);
    world.run_until(HOUR);
    let (state, now) = (world.state(0), START + 60 * DAY);
    let attempt = state.start_attempt(NodeId([0; 32]), now);
    let same = state.after_success(attempt.clone(), String::new(), state.validity().unwrap(), now);
    assert!(same.issued == state.issued && same.attempt.is_some_and(|attempt| attempt.retry_at > now));
    let backdated = Period { begins: START - 900 * DAY, ends: now + LIFETIME };
    let issued = state.after_success(attempt, String::new(), backdated, now).issued;
    assert_eq!(CertificateState { issued, ..state }.renews_at(), Some(now + 60 * DAY));
}
