//! Links alone, rule by rule: whom this node dials and when, and what silence means.

use super::Links;
use super::fleet::HOSTS;
use super::view::{Others, View};
use crate::context::Context;
use crate::io::Output;
use crate::link_plan::{LinkPlan, PlannedPass};
use crate::node_info::NodeInfo;
use crate::testing::{BEGIN, Papers, node_info};
use orbweave_model::NodeId;
use orbweave_state::membership::MemberState;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

const ONE: NodeId = NodeId([0; 32]);
const OTHER: NodeId = NodeId([255; 32]);
const RTT: Duration = Duration::from_millis(1);

/// All members are alive but these.
#[derive(Default)]
struct Members {
    down: BTreeSet<NodeId>,
}

impl Others for Members {
    fn state(&self, node: NodeId) -> MemberState {
        if self.down.contains(&node) { MemberState::Down } else { MemberState::Alive }
    }

    fn alive(&self) -> Box<dyn Iterator<Item = NodeId> + '_> {
        Box::new(std::iter::empty())
    }

    fn is_alive(&self, node: NodeId) -> bool {
        !self.down.contains(&node)
    }

    fn name(&self, node: NodeId) -> String {
        node.short()
    }

    fn speaks_remotely(&self) -> bool {
        false
    }

    fn may_be_covered(&self, _: NodeId) -> bool {
        false
    }
}

struct Bench {
    ctx: Context,
    links: Links,
    members: Members,
    nodes: BTreeMap<NodeId, Arc<NodeInfo>>,
    /// Whether this node itself is on scheduled links.
    is_scheduled: bool,
}

impl Bench {
    fn new() -> Self {
        let ctx = Papers::new().context(1);
        Self {
            links: Links::new(ctx.now.mono),
            ctx,
            members: Members::default(),
            nodes: BTreeMap::new(),
            is_scheduled: false,
        }
    }

    fn act<T>(&mut self, act: impl FnOnce(&mut Links, &mut Context, &View<'_>) -> T) -> T {
        let view = View {
            nodes: &self.nodes,
            is_scheduled: self.is_scheduled,
            is_sure: true,
            may_only_renew: false,
            others: &self.members,
        };
        act(&mut self.links, &mut self.ctx, &view)
    }

    /// A record of a node says where it is.
    fn publish(&mut self, node: NodeId) {
        self.links.on_published(&self.ctx, node, Arc::new([address()]));
    }

    /// Who is dialled now.
    fn dialled(&mut self) -> Vec<NodeId> {
        self.act(Links::dial);
        let outputs = std::iter::from_fn(|| self.ctx.poll_output());
        outputs.filter_map(|o| if let Output::Dial { peer, .. } = o { Some(peer) } else { None }).collect()
    }

    fn pass(&mut self, seconds: u64) {
        let time = Duration::from_secs(seconds);
        self.ctx.now.mono = self.ctx.now.mono + time;
        self.ctx.now.wall = self.ctx.now.wall + time;
    }

    /// In which of the next seconds somebody is dialled.
    fn dials_within(&mut self, seconds: u64) -> Vec<(u64, NodeId)> {
        let mut dials = Vec::new();
        for second in 1..=seconds {
            self.pass(1);
            dials.extend(self.dialled().into_iter().map(|node| (second, node)));
        }
        dials
    }
}

fn address() -> SocketAddr {
    "192.0.2.1:1".parse().unwrap()
}

#[test]
fn a_peer_that_does_not_answer_is_dialled_after_longer_and_longer_waits() {
    let mut bench = Bench::new();
    bench.act(|links, ctx, view| links.on_found(ctx, view, ONE, vec![address()]));
    assert_eq!(bench.dialled(), [ONE]);
    assert_eq!(bench.dials_within(30), [(2, ONE), (6, ONE), (14, ONE), (30, ONE)]);
    bench.links.on_up(bench.ctx.now.mono, ONE, RTT);
    assert_eq!(bench.dials_within(100), []);
}

fn at_port(port: u16) -> SocketAddr {
    SocketAddr::new(address().ip(), port)
}

#[test]
fn a_new_address_of_a_lost_peer_is_dialled_promptly_and_a_known_one_is_not() {
    let mut bench = Bench::new();
    bench.act(|links, ctx, view| links.on_found(ctx, view, ONE, vec![address()]));
    bench.dials_within(300);
    while bench.dials_within(1).is_empty() {}
    for _ in 0..10 {
        bench.act(|links, ctx, view| links.on_found(ctx, view, ONE, vec![address()]));
        assert_eq!(bench.dials_within(1), []);
    }
    bench.act(|links, ctx, view| links.on_found(ctx, view, ONE, vec![at_port(2)]));
    assert_eq!(bench.dialled(), [ONE]);
    bench.act(|links, ctx, view| links.on_found(ctx, view, ONE, vec![at_port(3)]));
    assert_eq!(bench.dialled(), [], "at most once a second");
    assert_eq!(bench.dials_within(1), [(1, ONE)]);
}

#[test]
fn new_addresses_replace_those_that_were_reported_least_recently() {
    let mut bench = Bench::new();
    for port in 2..=40 {
        bench.pass(1);
        bench.act(|links, ctx, view| links.on_found(ctx, view, ONE, vec![at_port(port)]));
        bench.act(|links, ctx, view| links.on_found(ctx, view, ONE, vec![address()]));
    }
    bench.dialled();
    bench.pass(60);
    bench.act(Links::dial);
    let Some(Output::Dial { addresses, .. }) = bench.ctx.poll_output() else { panic!("no dial") };
    assert_eq!(addresses, [1].into_iter().chain(26..=40).map(at_port).collect::<Vec<_>>());
}

#[test]
fn a_discovered_peer_is_dialled_a_few_times_unless_it_has_a_record() {
    let mut bench = Bench::new();
    let discover = |bench: &mut Bench, port| {
        bench.act(|links, ctx, view| links.on_discovered(ctx, view, ONE, vec![at_port(port)]));
        bench.dials_within(3_600).len()
    };
    assert_eq!(discover(&mut bench, 1), 5);
    assert_eq!(discover(&mut bench, 1), 0);
    assert_eq!(discover(&mut bench, 2), 5);
    bench.publish(ONE);
    assert!(discover(&mut bench, 2) > 50);
}

#[test]
fn a_peer_that_is_heard_indirectly_does_not_wait_behind_the_lost_ones() {
    let mut bench = Bench::new();
    (0..20).for_each(|n| bench.publish(NodeId([n; 32])));
    bench.dials_within(600);
    let mut dials = 0;
    for _ in 0..150 {
        bench.links.on_heard(ONE);
        dials += bench.dials_within(2).iter().filter(|(_, node)| *node == ONE).count();
    }
    assert_eq!(dials, 5, "once a minute");
}

#[test]
fn a_node_without_links_dials_a_configured_peer_every_minute() {
    let mut bench = Bench::new();
    (0..20).for_each(|n| bench.publish(NodeId([n; 32])));
    bench.act(|links, ctx, view| links.on_found(ctx, view, ONE, vec![address()]));
    bench.dials_within(600);
    assert_eq!(bench.dials_within(300).iter().filter(|(_, node)| *node == ONE).count(), 5);
}

#[test]
fn of_two_nodes_the_one_with_the_higher_id_dials_later() {
    let mut bench = Bench::new();
    bench.publish(ONE);
    bench.publish(OTHER);
    assert_eq!(bench.dialled(), [OTHER]);
    bench.links.on_up(bench.ctx.now.mono, OTHER, RTT);
    assert_eq!(bench.dials_within(2), [(2, ONE)]);
}

#[test]
fn members_that_are_down_take_turns_and_one_that_says_something_is_dialled_at_once() {
    let mut bench = Bench::new();
    bench.members.down = BTreeSet::from([ONE, OTHER]);
    bench.publish(ONE);
    bench.publish(OTHER);
    bench.dialled();
    bench.dials_within(10);
    assert_eq!(bench.dials_within(120).len(), 4, "sooner at first, without any link");
    bench.publish(OTHER);
    assert_eq!(bench.dialled(), [OTHER]);
}

#[test]
fn peers_whose_links_went_together_are_dialled_once_one_of_them_is_back() {
    let mut bench = Bench::new();
    for node in [ONE, OTHER] {
        bench.publish(node);
        bench.links.on_up(bench.ctx.now.mono, node, RTT);
        assert!(bench.links.on_down(bench.ctx.now.mono, node));
    }
    bench.dials_within(20);
    assert_eq!(bench.dialled(), []);
    assert!(bench.links.on_up(bench.ctx.now.mono, ONE, RTT), "it was linked before");
    assert_eq!(bench.dialled(), [OTHER]);
}

#[test]
fn a_peer_of_another_zone_is_dialled_by_gateways_alone() {
    let mut bench = Bench::new();
    bench.publish(OTHER);
    assert!(bench.links.set_zone(OTHER, Some("there")));
    assert_eq!(bench.dialled(), []);
    bench.links.set_zone(OTHER, None);
    bench.links.review_dials(bench.ctx.now.mono);
    assert_eq!(bench.dialled(), [OTHER]);
}

#[test]
fn a_node_on_scheduled_links_exchanges_with_one_of_its_hosts_after_the_other() {
    let mut bench = Bench::new();
    let hosts: Vec<NodeId> = (1..=4).map(|n| NodeId([n; 32])).collect();
    for host in &hosts {
        bench.links.on_up(bench.ctx.now.mono, *host, RTT);
        assert_eq!(bench.links.attach(*host), *host == hosts[0], "the contact begins with the first");
    }
    assert_eq!(bench.links.hosts(), &hosts[..HOSTS]);
    assert_eq!(bench.links.next_host(), None);
    bench.links.set_exchange_due(true);
    assert_eq!(bench.links.next_host(), Some((hosts[0], true)));
    assert_eq!(bench.links.next_host(), Some((hosts[1], false)));
    bench.links.detach(hosts[0]);
    assert_eq!(bench.links.hosts(), &hosts[1..], "the one that waited takes its place");
}

#[test]
fn a_node_that_is_silent_in_its_contacts_is_lost_and_a_dark_one_is_not() {
    let mut bench = Bench::new();
    let day = Duration::from_secs(24 * 3_600);
    for (node, begins) in [(ONE, BEGIN.wall), (OTHER, BEGIN.wall + day)] {
        let passes = Some(vec![PlannedPass { begins, ends: begins + day, host: None }]);
        let plan = Some(LinkPlan { passes, ..LinkPlan::default() });
        let info = NodeInfo { plan, ..node_info("here") };
        bench.act(|links, ctx, view| links.on_plan(ctx, view, node, (&info, BEGIN.wall)));
    }
    let mut silence = |minutes: u64| {
        for _ in 0..minutes * 4 {
            bench.pass(15);
            bench.act(Links::tick_fleet);
        }
        ([ONE, OTHER].map(|node| bench.links.is_lost(node)), bench.links.take_changes().lost)
    };
    assert_eq!(silence(39), ([Some(false); 2], vec![(ONE, false)]), "it is overdue");
    assert_eq!(silence(2), ([Some(true), Some(false)], vec![(ONE, true)]));
}

/// A node with one pass, which begins and ends so many seconds after the beginning.
fn passes(begins: u64, ends: u64, host: Option<NodeId>) -> NodeInfo {
    let at = |seconds| BEGIN.wall + Duration::from_secs(seconds);
    let passes = Some(vec![PlannedPass { begins: at(begins), ends: at(ends), host }]);
    NodeInfo { plan: Some(LinkPlan { passes, ..LinkPlan::default() }), ..node_info("here") }
}

#[test]
fn a_pass_that_was_agreed_on_begins_with_a_dial_of_its_host_alone() {
    let mut bench = Bench::new();
    let me = bench.ctx.me;
    for (node, host) in [(ONE, me), (OTHER, ONE)] {
        let info = passes(20, 25, Some(host));
        bench.act(|links, ctx, view| links.on_plan(ctx, view, node, (&info, BEGIN.wall)));
    }
    let mut dials = Vec::new();
    for second in 1..=40 {
        bench.pass(1);
        bench.act(Links::tick_fleet);
        dials.extend(bench.dialled().into_iter().map(|node| (second, node)));
    }
    assert_eq!(dials.first(), Some(&(20, ONE)));
    assert!(dials.iter().all(|(second, node)| *node == ONE && *second < 25), "{dials:?}");
}

#[test]
fn a_node_on_scheduled_links_dials_only_in_a_pass_before_it_met_anybody() {
    let mut bench = Bench::new();
    bench.is_scheduled = true;
    bench.nodes.insert(bench.ctx.me, Arc::new(passes(10, 100, None)));
    bench.publish(ONE);
    assert_eq!(bench.dialled(), []);
    bench.pass(10);
    assert_eq!(bench.dialled(), [ONE]);
    bench.links.on_up(bench.ctx.now.mono, ONE, RTT);
    bench.links.on_down(bench.ctx.now.mono, ONE);
    assert_eq!(bench.dials_within(60), []);
}
