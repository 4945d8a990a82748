//! Tests of which path a link selects, and how quickly it switches paths.

use crate::network::Connectivity::{Home, Public, Symmetric, TcpOnly};
use crate::network::{Connectivity, Network, new_paths};
use orbweave_paths::{NatType, PathKind, Reason};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::time::Duration;

fn linked_network(kinds: &[Connectivity]) -> Network {
    let mut net = Network::new(1, kinds);
    net.dial_all();
    assert!(net.exchange_heartbeats_within(5, &net.live_pairs()));
    net
}

fn relay_between(net: &Network, a: usize, b: usize) -> usize {
    let PathKind::Relayed { first_relay: via, .. } = net.path(a, b) else { panic!("{:?}", net.path(a, b)) };
    net.index_of(via)
}

#[test]
fn healthy_direct_links_send_no_frames() {
    let mut net = linked_network(&[Public, Public, Home]);
    net.run(Duration::from_secs(10));
    net.frames_sent = 0;
    net.run(Duration::from_secs(120));
    assert_eq!(net.frames_sent, 0);
}

#[test]
fn hole_punching_connects_nodes_behind_two_home_routers() {
    let mut net = linked_network(&[Public, Home, Home]);
    assert!(net.run_until(2, |net| net.is_direct(1, 2)));
    net.nodes[0].is_up = false;
    assert!(net.exchange_heartbeats_within(1, &[(1, 2)]));
    assert_eq!(
        net.nodes[1].paths.path_of(net.now, net.nodes[2].id).unwrap().selection_reason,
        Reason::FoundByProbing
    );
}

#[test]
fn symmetric_nats_stay_relayed_and_move_when_the_relay_dies() {
    let mut net = linked_network(&[Public, Public, Symmetric, Symmetric]);
    net.run(Duration::from_secs(30));
    let relay = relay_between(&net, 2, 3);
    net.nodes[relay].is_up = false;
    assert!(net.exchange_heartbeats_within(2, &[(2, 3)]));
    assert_eq!((relay_between(&net, 2, 3), relay_between(&net, 3, 2)), (1 - relay, 1 - relay));
}

#[test]
fn both_ends_leave_a_dead_relay_together_even_just_after_a_periodic_probe() {
    for delay_ms in (0..4_500).step_by(100) {
        let mut net = linked_network(&[Public, Public, Symmetric, Symmetric]);
        net.run(Duration::from_millis(15_000 + delay_ms));
        let dead = relay_between(&net, 2, 3);
        net.nodes[dead].is_up = false;
        assert!(net.run_until(2, |net| relay_between(net, 2, 3) != dead || relay_between(net, 3, 2) != dead));
        net.run(Duration::from_millis(350));
        assert_eq!([relay_between(&net, 2, 3), relay_between(&net, 3, 2)], [1 - dead; 2], "at {delay_ms} ms");
    }
}

#[test]
fn a_route_that_breaks_in_one_direction_is_left_as_quickly_just_after_a_probe_round() {
    for delay_ms in (0..1_500).step_by(50) {
        let mut net = linked_network(&[Public, Public, Public]);
        net.run(Duration::from_secs(10));
        let now = net.now;
        net.nodes[0].paths.handle_network_change(now);
        net.run(Duration::from_millis(250 + delay_ms));
        net.cut.insert((0, 2));
        // Node 0 keeps receiving packets, so only the probes of node 2 tell it of the failure.
        for _ in 0..70 {
            let (now, from, to) = (net.now, net.nodes[2].address, net.nodes[0].address);
            net.nodes[2].paths.route(now, to, 1, false);
            net.nodes[0].paths.handle_plain_quic_packets(now, from);
            net.run(Duration::from_millis(10));
        }
        assert!(!net.is_direct(0, 2), "at {delay_ms} ms");
    }
}

#[test]
fn a_broken_route_is_bypassed_and_used_again_once_it_works() {
    for is_one_way in [false, true] {
        let mut net = linked_network(&[Public, Public, Public]);
        net.cut.insert((0, 2));
        net.cut.extend((!is_one_way).then_some((2, 0)));
        assert!(net.exchange_heartbeats_within(3, &[(0, 2)]));
        assert_eq!(relay_between(&net, 0, 2), 1);
        net.run(Duration::from_secs(60));
        net.cut.clear();
        assert!(net.run_until(5, |net| net.is_direct(0, 2)));
        net.run(Duration::from_secs(10));
        net.frames_sent = 0;
        assert!(net.exchange_heartbeats_within(2, &[(0, 2)]));
        assert_eq!(net.frames_sent, 0, "packets are plain again");
    }
}

#[test]
fn a_relay_that_passes_on_probes_but_has_no_route_for_data_is_left_at_once() {
    for (count, is_probe_lost) in (7..16).flat_map(|count| [(count, false), (count, true)]) {
        // Only node 2 can relay between nodes 0 and 1. The nodes of the other zone have no link to node 1.
        let mut net = Network::new(1, &vec![Public; count]);
        net.nodes[3..].iter_mut().for_each(|node| node.zone = 1);
        (1..count).for_each(|other| net.dial(0, other));
        (1..count).filter(|other| *other != 2).for_each(|other| net.dial(2, other));
        net.run(Duration::from_secs(10));
        net.cut(0, 1);
        assert!(net.run_until(2, |net| matches!(net.path(0, 1), PathKind::Relayed { .. })));
        if is_probe_lost {
            net.cut.insert((2, 1));
            net.run(Duration::from_millis(30));
            net.cut.remove(&(2, 1));
            net.run(Duration::from_millis(200));
        }
        net.run(Duration::from_millis(100));
        assert_eq!(relay_between(&net, 0, 1), 2, "among {count} nodes, with a lost probe: {is_probe_lost}");
    }
}

#[test]
fn either_end_may_change_its_address() {
    for moved in 0..2 {
        let mut net = linked_network(&[Public, Public]);
        net.change_address(moved, "203.0.113.77:8081".parse().unwrap());
        assert!(net.exchange_heartbeats_within(2, &[(0, 1)]), "node {moved} moved");
    }
}

#[test]
fn a_relay_that_changes_its_address_twice_in_a_second_is_followed_immediately() {
    let mut net = linked_network(&[Public, Public, Public]);
    net.cut(1, 2);
    net.run(Duration::from_secs(10));
    net.change_address(0, "203.0.113.76:8081".parse().unwrap());
    net.run(Duration::from_millis(500));
    let address = "203.0.113.77:8081".parse().unwrap();
    net.change_address(0, address);
    net.run(Duration::from_millis(300));
    assert_eq!((net.path(1, 0), net.path(2, 0)), (PathKind::Direct(address), PathKind::Direct(address)));
}

#[test]
fn a_node_without_udp_uses_tunnels_and_udp_once_that_works() {
    let mut net = linked_network(&[Public, Public, TcpOnly, Symmetric]);
    assert_eq!((net.path(2, 0), net.path(1, 2)), (PathKind::Tcp, PathKind::Tcp));
    assert!(relay_between(&net, 2, 3) < 2);
    net.nodes[2].kind = Home;
    assert!(net.run_until(5, |net| net.is_direct(2, 0) && net.is_direct(2, 1)));
    net.nodes[2].kind = TcpOnly;
    assert!(net.exchange_heartbeats_within(3, &net.live_pairs()));
}

#[test]
fn gateways_without_a_common_neighbour_find_the_link_between_their_zones() {
    let mut net = Network::new(1, &[Symmetric, Public, Public, Symmetric]);
    (net.nodes[2].zone, net.nodes[3].zone) = (1, 1);
    [(0, 1), (1, 2), (3, 2), (0, 3)].into_iter().for_each(|(a, b)| net.dial(a, b));
    assert!(net.exchange_heartbeats_within(3, &[(0, 3)]));
    net.run(Duration::from_secs(120));
    assert!(net.exchange_heartbeats_within(1, &[(0, 3)]));
    assert_eq!(net.path(0, 3), PathKind::Relayed { first_relay: net.nodes[1].id, relay_count: 2 });
}

#[test]
fn a_member_that_opted_out_relays_liveness_proofs_but_no_data() {
    let mut net = Network::new(1, &[Public, Symmetric, Symmetric]);
    net.disable_relaying(0);
    net.dial_all();
    net.run(Duration::from_secs(1));
    let peer = net.nodes[2].id;
    let is_silent =
        |net: &Network| net.now.since(net.nodes[1].alive_without_path[&peer]) > Duration::from_secs(3);
    assert!(!net.run_until(200, is_silent));
    let reason = net.nodes[1].paths.path_of(net.now, peer).unwrap().selection_reason;
    assert_eq!(reason, Reason::RelayingDisabledOnPath { first_relay: net.nodes[0].id });
    assert!(!net.nodes[1].homes.contains_key(&2));
    assert_eq!(net.nodes[0].paths.counters().relayed_bytes, 0);
    net.nodes[2].is_up = false;
    assert!(net.run_until(4, is_silent));
}

#[test]
fn liveness_proofs_resume_without_a_dial_after_a_long_outage() {
    let mut net = Network::new(1, &[Public, Symmetric, Symmetric]);
    net.disable_relaying(0);
    net.dial_all();
    net.run(Duration::from_secs(10));
    net.loss_percent = 100;
    net.run(Duration::from_secs(600));
    net.loss_percent = 0;
    let (peer, healed_at) = (net.nodes[2].id, net.now);
    assert!(net.run_until(35, |net| net.nodes[1].alive_without_path[&peer] > healed_at));
}

#[test]
fn a_member_that_opted_out_leaves_all_nodes_reachable_while_another_relays() {
    let mut net = Network::new(1, &[Public, Public, Symmetric, Symmetric]);
    net.disable_relaying(0);
    net.dial_all();
    assert!(net.exchange_heartbeats_within(3, &net.live_pairs()));
    net.cut(2, 0);
    assert!(net.exchange_heartbeats_within(3, &net.live_pairs()));
    assert!(net.nodes.iter().all(|node| node.alive_without_path.is_empty()));
}

#[test]
fn frames_that_came_through_a_relay_before_it_failed_do_not_delay_a_liveness_proof() {
    let mut net = Network::new(1, &[Public, Public, Symmetric, Symmetric]);
    net.disable_relaying(0);
    net.dial_all();
    assert!(net.exchange_heartbeats_within(3, &net.live_pairs()));
    // The node restarts, and its peer still sends packets of their old connection.
    net.nodes[2].paths = new_paths(2, 2, None);
    net.nodes[2].homes.clear();
    (0..2).for_each(|relay| net.dial(2, relay));
    let peer = net.nodes[3].id;
    assert!(net.run_until(1, |net| net.nodes[2].paths.has_relay_route(net.now, peer)));
    net.nodes[1].is_up = false;
    net.dial(2, 3);
    assert!(net.run_until(1, |net| net.nodes[2].alive_without_path.contains_key(&peer)));
}

#[test]
fn liveness_proofs_resume_after_a_long_freeze_although_the_first_probe_is_lost() {
    let mut net = Network::new(1, &[Public, Symmetric, Symmetric]);
    net.disable_relaying(0);
    net.dial_all();
    net.run(Duration::from_secs(10));
    // No node runs during this time.
    net.now = net.now + Duration::from_secs(90);
    net.loss_percent = 100;
    net.run(Duration::from_millis(300));
    net.loss_percent = 0;
    net.nodes[1].alive_without_path.clear();
    let peer = net.nodes[2].id;
    assert!(net.run_until(3, |net| net.nodes[1].alive_without_path.contains_key(&peer)));
}

#[test]
fn a_node_with_many_relayed_peers_moves_them_all_and_probes_them_rarely() {
    let mut net = Network::new(1, &[[Public; 2].as_slice(), &[Symmetric; 150]].concat());
    (2..152).for_each(|node| net.dial(node, 0));
    (3..152).for_each(|node| net.dial(2, node));
    let pairs: Vec<_> = (3..152).map(|node| (2, node)).collect();
    assert!(net.exchange_heartbeats_within(3, &pairs));
    (2..152).for_each(|node| net.dial(node, 1));
    net.run(Duration::from_secs(10));
    net.pings_received = 0;
    net.run(Duration::from_secs(20));
    assert!(net.pings_received < 300, "{} in 20 s", net.pings_received);
    net.nodes[0].is_up = false;
    assert!(net.exchange_heartbeats_within(3, &pairs));
}

#[test]
fn a_silent_or_restarted_peer_is_redialled_with_backoff() {
    let mut net = linked_network(&[Public, Public]);
    net.nodes[1].is_up = false;
    assert!(net.run_until(4, |net| !net.nodes[0].dials.is_empty()));
    net.run(Duration::from_secs(300));
    assert!((8..16).contains(&net.nodes[0].dials.len()), "{}", net.nodes[0].dials.len());

    let mut net = linked_network(&[Public, Symmetric, Symmetric]);
    net.run(Duration::from_secs(10));
    net.nodes[2].paths = new_paths(2, 2, None);
    net.nodes[2].homes.clear();
    net.nodes[1].dials.clear();
    net.dial(2, 0);
    assert!(net.run_until(2, |net| !net.nodes[1].dials.is_empty()));
}

/// The driver ignores a request while an earlier dial is in progress.
#[test]
fn a_lost_relay_is_dialled_repeatedly_for_a_short_time_when_the_last_one_fails() {
    let mut net = linked_network(&[Public, Public, Symmetric, Symmetric]);
    let dials_to_first =
        |net: &Network| net.nodes[2].dials.iter().filter(|id| **id == net.nodes[0].id).count();
    net.nodes[0].is_up = false;
    assert!(!net.exchange_heartbeats_within(100, &[(2, 0), (2, 3), (3, 2)]));
    assert!(net.exchange_heartbeats_within(1, &[(2, 3), (3, 2)]));
    net.nodes[1].is_up = false;
    net.nodes[2].dials.clear();
    assert!(!net.exchange_heartbeats_within(2, &[(2, 3), (3, 2)]));
    assert!(dials_to_first(&net) >= 3, "{}", dials_to_first(&net));
    assert!(!net.exchange_heartbeats_within(60, &[(2, 3), (3, 2)]));
    assert!(dials_to_first(&net) < 20, "{}", dials_to_first(&net));
}

#[test]
fn only_a_node_behind_nat_keeps_dialling_a_neighbour_that_left() {
    let private = ["192.168.1.2:8081".parse().unwrap()];
    for (kind, dials) in [(Public, 0..1), (Home, 50..70), (TcpOnly, 50..70)] {
        let mut net = linked_network(&[Public, kind]);
        let (hub, own) = (net.nodes[0].id, [net.nodes[1].address]);
        net.nodes[0].is_up = false;
        net.nodes[1].homes.clear();
        net.nodes[1].paths.handle_link_lost(net.now, hub, if kind == Public { &own } else { &private });
        assert_eq!(net.run_until(3, |net| net.nodes[1].dials == [hub]), kind != Public);
        net.run(Duration::from_secs(1_200));
        assert!(dials.contains(&net.nodes[1].dials.len()), "{kind:?}: {}", net.nodes[1].dials.len());
        assert_eq!(net.nodes[1].paths.next_timeout(), None, "the node eventually stops dialling");
    }
}

#[test]
fn the_nat_type_and_public_address_are_learned_from_peers() {
    let net = linked_network(&[Public, Public, Home, Symmetric]);
    let private = ["192.168.1.2:8081".parse().unwrap()];
    let [public, _, home, symmetric] = &net.nodes[..] else { unreachable!() };
    assert_eq!(public.paths.nat_type(&[public.address]), NatType::NoNat);
    assert_eq!(
        (home.paths.nat_type(&private), home.paths.public_addresses(&private)),
        (NatType::ConsistentMapping, vec![home.address])
    );
    assert_eq!(
        (symmetric.paths.nat_type(&private), symmetric.paths.public_addresses(&private)),
        (NatType::Symmetric, vec![])
    );
}

/// Returns whether the live nodes form a connected graph, where an edge is a pair in which one node can dial
/// the other.
fn is_connected(net: &Network) -> bool {
    let can_dial = |(a, b): &(usize, usize)| {
        (net.nodes[*a].kind == Public || net.nodes[*b].kind == Public) && !net.cut.contains(&(*a, *b))
    };
    let pairs = net.live_pairs();
    let mut reached = vec![pairs[0].0];
    for (a, b) in net.nodes.iter().flat_map(|_| pairs.iter().copied().filter(can_dial)) {
        if reached.contains(&a) || reached.contains(&b) {
            reached.extend([a, b]);
        }
    }
    pairs.iter().all(|(_, b)| reached.contains(b))
}

#[test]
fn any_two_nodes_of_a_connected_network_communicate_despite_crashes_cuts_and_address_changes() {
    let seeds = std::env::var("PROPTEST_CASES").map_or(150, |cases| cases.parse::<u64>().unwrap() / 10);
    let mut checked = 0;
    for seed in 0..seeds {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let count = rng.random_range(4..9);
        let kind = |_| [Public, Public, Public, Home, Symmetric, TcpOnly][rng.random_range(0..6)];
        let mut net = Network::new(seed, &(0..count).map(kind).collect::<Vec<_>>());
        net.loss_percent = rng.random_range(0..3);
        let cuts: Vec<_> = net.live_pairs().into_iter().filter(|_| rng.random_ratio(1, 3)).collect();
        cuts.into_iter().for_each(|(a, b)| net.cut(a, b));
        net.dial_all();
        for fault in 0..4 {
            if !is_connected(&net) {
                break;
            }
            let pairs = net.live_pairs();
            assert!(net.exchange_heartbeats_within(10, &pairs), "seed {seed}, after {fault} faults");
            checked += 1;
            net.run(Duration::from_secs(rng.random_range(0..20)));
            let (a, b) = pairs[rng.random_range(0..pairs.len())];
            match rng.random_range(0..3) {
                0 if pairs.len() > 3 => net.nodes[a].is_up = false,
                // The node publishes its new address, so one working path is enough.
                1 if net.nodes[b].kind != Public => {
                    net.change_address(b, ([203, 0, 113, fault], 8081).into())
                }
                _ => net.cut(a, b),
            }
        }
    }
    assert!(checked > 2 * seeds, "only {checked} networks were connected");
}
