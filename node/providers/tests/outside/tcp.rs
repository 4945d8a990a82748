//! Tests of outbound TCP connections, without a guest.

use crate::names::{LOOPBACK, node, tcp};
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
