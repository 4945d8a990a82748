//! Checks connectivity between this node and the other members.

use super::{format_names, restart_command};
use orbweave_api::finding::Finding;
use orbweave_input::address::is_private;
use orbweave_input::nearest;
use orbweave_model::NodeId;
use orbweave_net::Reach;
use std::net::SocketAddr;
use std::path::Path;

/// A member that this node tries to reach, with its addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sought {
    /// The member's ID.
    pub node: NodeId,
    /// The member's name.
    pub name: String,
    /// All known addresses of the member.
    pub addresses: Vec<SocketAddr>,
}

/// The result of a peer's attempt to connect to this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sight {
    /// The peer's name.
    pub peer: String,
    /// The address that the peer tried.
    pub address: SocketAddr,
    /// The transports over which the attempt succeeded.
    pub reach: Reach,
}

/// Maximum number of addresses of one node that a finding shows.
const ADDRESSES_SHOWN_MAX: usize = 3;

/// Maximum number of `--peer` flags in a command that `doctor` suggests. It matches the maximum number of
/// nodes named in the finding.
const SUGGESTED_PEER_FLAGS_MAX: usize = 3;

/// Sorts a peer's addresses for display, public addresses first. Keeps loopback addresses only if there are
/// no others, because every node that listens on all interfaces publishes loopback addresses.
pub(crate) fn sort_public_first(mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    addresses.sort_unstable_by_key(|address| (is_private(address.ip()), *address));
    addresses.dedup();
    if addresses.iter().any(|address| !address.ip().is_loopback()) {
        addresses.retain(|address| !address.ip().is_loopback());
    }
    addresses
}

fn format_addresses(addresses: &[SocketAddr]) -> String {
    let shown: Vec<String> = addresses.iter().take(ADDRESSES_SHOWN_MAX).map(ToString::to_string).collect();
    shown.join(" or ")
}

fn format_members(sought: &[Sought]) -> String {
    let all: Vec<String> =
        sought.iter().map(|s| format!("{} at {}", s.name, format_addresses(&s.addresses))).collect();
    format_names(&all)
}

/// Reports members that do not respond at their known addresses. If `linked`, the number of linked members,
/// is 0, this node is isolated and the finding is an error.
pub fn unreached(sought: &[Sought], linked: usize) -> Option<Finding> {
    unreachable_members_finding(sought, linked, None)
}

/// Reports unreachable members like [`unreached`], for a node that may use an HTTP proxy.
pub(crate) fn unreachable_members_finding(
    sought: &[Sought],
    linked: usize,
    proxy: Option<&str>,
) -> Option<Finding> {
    let (first, more) = sought.split_first()?;
    let others = more.iter().take(SUGGESTED_PEER_FLAGS_MAX - 1);
    let peers = others.fold(format!("--peer {}@IP:PORT", first.node), |peers, other| {
        format!("{peers} --peer {}@IP:PORT", other.node)
    });
    let subject = if more.is_empty() { "it runs and has" } else { "they run and have" };
    let network = match proxy {
        Some(proxy) => {
            format!("check that the proxy {proxy} (HTTPS_PROXY) works and allows these addresses; ")
        }
        None if linked == 0 => {
            "check this machine's network: behind a proxy, set HTTPS_PROXY at each start; ".to_owned()
        }
        None => "a node behind a proxy needs HTTPS_PROXY at each start; ".to_owned(),
    };
    let fix = format!(
        "{network}if {subject} another address now: {} (`orbweave status` there lists its addresses; \
         if this site allows only port 443, PORT is that node's --fallback-port)",
        restart_command(&peers)
    );
    let whom = format_members(sought);
    Some(if linked == 0 {
        Finding::error("unreached", format!("no other member is reachable; failed to connect to {whom}"), fix)
    } else {
        Finding::warning("unreached", format!("failed to connect to {whom} (linked members: {linked})"), fix)
    })
}

/// Reports members that refuse this node's connections. `why` is the reason that the first member gave.
pub fn turned_away(members: &[String], why: &str) -> Option<Finding> {
    members.first()?;
    let what = format!("rejected by {}: {why}", format_names(members));
    let fix = "on a member: orbweave ticket create; then here: \
               orbweave down && orbweave join TICKET --new-key --name NAME -d";
    Some(Finding::error("refused", what, fix))
}

/// Reports members that have been declared down.
pub fn down(members: &[Sought]) -> Option<Finding> {
    members.first()?;
    let what = format!("declared down by the failure detector: {}", format_members(members));
    Some(Finding::warning("member-down", what, "on the machine of each member that is down: orbweave doctor"))
}

/// Reports members that respond over TCP but not over UDP.
pub fn udp_blocked(blocked: &[Sought]) -> Option<Finding> {
    let first = blocked.first()?;
    let port = first.addresses.first().map_or(0, SocketAddr::port);
    let what =
        format!("the network allows TCP but blocks UDP: {} responds only over TCP", format_members(blocked));
    let fix = format!(
        "allow UDP to port {port} on both machines, for example with {}",
        open_firewall_port_command(port, "udp")
    );
    Some(Finding::error("udp-blocked", what, fix))
}

fn open_firewall_port_command(port: u16, transport: &str) -> String {
    format!("sudo ufw allow {port}/{transport}")
}

/// Reports for each transport whether peers can connect to this node, based on the results of their attempts.
pub fn reached(attempts: &[Sight]) -> Vec<Finding> {
    let Some(first) = attempts.first() else { return Vec::new() };
    let check_transport = |code: &str, transport: &str, consequence: &str, passes: fn(&Reach) -> bool| {
        let (succeeded, failed): (Vec<&Sight>, Vec<&Sight>) =
            attempts.iter().partition(|attempt| passes(&attempt.reach));
        let names =
            |those: &[&Sight]| format_names(&those.iter().map(|s| s.peer.clone()).collect::<Vec<_>>());
        let shown = failed.first().map_or(first.address, |attempt| attempt.address);
        let (upper, port) = (transport.to_uppercase(), shown.port());
        if failed.is_empty() {
            let verb = if succeeded.len() == 1 { "reaches" } else { "reach" };
            return Finding::ok(
                code,
                format!("{} {verb} this node over {upper} at {shown}", names(&succeeded)),
            );
        }
        let what = format!(
            "{} cannot open a connection to this node over {upper} at {shown}: {consequence}",
            names(&failed)
        );
        Finding::warning(
            code,
            what,
            format!(
                "allow incoming connections on this machine, for example with {}",
                open_firewall_port_command(port, transport)
            ),
        )
    };
    vec![
        check_transport(
            "reach-udp",
            "udp",
            "members that this node cannot dial itself need hole punching or a relay",
            |reach| reach.udp,
        ),
        check_transport(
            "reach-tcp",
            "tcp",
            "this node is slower to discover new members and to receive updates",
            |reach| reach.tcp,
        ),
    ]
}

/// Warns if this node advertises only loopback addresses although other members have non-loopback addresses.
pub fn advertised(own: &[SocketAddr], others: &[SocketAddr]) -> Option<Finding> {
    let is_local = |address: &SocketAddr| address.ip().is_loopback();
    let is_hidden =
        !own.is_empty() && own.iter().all(is_local) && others.iter().any(|other| !is_local(other));
    is_hidden.then(|| {
        let what =
            format!("this node advertises only {}, which no other machine can reach", format_addresses(own));
        Finding::warning("address", what, restart_command("--forget listen"))
    })
}

/// Reports linked members that did not respond to a query.
pub fn silent(members: &[String]) -> Option<Finding> {
    members.first()?;
    let what = format!(
        "linked to {}, but no response arrives: requests over this link wait until they time out",
        format_names(members)
    );
    let fix = "check whether the network between the two machines loses UDP packets; other members may still \
         reach the peer";
    Some(Finding::warning("silent", what, fix))
}

/// Reports satellites whose contacts cannot be predicted because no node has declared the location of a
/// ground station.
pub fn stationless(satellites: &[String]) -> Option<Finding> {
    satellites.first()?;
    let verb = if satellites.len() == 1 { "has an orbit" } else { "have orbits" };
    let what = format!(
        "{} {verb}, but no node has declared a ground station site, so contacts cannot be predicted",
        format_names(satellites)
    );
    let fix = format!("on a ground station: {}, where FILE has its site", restart_command("--contacts FILE"));
    Some(Finding::warning("contacts", what, fix))
}

/// Reports that the link emulation file has changed and the new version cannot be read.
pub fn unread(why: &str, file: &Path) -> Finding {
    let what = format!("the previous version of {} remains in effect: {why}", file.display());
    Finding::warning(
        "emulated-links",
        what,
        "correct the link emulation file; the node reloads it automatically",
    )
}

/// Reports node names in the link emulation file that match no known member.
pub fn unmet(names: &[String], members: &[&str], file: &Path) -> Option<Finding> {
    let name = names.first()?;
    let what = format!("{} names {}, but no known node has that name", file.display(), format_names(names));
    let fix = match nearest(name, members.iter().copied()) {
        Some(meant) => {
            format!("if {name} is a typo for {meant}, correct it; the file is reloaded automatically")
        }
        None => "join that node to the mesh, or correct the name: see `orbweave nodes`".to_owned(),
    };
    Some(Finding::warning("emulated-links", what, fix))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member_at(name: &str, addresses: &[&str]) -> Sought {
        let addresses = addresses.iter().map(|a| a.parse().unwrap()).collect();
        Sought { node: NodeId([7; 32]), name: name.to_owned(), addresses }
    }

    #[test]
    fn unreachable_members_are_named_with_their_addresses_and_a_fix() {
        assert_eq!(unreached(&[], 0), None);
        let both = [member_at("a", &["10.0.0.1:8081"]), member_at("c", &["10.0.0.3:8081", "[::1]:8081"])];
        let found = unreached(&both, 0).unwrap();
        assert_eq!(
            found.what,
            "no other member is reachable; failed to connect to a at 10.0.0.1:8081 and c at 10.0.0.3:8081 \
             or [::1]:8081"
        );
        let command = format!("orbweave down && orbweave up -d --peer {}@IP:PORT --peer", NodeId([7; 32]));
        assert!(found.fix.unwrap().contains(&command));
        assert_eq!(unreached(&both, 2).unwrap().level, orbweave_api::finding::Level::Warning);
        assert_eq!(unreached(&both, 0).unwrap().fix.unwrap().matches("--peer ").count(), 2);
    }

    #[test]
    fn the_fix_for_unreached_members_names_the_proxy_or_suggests_one() {
        let fix = |proxy| {
            unreachable_members_finding(&[member_at("a", &["192.0.2.1:443"])], 0, proxy).unwrap().fix.unwrap()
        };
        assert!(fix(Some("http://proxy:3128")).starts_with("check that the proxy http://proxy:3128 "));
        assert!(fix(None).contains("HTTPS_PROXY at each start") && fix(None).contains("--fallback-port"));
    }

    #[test]
    fn public_addresses_are_shown_first_and_loopback_only_alone() {
        let shown =
            |addresses: &[&str]| format_addresses(&sort_public_first(member_at("a", addresses).addresses));
        assert_eq!(
            shown(&["10.0.0.1:1", "127.0.0.1:1", "10.0.0.2:1", "10.0.0.1:1", "172.17.0.1:1", "192.0.2.1:1"]),
            "192.0.2.1:1 or 10.0.0.1:1 or 10.0.0.2:1"
        );
        assert_eq!(shown(&["127.0.0.1:1", "192.168.0.1:1"]), "192.168.0.1:1");
        assert_eq!(shown(&["127.0.0.1:1"]), "127.0.0.1:1");
    }

    #[test]
    fn blocked_udp_is_reported() {
        assert_eq!(udp_blocked(&[]), None);
        let found = udp_blocked(&[member_at("a", &["10.0.0.1:8081"])]).unwrap();
        assert_eq!(
            found.what,
            "the network allows TCP but blocks UDP: a at 10.0.0.1:8081 responds only over TCP"
        );
        assert!(found.fix.unwrap().contains("sudo ufw allow 8081/udp"));
    }

    #[test]
    fn transport_that_peers_cannot_connect_over_is_reported() {
        let attempt = |peer: &str, udp: bool| Sight {
            peer: peer.to_owned(),
            address: "192.0.2.1:9001".parse().unwrap(),
            reach: Reach { udp, tcp: true },
        };
        assert!(reached(&[]).is_empty());
        let [udp, tcp] = &reached(&[attempt("a", true), attempt("b", false)])[..] else { panic!("two") };
        assert!(udp.what.starts_with("b cannot open a connection to this node over UDP at 192.0.2.1:9001"));
        assert!(udp.fix.as_ref().unwrap().ends_with("sudo ufw allow 9001/udp"));
        assert_eq!(tcp.what, "a and b reach this node over TCP at 192.0.2.1:9001");
        assert!(reached(&[attempt("a", true)])[0].what.starts_with("a reaches this node"));
    }

    #[test]
    fn typo_in_links_file_is_reported_with_a_suggestion() {
        let file = Path::new("links.toml");
        assert_eq!(unmet(&[], &["ground"], file), None);
        let found = unmet(&["gruond".to_owned()], &["rover", "ground"], file).unwrap();
        assert_eq!(found.what, "links.toml names gruond, but no known node has that name");
        assert!(found.fix.unwrap().starts_with("if gruond is a typo for ground"));
        assert!(
            unmet(&["moon".to_owned()], &["ground"], file).unwrap().fix.unwrap().contains("orbweave nodes")
        );
    }

    #[test]
    fn advertising_only_loopback_is_reported_if_members_are_remote() {
        let at = |text: &str| [text.parse::<SocketAddr>().unwrap()];
        let (near, far) = (at("127.0.0.1:8081"), at("10.0.0.1:8081"));
        assert_eq!(advertised(&near, &near), None);
        assert_eq!(advertised(&far, &far), None);
        assert_eq!(advertised(&near, &[]), None, "there are no other members yet");
        assert!(advertised(&near, &far).unwrap().fix.unwrap().ends_with("--forget listen"));
    }
}
