//! Tests of Redis and NATS at a site that reaches them only through its proxy.

use crate::http::start_proxy;
use crate::names::node_with;
use crate::nats::Nats;
use crate::process::write_private;
use crate::redis::{Redis, sessions};
use orbweave_model::uses::{StoreUse, Uses};
use orbweave_providers::ProxySettings;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(10);

#[orbweave_requires::requires("tinyproxy", "redis-server", "nats-server")]
#[tokio::test]
async fn stores_are_reached_through_the_proxy_by_a_name_that_only_it_resolves() {
    let (dir, redis, nats) = (tempfile::tempdir().unwrap(), Redis::start(), Nats::start());
    let (_proxy, port) = start_proxy(dir.path()).await;
    for (scheme, user, server, path) in
        [("redis", "", redis.port, ""), ("nats", "me", nats.port, "/sessions")]
    {
        let login = format!("{scheme}://{user}:battery-staple@localhost:{server}\nfor: shop\n");
        write_private(&dir.path().join(scheme), &login);
        let (mut store, mut uses) = (StoreUse::default(), Uses::default());
        (store.url, store.secret) =
            (Some(format!("{scheme}://localhost:{server}{path}")), Some(scheme.to_owned()));
        uses.stores.insert("sessions".to_owned(), store);
        let behind_proxy = |login: &str| {
            let settings = ProxySettings::builder().all(format!("http://{login}@127.0.0.1:{port}"));
            let (node, _) = node_with(&[], &[], |options| {
                (options.proxy, options.secrets) = (Some(settings.build()), dir.path().to_owned());
            });
            node.grant("shop", &uses)
        };
        let (providers, started) = (behind_proxy("user:secret"), Instant::now());
        let (store, value) = (sessions(&providers), Some(vec![7; 300_000]));
        while let Err(reason) = store.set(vec![("a".into(), value.clone())], TIMEOUT).await {
            assert!(started.elapsed() < TIMEOUT, "{scheme}: {reason}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        assert!(store.get(vec!["a".into()], TIMEOUT).await.unwrap() == [value], "{scheme}");

        let stranger = behind_proxy("user:wrong");
        let refusal = sessions(&stranger).get(vec!["a".into()], TIMEOUT).await.unwrap_err();
        assert!(refusal.contains("the proxy responded with 40"), "{scheme}: {refusal}");
    }
}
