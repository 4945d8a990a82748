//! Unit tests for links: the dial schedule, and the standing of nodes on scheduled links.

use super::Links;
use super::fleet::HOSTS;
use super::view::{LinkQueries, LinksView};
use crate::context::Context;
use crate::interface::Output;
use crate::link_plan::{LinkPlan, PlannedPass};
use crate::node_info::NodeInfo;
use crate::testing::{START_TIME, TestMesh, node_info};
use orbweave_model::NodeId;
use orbweave_state::membership::MemberState;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

const LOW_ID: NodeId = NodeId([0; 32]);
const HIGH_ID: NodeId = NodeId([255; 32]);
const RTT: Duration = Duration::from_millis(1);

/// Fake membership in which all nodes are alive except those in `down`.
#[derive(Default)]
struct Members {
    down: BTreeSet<NodeId>,
    is_gateway: bool,
}

impl LinkQueries for Members {
    fn member_state(&self, node: NodeId) -> MemberState {
        if self.down.contains(&node) { MemberState::Down } else { MemberState::Alive }
    }

    fn alive_members(&self) -> Box<dyn Iterator<Item = NodeId> + '_> {
        Box::new(std::iter::empty())
    }

    fn is_alive(&self, node: NodeId) -> bool {
        !self.down.contains(&node)
    }

    fn display_name(&self, node: NodeId) -> String {
        node.short()
    }

    fn must_link_to_other_zones(&self) -> bool {
        self.is_gateway
    }

    fn may_have_surrogates(&self, _: NodeId) -> bool {
        false
    }
}

struct Bench {
    ctx: Context,
    links: Links,
    members: Members,
    nodes: BTreeMap<NodeId, Arc<NodeInfo>>,
    /// Whether the node under test is on scheduled links.
    is_scheduled: bool,
}

impl Bench {
    fn new() -> Self {
        let ctx = TestMesh::new().context(1);
        Self {
            links: Links::new(ctx.now.mono),
            ctx,
            members: Members::default(),
            nodes: BTreeMap::new(),
            is_scheduled: false,
        }
    }

    fn with_links<T>(&mut self, act: impl FnOnce(&mut Links, &mut Context, &LinksView<'_>) -> T) -> T {
        let view = LinksView {
            nodes: &self.nodes,
            is_on_scheduled_links: self.is_scheduled,
            is_membership_reliable: true,
            is_certificate_expired: false,
            is_certificate_future_dated: false,
            queries: &self.members,
        };
        act(&mut self.links, &mut self.ctx, &view)
    }

    /// Delivers a node record with an address for `node`.
    fn publish(&mut self, node: NodeId) {
        self.links.on_addresses_published(&self.ctx, node, Arc::new([address()]));
    }

    /// Runs the dialler and returns the peers that it dialled.
    fn dialled(&mut self) -> Vec<NodeId> {
        self.with_links(Links::dial_unlinked_peers);
        let outputs = std::iter::from_fn(|| self.ctx.poll_output());
        outputs.filter_map(|o| if let Output::Dial { peer, .. } = o { Some(peer) } else { None }).collect()
    }

    fn advance_secs(&mut self, seconds: u64) {
        let time = Duration::from_secs(seconds);
        self.ctx.now.mono = self.ctx.now.mono + time;
        self.ctx.now.wall = self.ctx.now.wall + time;
    }

    /// Advances time by `seconds`, and returns each dial with the second in which it happened.
    fn dials_within(&mut self, seconds: u64) -> Vec<(u64, NodeId)> {
        let mut dials = Vec::new();
        for second in 1..=seconds {
            self.advance_secs(1);
            dials.extend(self.dialled().into_iter().map(|node| (second, node)));
        }
        dials
    }
}

fn address() -> SocketAddr {
    "192.0.2.1:1".parse().unwrap()
}

#[test]
fn an_unresponsive_peer_is_dialled_with_exponential_backoff() {
    let mut bench = Bench::new();
    bench.with_links(|links, ctx, view| links.on_peer_configured(ctx, view, LOW_ID, vec![address()]));
    assert_eq!(bench.dialled(), [LOW_ID]);
    assert_eq!(bench.dials_within(30), [(2, LOW_ID), (6, LOW_ID), (14, LOW_ID), (30, LOW_ID)]);
    bench.links.on_link_up(bench.ctx.now.mono, LOW_ID, RTT);
    assert_eq!(bench.dials_within(100), []);
}

#[test]
fn a_live_member_without_a_link_does_not_wait_behind_dead_ones() {
    let mut bench = Bench::new();
    bench.links.on_link_up(bench.ctx.now.mono, LOW_ID, RTT);
    bench.members.down = (1..=5).map(|id| NodeId([id; 32])).collect();
    bench.members.down.clone().into_iter().chain([HIGH_ID]).for_each(|node| bench.publish(node));
    bench.dials_within(600);
    let dials = bench.dials_within(600);
    let live = dials.iter().filter(|(_, node)| *node == HIGH_ID).count();
    assert_eq!((live, dials.len() - live), (10, 10));
}

fn at_port(port: u16) -> SocketAddr {
    SocketAddr::new(address().ip(), port)
}

#[test]
fn a_new_address_of_a_lost_peer_is_dialled_promptly_and_a_known_one_is_not() {
    let mut bench = Bench::new();
    bench.with_links(|links, ctx, view| links.on_peer_configured(ctx, view, LOW_ID, vec![address()]));
    bench.dials_within(300);
    while bench.dials_within(1).is_empty() {}
    for _ in 0..10 {
        bench.with_links(|links, ctx, view| links.on_peer_configured(ctx, view, LOW_ID, vec![address()]));
        assert_eq!(bench.dials_within(1), []);
    }
    bench.with_links(|links, ctx, view| links.on_peer_configured(ctx, view, LOW_ID, vec![at_port(2)]));
    assert_eq!(bench.dialled(), [LOW_ID]);
    bench.with_links(|links, ctx, view| links.on_peer_configured(ctx, view, LOW_ID, vec![at_port(3)]));
    assert_eq!(bench.dialled(), [], "at most once a second");
    assert_eq!(bench.dials_within(1), [(1, LOW_ID)]);
}

#[test]
fn new_addresses_replace_those_that_were_reported_least_recently() {
    let mut bench = Bench::new();
    for port in 2..=40 {
        bench.advance_secs(1);
        bench.with_links(|links, ctx, view| links.on_peer_configured(ctx, view, LOW_ID, vec![at_port(port)]));
        bench.with_links(|links, ctx, view| links.on_peer_configured(ctx, view, LOW_ID, vec![address()]));
    }
    bench.dialled();
    bench.advance_secs(60);
    bench.with_links(Links::dial_unlinked_peers);
    let Some(Output::Dial { addresses, .. }) = bench.ctx.poll_output() else { panic!("no dial") };
    assert_eq!(addresses, [1].into_iter().chain(26..=40).map(at_port).collect::<Vec<_>>());
}

#[test]
fn a_discovered_peer_is_dialled_a_few_times_unless_it_has_a_record() {
    let mut bench = Bench::new();
    let discover = |bench: &mut Bench, port| {
        bench.with_links(|links, ctx, view| links.on_peer_discovered(ctx, view, LOW_ID, vec![at_port(port)]));
        bench.dials_within(3_600).len()
    };
    assert_eq!(discover(&mut bench, 1), 5);
    assert_eq!(discover(&mut bench, 1), 0);
    assert_eq!(discover(&mut bench, 2), 5);
    bench.publish(LOW_ID);
    assert!(discover(&mut bench, 2) > 50);
}

#[test]
fn each_round_of_the_rotation_dials_every_lost_peer() {
    let mut bench = Bench::new();
    (0..20).for_each(|n| bench.publish(NodeId([n; 32])));
    bench.dials_within(600);
    let dialled: BTreeSet<NodeId> = bench.dials_within(20 * 60).into_iter().map(|(_, node)| node).collect();
    assert_eq!(dialled.len(), 20);
}

#[test]
fn a_peer_seen_indirectly_bypasses_the_rotation_of_lost_peers() {
    let mut bench = Bench::new();
    (0..20).for_each(|n| bench.publish(NodeId([n; 32])));
    bench.dials_within(600);
    let mut dials = 0;
    for _ in 0..150 {
        bench.links.prioritize_dial(LOW_ID);
        dials += bench.dials_within(2).iter().filter(|(_, node)| *node == LOW_ID).count();
    }
    assert_eq!(dials, 5, "once a minute");
}

#[test]
fn a_node_without_links_dials_a_configured_peer_every_minute() {
    let mut bench = Bench::new();
    (0..20).for_each(|n| bench.publish(NodeId([n; 32])));
    bench.with_links(|links, ctx, view| links.on_peer_configured(ctx, view, LOW_ID, vec![address()]));
    bench.dials_within(600);
    assert_eq!(bench.dials_within(300).iter().filter(|(_, node)| *node == LOW_ID).count(), 5);
}

#[test]
fn the_node_with_the_higher_id_dials_later() {
    let mut bench = Bench::new();
    bench.publish(LOW_ID);
    bench.publish(HIGH_ID);
    assert_eq!(bench.dialled(), [HIGH_ID]);
    bench.links.on_link_up(bench.ctx.now.mono, HIGH_ID, RTT);
    assert_eq!(bench.dials_within(2), [(2, LOW_ID)]);
}

#[test]
fn down_members_are_dialled_in_rotation_and_immediately_after_a_new_record() {
    let mut bench = Bench::new();
    bench.members.down = BTreeSet::from([LOW_ID, HIGH_ID]);
    bench.publish(LOW_ID);
    bench.publish(HIGH_ID);
    bench.dialled();
    bench.dials_within(10);
    assert_eq!(bench.dials_within(120).len(), 4, "a node without links dials more often at first");
    bench.publish(HIGH_ID);
    assert_eq!(bench.dialled(), [HIGH_ID]);
}

#[test]
fn peers_lost_together_are_redialled_when_one_of_them_returns() {
    let mut bench = Bench::new();
    for node in [LOW_ID, HIGH_ID] {
        bench.publish(node);
        bench.links.on_link_up(bench.ctx.now.mono, node, RTT);
        assert!(bench.links.on_link_down(bench.ctx.now.mono, node));
    }
    bench.dials_within(20);
    assert_eq!(bench.dialled(), []);
    assert!(bench.links.on_link_up(bench.ctx.now.mono, LOW_ID, RTT), "it was linked before");
    assert_eq!(bench.dialled(), [HIGH_ID]);
}

#[test]
fn a_node_that_was_cut_off_redials_its_peers_when_a_new_node_reaches_it() {
    let mut bench = Bench::new();
    bench.publish(HIGH_ID);
    bench.links.on_link_up(bench.ctx.now.mono, HIGH_ID, RTT);
    assert!(bench.links.on_link_down(bench.ctx.now.mono, HIGH_ID));
    bench.dials_within(20);
    assert_eq!(bench.dialled(), []);
    bench.links.on_link_up(bench.ctx.now.mono, LOW_ID, RTT);
    assert_eq!(bench.dialled(), [HIGH_ID]);
}

#[test]
fn lost_voters_in_other_zones_are_dialled_in_rotation_until_one_returns() {
    let mut bench = Bench::new();
    let voters: Vec<NodeId> = (1..=10).map(|n| NodeId([n; 32])).collect();
    for voter in &voters {
        bench.links.pin_remote_voter(&bench.ctx, *voter, "there", vec![address()]);
    }
    bench.dials_within(120);
    voters.iter().for_each(|voter| bench.links.prioritize_dial_of_voter(*voter));
    let mut dialled: Vec<NodeId> = bench.dials_within(80).into_iter().map(|(_, voter)| voter).collect();
    dialled.sort_unstable();
    assert_eq!(dialled, voters, "one dial every eight seconds");
    bench.links.on_voter_record(voters[0]);
    assert_eq!(bench.dialled(), [voters[0]]);
    bench.links.on_link_up(bench.ctx.now.mono, voters[0], RTT);
    assert_eq!(BTreeSet::from_iter(bench.dialled()), voters[1..].iter().copied().collect());
}

#[test]
fn new_traffic_hastens_one_dial_of_another_zone_every_fifteen_seconds() {
    let mut bench = Bench::new();
    bench.members.is_gateway = true;
    for peer in [LOW_ID, HIGH_ID] {
        bench.publish(peer);
        bench.links.set_zone(peer, Some("there"));
    }
    bench.dials_within(320);
    let dials_with_traffic = |bench: &mut Bench| {
        let dials = (0..30).flat_map(|_| {
            bench.links.hasten_dial_of_other_zones(bench.ctx.now.mono);
            bench.dials_within(1)
        });
        dials.map(|(_, peer)| peer).collect::<Vec<_>>()
    };
    let dialled = dials_with_traffic(&mut bench);
    // Besides two hastened dials, the rotation of lost peers makes one in a minute.
    assert!(dialled.contains(&LOW_ID) && dialled.contains(&HIGH_ID) && dialled.len() <= 3, "{dialled:?}");
    bench.links.on_link_up(bench.ctx.now.mono, LOW_ID, RTT);
    assert_eq!(dials_with_traffic(&mut bench), []);
}

#[test]
fn only_gateways_dial_peers_in_other_zones() {
    let mut bench = Bench::new();
    bench.publish(HIGH_ID);
    assert!(bench.links.set_zone(HIGH_ID, Some("there")));
    assert_eq!(bench.dialled(), []);
    bench.links.set_zone(HIGH_ID, None);
    bench.links.reschedule_dials(bench.ctx.now.mono);
    assert_eq!(bench.dialled(), [HIGH_ID]);
}

#[test]
fn a_node_on_scheduled_links_exchanges_with_its_hosts_round_robin() {
    let mut bench = Bench::new();
    let hosts: Vec<NodeId> = (1..=4).map(|n| NodeId([n; 32])).collect();
    for host in &hosts {
        bench.links.on_link_up(bench.ctx.now.mono, *host, RTT);
        assert_eq!(
            bench.links.attach_to_ground_node(*host),
            *host == hosts[0],
            "the first host starts the contact"
        );
    }
    assert_eq!(bench.links.attached_ground_nodes(), &hosts[..HOSTS]);
    assert_eq!(bench.links.next_record_exchange_peer(), None);
    bench.links.set_record_exchange_due(true);
    assert_eq!(bench.links.next_record_exchange_peer(), Some((hosts[0], true)));
    assert_eq!(bench.links.next_record_exchange_peer(), Some((hosts[1], false)));
    bench.links.detach_from_ground_node(hosts[0]);
    assert_eq!(bench.links.attached_ground_nodes(), &hosts[1..], "the spare host replaces the detached one");
}

#[test]
fn a_node_that_is_silent_in_its_contacts_is_lost_and_a_dark_one_is_not() {
    let mut bench = Bench::new();
    let day = Duration::from_secs(24 * 3_600);
    for (node, begins) in [(LOW_ID, START_TIME.wall), (HIGH_ID, START_TIME.wall + day)] {
        let passes = Some(vec![PlannedPass { begins, ends: begins + day, host: None }]);
        let plan = Some(LinkPlan { passes, ..LinkPlan::default() });
        let info = NodeInfo { plan, ..node_info("here") };
        bench.with_links(|links, ctx, view| links.on_link_plan(ctx, view, node, (&info, START_TIME.wall)));
    }
    let mut silence = |minutes: u64| {
        for _ in 0..minutes * 4 {
            bench.advance_secs(15);
            bench.with_links(Links::tick_fleet);
        }
        (
            [LOW_ID, HIGH_ID].map(|node| bench.links.is_scheduled_node_lost(node)),
            bench.links.take_changes().scheduled_node_health_changes,
        )
    };
    assert_eq!(silence(39), ([Some(false); 2], vec![(LOW_ID, false)]), "it is overdue");
    assert_eq!(silence(2), ([Some(true), Some(false)], vec![(LOW_ID, true)]));
}

/// Returns the info of a node with one pass, from `start_s` to `end_s` seconds after the start of the test.
fn node_with_pass(start_s: u64, end_s: u64, host: Option<NodeId>) -> NodeInfo {
    let at = |seconds| START_TIME.wall + Duration::from_secs(seconds);
    let passes = Some(vec![PlannedPass { begins: at(start_s), ends: at(end_s), host }]);
    NodeInfo { plan: Some(LinkPlan { passes, ..LinkPlan::default() }), ..node_info("here") }
}

#[test]
fn only_the_host_of_an_agreed_pass_dials_when_it_starts() {
    let mut bench = Bench::new();
    let me = bench.ctx.me;
    for (node, host) in [(LOW_ID, me), (HIGH_ID, LOW_ID)] {
        let info = node_with_pass(20, 25, Some(host));
        bench.with_links(|links, ctx, view| links.on_link_plan(ctx, view, node, (&info, START_TIME.wall)));
    }
    let mut dials = Vec::new();
    for second in 1..=40 {
        bench.advance_secs(1);
        bench.with_links(Links::tick_fleet);
        dials.extend(bench.dialled().into_iter().map(|node| (second, node)));
    }
    assert_eq!(dials.first(), Some(&(20, LOW_ID)));
    assert!(dials.iter().all(|(second, node)| *node == LOW_ID && *second < 25), "{dials:?}");
}

#[test]
fn a_node_on_scheduled_links_dials_only_during_a_pass_and_before_its_first_link() {
    let mut bench = Bench::new();
    bench.is_scheduled = true;
    bench.nodes.insert(bench.ctx.me, Arc::new(node_with_pass(10, 100, None)));
    bench.publish(LOW_ID);
    assert_eq!(bench.dialled(), []);
    bench.advance_secs(10);
    assert_eq!(bench.dialled(), [LOW_ID]);
    bench.links.on_link_up(bench.ctx.now.mono, LOW_ID, RTT);
    bench.links.on_link_down(bench.ctx.now.mono, LOW_ID);
    assert_eq!(bench.dials_within(60), []);
}
