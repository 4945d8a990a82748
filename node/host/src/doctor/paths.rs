//! Findings about this node's NAT, the paths of its links, its relay and its advertised addresses.

use super::links::Sight;
use super::{format_names, restart_command};
use orbweave_api::finding::Finding;
use orbweave_api::paths::{Nat, NetworkView, PathKind, PathView, PeerPathView};
use orbweave_input::address::is_private;
use orbweave_input::words::bytes;
use std::net::{IpAddr, SocketAddr};

/// Returns an informational finding if this node is behind a NAT. A NAT alone is never reported as a problem.
pub fn nat_finding(network: &NetworkView) -> Option<Finding> {
    let consequence = match network.nat {
        Nat::Consistent | Nat::Undetermined => {
            "links use hole punching or a relay where peers cannot dial this node"
        }
        Nat::Symmetric => "links to other nodes behind NAT may need a relay",
        _ => return None,
    };
    Some(Finding::ok("nat", format!("this node is behind NAT ({}); {consequence}", network.describe_nat())))
}

/// Removes from `attempts` the incoming connection attempts that failed because of this node's NAT, and
/// returns an informational finding about them. Opening a port on this machine would not fix those failures.
///
/// Failed attempts on an address from `--advertise` are kept, because such an address is expected to work.
/// `own` contains this node's published addresses.
pub fn extract_nat_failures(
    attempts: &mut Vec<Sight>,
    nat: Nat,
    own: &[SocketAddr],
    advertised: &[SocketAddr],
) -> Option<Finding> {
    let is_translated = |attempt: &Sight| match nat {
        Nat::None => false,
        // Peers of an older version do not report addresses.
        Nat::Unknown => own.iter().all(|address| address.ip() != attempt.address.ip().to_canonical()),
        // Peers on the same LAN do not pass the NAT.
        _ => {
            !is_private(attempt.address.ip())
                || own.iter().all(|address| address.ip() != attempt.address.ip())
        }
    };
    let is_explained = |attempt: &mut Sight| {
        !(attempt.reach.udp && attempt.reach.tcp)
            && is_translated(attempt)
            && !advertised.contains(&attempt.address)
    };
    let explained: Vec<Sight> = attempts.extract_if(.., is_explained).collect();
    let first = explained.first()?;
    let transports = if first.reach.udp {
        "TCP "
    } else if first.reach.tcp {
        "UDP "
    } else {
        ""
    };
    let peers: Vec<String> = explained.iter().map(|attempt| attempt.peer.clone()).collect();
    let what = format!(
        "the NAT at {} admits no new {transports}connections from {}, which is normal; the links work",
        first.address.ip(),
        format_names(&peers)
    );
    Some(Finding::ok("nat", what))
}

/// Reports the links that are not direct, and live members without a path.
pub fn indirect_path_findings(peers: &[PeerPathView]) -> Vec<Finding> {
    let peers_with = |kind: PathKind| peers.iter().filter(move |peer| peer.path.kind == kind);
    let mut found = Vec::new();
    let tcp: Vec<String> = peers_with(PathKind::Tcp).map(|peer| peer.name.clone()).collect();
    if !tcp.is_empty() {
        // Not a warning: some sites never allow UDP, and health checks use the exit code of `doctor`.
        let what = format!(
            "UDP is blocked between this node and {}: the TCP fallback is in use, which is slower on lossy links",
            format_names(&tcp)
        );
        found.push(Finding::ok("udp-blocked", what));
    }
    let relayed =
        peers_with(PathKind::Relayed).map(|peer| format!("{} {}", peer.name, peer.path.format_summary()));
    let relayed: Vec<String> = relayed.collect();
    if !relayed.is_empty() {
        found.push(Finding::ok(
            "relayed",
            format!(
                "traffic to these nodes is relayed through other members, for lack of a direct path: {}",
                format_names(&relayed)
            ),
        ));
    }
    if let Some(relay) = peers.iter().find_map(|peer| peer.path.refused_by.as_ref()) {
        let refused = peers.iter().filter(|peer| peer.path.refused_by.as_ref() == Some(relay));
        let names: Vec<String> = refused.map(|peer| peer.name.clone()).collect();
        let what = format!(
            "this node and {} cannot reach each other: there is no direct path, and {relay}, or a member beyond it, runs with --no-relay",
            format_names(&names)
        );
        found.push(Finding::warning(
            "unreachable-pair",
            what,
            super::pairs::advice_to_enable_relay(Some(relay.as_str())),
        ));
    }
    found
}

/// Reports that this node's relay dropped packets recently.
pub fn relay_drops_finding(dropped_packets: u64, limit_bytes_per_s: u64) -> Finding {
    let what = format!(
        "this node's relay is dropping packets at its limit of {}/s for each peer ({dropped_packets} since the start)",
        bytes(limit_bytes_per_s)
    );
    let doubled_kib = limit_bytes_per_s.saturating_mul(2).div_ceil(1024);
    let doubled = orbweave_input::manifest::quantity::Memory(doubled_kib.saturating_mul(1024));
    let fix =
        format!("if this link has the capacity: {}", restart_command(&format!("--relay-limit {doubled}")));
    Finding::warning("relay-limit", what, fix)
}

/// Reports that a DNS name given with `flag` (`--advertise` or `--peer`) does not resolve. `error` is `None`
/// while the first lookup is still running.
pub fn unresolved_name_finding(flag: &str, name: &str, error: Option<&str>) -> Finding {
    let error = error.unwrap_or("the name server has not responded yet");
    let what = format!("{name}, from --{flag}, does not resolve: {error}");
    let fix = format!(
        "correct the DNS record, which is retried automatically, or: {}",
        restart_command(&format!("--forget {flag}"))
    );
    Finding::warning("dns", what, fix)
}

/// Reports that a DNS name given with `--peer` did not resolve, although the link to that peer works. The
/// name is not looked up again while the link is up.
pub fn unresolved_name_of_linked_peer_finding(name: &str) -> Finding {
    Finding::ok(
        "dns",
        format!(
            "the DNS name {name}, given with --peer, did not resolve, but this node is connected to that \
             peer at another address, or through its proxy"
        ),
    )
}

/// Reports that peers see this node at a different public IP address than the one it advertises for that IP
/// family. The finding is only informational, because a load balancer or a separate gateway for outgoing
/// traffic has the same effect.
pub fn advertised_ip_mismatch_finding(advertised: &[SocketAddr], observed: &[SocketAddr]) -> Option<Finding> {
    let public = |addresses: &[SocketAddr], is_ipv4: bool| -> Vec<IpAddr> {
        let ips = addresses.iter().map(|address| address.ip().to_canonical());
        ips.filter(|ip| !is_private(*ip) && ip.is_ipv4() == is_ipv4).collect()
    };
    [true, false].into_iter().find_map(|is_ipv4| {
        let (advertised, observed) = (public(advertised, is_ipv4), public(observed, is_ipv4));
        let (given, seen) = (advertised.first()?, observed.first()?);
        let what = format!(
            "this node advertises {given}, but peers see it at {seen}: correct --advertise unless {given} \
             forwards to this node, as a load balancer does"
        );
        observed.iter().all(|ip| !advertised.contains(ip)).then(|| Finding::ok("advertise", what))
    })
}

/// Returns whether lost UDP packets could explain a missing response on this path. This is true for direct
/// and relayed paths; separate findings cover the other kinds.
pub fn is_subject_to_udp_loss(path: Option<&PathView>) -> bool {
    path.is_some_and(|path| matches!(path.kind, PathKind::Direct | PathKind::Relayed))
}

/// Reports the result of `--port-mapping`: the router's addresses for UDP and TCP, or the error.
pub fn port_mapping_finding(
    result: Result<(Option<SocketAddr>, Option<SocketAddr>), &str>,
    mesh_port: u16,
) -> Finding {
    let fix = format!(
        "enable UPnP or NAT-PMP on the router, or forward port {mesh_port} (UDP and TCP) manually; relays also \
         work without a mapping: {}",
        restart_command("--forget port-mapping")
    );
    let warning = |what: String| Finding::warning("port-mapping", what, fix);
    match result {
        Err(error) => warning(format!("port mapping failed: {error}")),
        Ok((None, _)) => warning("port mapping failed for UDP".to_owned()),
        Ok((Some(udp), _)) if is_private(udp.ip()) => {
            let what = format!(
                "the router mapped {udp}, a private address: there is another NAT in front of the \
                     router"
            );
            let fix = format!(
                "the mapping helps only within that private network; to remove the mapping: {}",
                restart_command("--forget port-mapping")
            );
            Finding::warning("port-mapping", what, fix)
        }
        Ok((Some(udp), tcp)) => {
            let tcp = tcp.map(|tcp| format!(" and TCP {tcp}")).unwrap_or_default();
            Finding::ok("port-mapping", format!("the router forwards UDP {udp}{tcp} to this node"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_api::finding::Level;
    use orbweave_api::paths::PathReason;
    use orbweave_model::NodeId;
    use orbweave_net::Reach;

    fn address_of(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    fn peer(name: &str, kind: PathKind) -> PeerPathView {
        let path = PathView::new(kind, PathReason::Other, "");
        PeerPathView { peer: NodeId([1; 32]), name: name.to_owned(), path }
    }

    #[test]
    fn a_nat_is_named_and_is_not_a_problem() {
        let network = |nat| NetworkView {
            nat,
            observed: vec![address_of("203.0.113.2:4000")],
            ..NetworkView::default()
        };
        assert_eq!((nat_finding(&network(Nat::None)), nat_finding(&network(Nat::Unknown))), (None, None));
        for (kind, text) in [(Nat::Consistent, "at 203.0.113.2:4000"), (Nat::Symmetric, "symmetric")] {
            let found = nat_finding(&network(kind)).unwrap();
            assert!(!found.is_wrong() && found.what.contains(text), "{found:?}");
        }
    }

    #[test]
    fn only_failures_that_a_nat_explains_are_excused() {
        let (public, lan) = (address_of("203.0.113.2:8081"), address_of("192.168.1.20:8081"));
        let is_excused = |address, nat, own: &[SocketAddr], advertised: &[SocketAddr]| {
            let mut sights = vec![Sight { peer: "a".to_owned(), address, reach: Reach::default() }];
            let note = extract_nat_failures(&mut sights, nat, own, advertised);
            assert_eq!(note.is_some(), sights.is_empty());
            note.is_some()
        };
        assert!(is_excused(public, Nat::Consistent, &[public, lan], &[]));
        assert!(is_excused(public, Nat::Unknown, &[lan], &[]), "the peer runs an older version");
        assert!(!is_excused(public, Nat::Consistent, &[public, lan], &[public]), "it is advertised");
        assert!(!is_excused(lan, Nat::Symmetric, &[public, lan], &[]), "a firewall on this machine");
        assert!(!is_excused(public, Nat::None, &[public], &[]));
    }

    #[test]
    fn a_working_tcp_fallback_is_a_note() {
        assert_eq!(indirect_path_findings(&[peer("a", PathKind::Direct)]), []);
        let [note] = &indirect_path_findings(&[peer("c", PathKind::Tcp)])[..] else { panic!("one finding") };
        assert!(note.level == Level::Ok && note.what.starts_with("UDP is blocked"), "{note:?}");
    }

    #[test]
    fn packet_loss_is_suspected_only_on_a_working_udp_path() {
        let kinds = [PathKind::Direct, PathKind::Relayed, PathKind::Tcp, PathKind::None];
        assert_eq!(
            kinds.map(|kind| is_subject_to_udp_loss(Some(&peer("a", kind).path))),
            [true, true, false, false]
        );
    }

    #[test]
    fn an_advertised_ip_is_compared_with_observed_public_ones_of_its_family() {
        let (given, other) = (address_of("192.0.2.1:8081"), address_of("203.0.113.2:4000"));
        let note = advertised_ip_mismatch_finding(&[given], &[other]).unwrap();
        assert!(note.what.contains("advertises 192.0.2.1, but peers see it at 203.0.113.2"), "{note:?}");
        assert_eq!(advertised_ip_mismatch_finding(&[given], &[other, address_of("192.0.2.1:4000")]), None);
        assert_eq!(
            advertised_ip_mismatch_finding(
                &[given],
                &[address_of("10.0.0.1:8081"), address_of("[2001:db8::1]:8081")]
            ),
            None
        );
        assert_eq!(advertised_ip_mismatch_finding(&[address_of("10.0.0.1:8081")], &[other]), None);
    }

    #[test]
    fn a_relayed_link_is_healthy_and_a_refused_one_names_the_relay() {
        let (mut relayed, mut refused) = (peer("c", PathKind::Relayed), peer("d", PathKind::None));
        (relayed.path.via_name, refused.path.refused_by) = (Some("a".to_owned()), Some("b".to_owned()));
        let [note, warning] = &indirect_path_findings(&[relayed, refused])[..] else {
            panic!("two findings")
        };
        assert!(!note.is_wrong() && note.what.ends_with("c via a"), "{note:?}");
        assert!(warning.what.starts_with("this node and d") && warning.what.contains("and b, or a member"));
        assert!(warning.fix.as_ref().unwrap().starts_with("on b: "), "{warning:?}");
    }

    #[test]
    fn a_port_mapping_is_healthy_only_with_a_public_udp_address() {
        let (public, private) = (Some(address_of("203.0.113.2:8081")), Some(address_of("100.64.0.2:8081")));
        assert!(!port_mapping_finding(Ok((public, None)), 8081).is_wrong());
        for result in [Ok((None, public)), Ok((private, private)), Err("no gateway")] {
            assert!(port_mapping_finding(result, 8081).is_wrong(), "{result:?}");
        }
        assert!(relay_drops_finding(7, 1 << 20).fix.unwrap().ends_with("--relay-limit 2Mi"));
    }
}
