//! Tests of the grants for sockets, without a guest.

use crate::names::{LOOPBACK, node, node_with, tcp};
use orbweave_wasm::{LookupError, Providers};
use std::net::IpAddr;
use std::time::Duration;

async fn look_up(providers: &Providers, host: &str) -> Result<Vec<IpAddr>, LookupError> {
    let timeout = Duration::from_millis(200);
    providers.network.as_ref().unwrap().look_up(host.to_owned(), timeout).await
}

fn may_connect(providers: &Providers, address: &str) -> bool {
    providers.network.as_ref().unwrap().may_connect(address.parse().unwrap())
}

#[tokio::test]
async fn only_listed_hosts_resolve_and_only_their_addresses_are_allowed() {
    let names = [("db.test", "127.0.0.5"), ("other.test", "127.0.0.6"), ("metadata.test", "169.254.169.254")];
    let (node, _) = node(&names, &[LOOPBACK]);
    let named = [
        "db.test:5432",
        "10.0.0.1:443",
        "169.254.169.254:443",
        "[::1]:443",
        "metadata.test:80",
        "never.test:1",
        "gone.test:1",
    ];
    let providers = node.grant("shop", &tcp(&named.map(str::to_owned)));
    assert!(!may_connect(&providers, "127.0.0.5:5432"), "the host has not been resolved yet");
    assert_eq!(look_up(&providers, "db.test").await, Ok(vec!["127.0.0.5".parse().unwrap()]));
    assert!(may_connect(&providers, "127.0.0.5:5432") && may_connect(&providers, "[::ffff:127.0.0.5]:5432"));
    for denied in ["127.0.0.5:5433", "127.0.0.5:0", "127.0.0.6:5432", "10.0.0.1:80", "10.0.0.2:443"] {
        assert!(!may_connect(&providers, denied), "{denied}");
    }
    assert!(may_connect(&providers, "10.0.0.1:443"), "the manifest lists this address");
    for never in ["169.254.169.254:443", "[::1]:443"] {
        assert!(!may_connect(&providers, never), "{never}");
    }
    for (host, expected) in [
        ("other.test", LookupError::Denied),
        ("metadata.test", LookupError::Denied),
        ("never.test", LookupError::Unavailable),
        ("gone.test", LookupError::Unknown),
    ] {
        assert_eq!(look_up(&providers, host).await, Err(expected), "{host}");
    }
    assert!(!may_connect(&providers, "169.254.169.254:80"));
}

#[tokio::test]
async fn hanging_lookups_of_one_workload_do_not_block_other_workloads() {
    let (node, _) = node(&[("db.test", "127.0.0.5")], &[LOOPBACK]);
    let uses = tcp(&["never.test:1", "db.test:1"].map(str::to_owned));
    let (greedy, other) = (node.grant("greedy", &uses), node.grant("other", &uses));
    for _ in 0..orbweave_providers::limit::LOOKUPS_EACH_MAX {
        assert_eq!(look_up(&greedy, "never.test").await, Err(LookupError::Unavailable));
    }
    // The timed-out lookups still occupy threads.
    assert_eq!(look_up(&greedy, "db.test").await, Err(LookupError::Unavailable));
    assert!(look_up(&other, "db.test").await.is_ok());
}

#[tokio::test]
async fn udp_destinations_follow_the_address_policy_and_grant_no_tcp() {
    let (node, _) = node(&[("plc.test", "127.0.0.5"), ("private.test", "10.0.0.2")], &[LOOPBACK]);
    let mut uses = tcp(&["plc.test:80".to_owned()]);
    uses.udp = ["plc.test:502", "private.test:502", "10.0.0.1:502"].map(|text| text.parse().unwrap()).into();
    let providers = node.grant("poller", &uses);
    let may_send = |to: &str| providers.network.as_ref().unwrap().is_udp_destination(to.parse().unwrap());
    assert_eq!(look_up(&providers, "plc.test").await, Ok(vec!["127.0.0.5".parse().unwrap()]));
    assert_eq!(look_up(&providers, "private.test").await, Err(LookupError::Denied));
    assert!(may_send("127.0.0.5:502") && may_send("10.0.0.1:502") && may_connect(&providers, "127.0.0.5:80"));
    assert!(
        !may_send("127.0.0.5:80") && !may_send("10.0.0.2:502") && !may_connect(&providers, "127.0.0.5:502")
    );
}

#[tokio::test]
async fn listening_needs_the_manifest_and_the_node() {
    let ports = |texts: [&str; 2]| texts.map(|text| text.parse().unwrap()).into();
    let (node, _) = node_with(&[], &[], |options| options.listen_ports = ports(["5005/udp", "5005/tcp"]));
    let mut uses = tcp(&[]);
    uses.listen = ports(["5005/udp", "9000/tcp"]);
    let network = node.grant("receiver", &uses).network.unwrap();
    let check = |port: &str| network.check_listen(port.parse().unwrap());
    assert_eq!(check("5005/udp"), Ok(()));
    assert!(check("5005/tcp").unwrap_err().contains("listen: [5005/tcp]"));
    assert!(check("9000/tcp").unwrap_err().contains("--allow-listen 9000/tcp"));
}
