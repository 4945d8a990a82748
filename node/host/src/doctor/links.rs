//! The ways between this node and the others.

use super::{restart_with, some_of};
use orbweave_api::finding::Finding;
use orbweave_input::address::is_private;
use orbweave_input::nearest;
use orbweave_model::NodeId;
use orbweave_net::Reach;
use std::net::SocketAddr;
use std::path::Path;

/// A member that is sought, and where.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sought {
    /// The member.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Where it was, by all that is known.
    pub addresses: Vec<SocketAddr>,
}

/// What a peer saw when it tried to reach this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sight {
    /// The peer's name.
    pub peer: String,
    /// Where it tried.
    pub address: SocketAddr,
    /// What got through.
    pub reach: Reach,
}

/// Addresses of one node shown in a sentence.
const ADDRESSES_SHOWN: usize = 3;

/// Nodes of which one command names the new address: those that are shown.
const PEERS_NAMED: usize = 3;

/// The addresses of a peer in the order to show them: public ones first, and loopback only if there is
/// nothing else, because every node that listens on all interfaces publishes it.
pub(crate) fn public_first(mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    addresses.sort_unstable_by_key(|address| (is_private(address.ip()), *address));
    addresses.dedup();
    if addresses.iter().any(|address| !address.ip().is_loopback()) {
        addresses.retain(|address| !address.ip().is_loopback());
    }
    addresses
}

fn places(addresses: &[SocketAddr]) -> String {
    let shown: Vec<String> = addresses.iter().take(ADDRESSES_SHOWN).map(ToString::to_string).collect();
    shown.join(" or ")
}

fn whom(sought: &[Sought]) -> String {
    let all: Vec<String> = sought.iter().map(|s| format!("{} at {}", s.name, places(&s.addresses))).collect();
    some_of(&all)
}

/// Members that do not answer where they were. With nobody linked, this node is cut off.
pub fn unreached(sought: &[Sought], linked: usize) -> Option<Finding> {
    unreached_through(sought, linked, None)
}

/// The same for a node that may use an HTTP proxy.
pub(crate) fn unreached_through(sought: &[Sought], linked: usize, proxy: Option<&str>) -> Option<Finding> {
    let (first, more) = sought.split_first()?;
    let others = more.iter().take(PEERS_NAMED - 1);
    let peers = others.fold(format!("--peer {}@IP:PORT", first.node), |peers, other| {
        format!("{peers} --peer {}@IP:PORT", other.node)
    });
    let whose = if more.is_empty() { "it runs and has" } else { "they run and have" };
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
        "{network}if {whose} another address now: {} (`orbweave status` there lists its addresses; \
         if this site allows only port 443, PORT is that node's --fallback-port)",
        restart_with(&peers)
    );
    let whom = whom(sought);
    Some(if linked == 0 {
        Finding::error("unreached", format!("no other member is reached; sought in vain: {whom}"), fix)
    } else {
        Finding::warning("unreached", format!("sought in vain: {whom} (linked members: {linked})"), fix)
    })
}

/// Members that turn this node away, by name, and why the first one does.
pub fn turned_away(members: &[String], why: &str) -> Option<Finding> {
    members.first()?;
    let what = format!("turned away by {}: {why}", some_of(members));
    let fix = "on a member: orbweave ticket create; then here: \
               orbweave down && orbweave join TICKET --new-key --name NAME -d";
    Some(Finding::error("refused", what, fix))
}

/// Members that are held for dead.
pub fn down(members: &[Sought]) -> Option<Finding> {
    members.first()?;
    let what = format!("held for dead by those that watch it: {}", whom(members));
    Some(Finding::warning("member-down", what, "on its machine: orbweave doctor"))
}

/// Members that answer over TCP and not over UDP.
pub fn udp_blocked(blocked: &[Sought]) -> Option<Finding> {
    let first = blocked.first()?;
    let port = first.addresses.first().map_or(0, SocketAddr::port);
    let what = format!("the network lets TCP pass and UDP not: {} answers over TCP alone", whom(blocked));
    let fix = format!("let UDP pass to port {port}, here and there, as with {}", open_port(port, "udp"));
    Some(Finding::error("udp-blocked", what, fix))
}

fn open_port(port: u16, transport: &str) -> String {
    format!("sudo ufw allow {port}/{transport}")
}

/// Whether others reach this node, by transport, as those tell that were asked to try.
pub fn reached(sights: &[Sight]) -> Vec<Finding> {
    let Some(first) = sights.first() else { return Vec::new() };
    let one = |code: &str, transport: &str, what_for: &str, passes: fn(&Reach) -> bool| {
        let (yes, no): (Vec<&Sight>, Vec<&Sight>) = sights.iter().partition(|sight| passes(&sight.reach));
        let names = |those: &[&Sight]| some_of(&those.iter().map(|s| s.peer.clone()).collect::<Vec<_>>());
        let shown = no.first().map_or(first.address, |sight| sight.address);
        let (upper, port) = (transport.to_uppercase(), shown.port());
        if no.is_empty() {
            let verb = if yes.len() == 1 { "reaches" } else { "reach" };
            return Finding::ok(code, format!("{} {verb} this node over {upper} at {shown}", names(&yes)));
        }
        let what = format!(
            "{} cannot begin a connection to this node over {upper} at {shown}: {what_for}",
            names(&no)
        );
        Finding::warning(code, what, format!("let it in here, as with {}", open_port(port, transport)))
    };
    vec![
        one(
            "reach-udp",
            "udp",
            "members that it cannot dial itself need hole punching or a relay",
            |reach| reach.udp,
        ),
        one("reach-tcp", "tcp", "it finds new members and hears news later", |reach| reach.tcp),
    ]
}

/// Where this node says that it can be reached, and where the others are.
pub fn advertised(own: &[SocketAddr], others: &[SocketAddr]) -> Option<Finding> {
    let is_near = |address: &SocketAddr| address.ip().is_loopback();
    let is_hidden = !own.is_empty() && own.iter().all(is_near) && others.iter().any(|other| !is_near(other));
    is_hidden.then(|| {
        let what =
            format!("this node names {} alone as its address, which no other machine reaches", places(own));
        Finding::warning("address", what, restart_with("--forget listen"))
    })
}

/// Linked members that did not answer a question.
pub fn silent(members: &[String]) -> Option<Finding> {
    members.first()?;
    let what = format!(
        "linked to {}, and no answer comes from there: requests that go this way wait until their time is over",
        some_of(members)
    );
    let fix =
        "see whether the network between the two machines loses UDP packets; other members may reach it";
    Some(Finding::warning("silent", what, fix))
}

/// Satellites for which nobody can tell when they are in reach.
pub fn stationless(satellites: &[String]) -> Option<Finding> {
    satellites.first()?;
    let verb = if satellites.len() == 1 { "has an orbit" } else { "have orbits" };
    let what = format!("{} {verb}, and no node has a site: nobody knows when to call", some_of(satellites));
    let fix = format!("on a ground station: {}, where FILE has its site", restart_with("--contacts FILE"));
    Some(Finding::warning("contacts", what, fix))
}

/// A file of emulated links that was changed and cannot be read.
pub fn unread(why: &str, file: &Path) -> Finding {
    let what = format!("the links are as {} said before its last change: {why}", file.display());
    Finding::warning("emulated-links", what, "correct the file; it is read anew by itself")
}

/// Who is named in a file of emulated links, and is no member here.
pub fn unmet(names: &[String], members: &[&str], file: &Path) -> Option<Finding> {
    let name = names.first()?;
    let what = format!("{} names {}, and no node here is called so", file.display(), some_of(names));
    let fix = match nearest(name, members.iter().copied()) {
        Some(meant) => format!("if {meant} is meant by {name}, write that; the file is read anew by itself"),
        None => "let it join, or correct the name: see `orbweave nodes`".to_owned(),
    };
    Some(Finding::warning("emulated-links", what, fix))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sought(name: &str, addresses: &[&str]) -> Sought {
        let addresses = addresses.iter().map(|a| a.parse().unwrap()).collect();
        Sought { node: NodeId([7; 32]), name: name.to_owned(), addresses }
    }

    #[test]
    fn who_is_sought_in_vain_is_named_with_its_addresses_and_the_way_to_it() {
        assert_eq!(unreached(&[], 0), None);
        let both = [sought("a", &["10.0.0.1:8081"]), sought("c", &["10.0.0.3:8081", "[::1]:8081"])];
        let found = unreached(&both, 0).unwrap();
        assert_eq!(
            found.what,
            "no other member is reached; sought in vain: a at 10.0.0.1:8081 and c at 10.0.0.3:8081 or [::1]:8081"
        );
        let command = format!("orbweave down && orbweave up -d --peer {}@IP:PORT --peer", NodeId([7; 32]));
        assert!(found.fix.unwrap().contains(&command));
        assert_eq!(unreached(&both, 2).unwrap().level, orbweave_api::finding::Level::Warning);
        assert_eq!(unreached(&both, 0).unwrap().fix.unwrap().matches("--peer ").count(), 2);
    }

    #[test]
    fn the_fix_for_unreached_members_names_the_proxy_or_suggests_one() {
        let fix =
            |proxy| unreached_through(&[sought("a", &["192.0.2.1:443"])], 0, proxy).unwrap().fix.unwrap();
        assert!(fix(Some("http://proxy:3128")).starts_with("check that the proxy http://proxy:3128 "));
        assert!(fix(None).contains("HTTPS_PROXY at each start") && fix(None).contains("--fallback-port"));
    }

    #[test]
    fn public_addresses_are_shown_first_and_loopback_only_alone() {
        let shown = |addresses: &[&str]| places(&public_first(sought("a", addresses).addresses));
        assert_eq!(
            shown(&["10.0.0.1:1", "127.0.0.1:1", "10.0.0.2:1", "10.0.0.1:1", "172.17.0.1:1", "192.0.2.1:1"]),
            "192.0.2.1:1 or 10.0.0.1:1 or 10.0.0.2:1"
        );
        assert_eq!(shown(&["127.0.0.1:1", "192.168.0.1:1"]), "192.168.0.1:1");
        assert_eq!(shown(&["127.0.0.1:1"]), "127.0.0.1:1");
    }

    #[test]
    fn a_network_that_lets_no_udp_pass_is_named() {
        assert_eq!(udp_blocked(&[]), None);
        let found = udp_blocked(&[sought("a", &["10.0.0.1:8081"])]).unwrap();
        assert_eq!(
            found.what,
            "the network lets TCP pass and UDP not: a at 10.0.0.1:8081 answers over TCP alone"
        );
        assert!(found.fix.unwrap().contains("sudo ufw allow 8081/udp"));
    }

    #[test]
    fn a_transport_over_which_others_do_not_come_in_is_named() {
        let sight = |peer: &str, udp: bool| Sight {
            peer: peer.to_owned(),
            address: "192.0.2.1:9001".parse().unwrap(),
            reach: Reach { udp, tcp: true },
        };
        assert!(reached(&[]).is_empty());
        let [udp, tcp] = &reached(&[sight("a", true), sight("b", false)])[..] else { panic!("two") };
        assert!(udp.what.starts_with("b cannot begin a connection to this node over UDP at 192.0.2.1:9001"));
        assert!(udp.fix.as_ref().unwrap().ends_with("sudo ufw allow 9001/udp"));
        assert_eq!(tcp.what, "a and b reach this node over TCP at 192.0.2.1:9001");
        assert!(reached(&[sight("a", true)])[0].what.starts_with("a reaches this node"));
    }

    #[test]
    fn a_slip_in_a_file_of_links_is_named_with_what_was_meant() {
        let file = Path::new("links.toml");
        assert_eq!(unmet(&[], &["ground"], file), None);
        let found = unmet(&["gruond".to_owned()], &["rover", "ground"], file).unwrap();
        assert_eq!(found.what, "links.toml names gruond, and no node here is called so");
        assert!(found.fix.unwrap().starts_with("if ground is meant by gruond"));
        assert!(
            unmet(&["moon".to_owned()], &["ground"], file).unwrap().fix.unwrap().contains("orbweave nodes")
        );
    }

    #[test]
    fn loopback_alone_is_no_address_for_other_machines() {
        let at = |text: &str| [text.parse::<SocketAddr>().unwrap()];
        let (near, far) = (at("127.0.0.1:8081"), at("10.0.0.1:8081"));
        assert_eq!(advertised(&near, &near), None);
        assert_eq!(advertised(&far, &far), None);
        assert_eq!(advertised(&near, &[]), None, "nobody is there yet");
        assert!(advertised(&near, &far).unwrap().fix.unwrap().ends_with("--forget listen"));
    }
}
