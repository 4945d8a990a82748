//! Tests of secret placeholders in outbound requests.

use crate::names::{LOOPBACK, http, node_with};
use crate::server::{Server, certificate};
use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt, Empty};
use orbweave_model::uses::SecretUse;
use orbweave_providers::Secrets;
use orbweave_wasm::{Later, Timeouts};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::sync::Arc;
use std::time::Duration;

/// A secret source that has a value for every name.
struct AllSecrets;

impl Secrets for AllSecrets {
    fn get(&self, name: &str) -> Option<Arc<str>> {
        Some(format!("value-of-{name}").into())
    }

    fn wait(&self, name: &str) -> Later<Arc<str>> {
        Box::pin(std::future::ready(Ok(self.get(name).unwrap())))
    }
}

#[tokio::test]
async fn placeholder_is_substituted_only_for_listed_hosts_and_plain_http_requires_opt_in() {
    let servers = [Server::start_tls().await, Server::start_tls().await, Server::start().await];
    let hosts = servers.each_ref().map(|server| format!("localhost:{}", server.port));
    let [api, other, plain] = &hosts;
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(certificate("root.pem")).unwrap()).unwrap();
    let (node, _) = node_with(&[("localhost", "127.0.0.1")], &[LOOPBACK], |options| {
        (options.roots, options.sealed) = (Some(roots), Some(Arc::new(AllSecrets) as _));
    });
    let (mut uses, mut used) = (http(&hosts), SecretUse::default());
    used.hosts = vec![api.parse().unwrap(), plain.parse().unwrap()];
    uses.secrets.insert("token".into(), used.clone());
    used.plain_http = true;
    uses.secrets.insert("lax".into(), used.clone());
    used.header = Some("X-Api-Key".into());
    uses.secrets.insert("key".into(), used);
    let providers = node.grant("shop", &uses);
    let (config, client) = (providers.config.unwrap(), providers.http.unwrap());
    assert_eq!((config.get("token").as_deref(), config.get("foreign")), (Some("~secret~token~"), None));
    let echo_header = async |scheme: &str, host: &str, header: &str| {
        let request =
            Request::get(format!("{scheme}://{host}/authorization")).header("authorization", header);
        let request = request.body(Empty::<Bytes>::new().map_err(|e| match e {}).boxed_unsync()).unwrap();
        let response = client.send(request, Timeouts::each(Duration::from_secs(10))).await;
        Ok::<_, String>(response.map_err(|e| e.why.unwrap())?.into_body().collect().await.unwrap().to_bytes())
    };
    assert!(echo_header("https", other, "~secret~token~").await.unwrap_err().contains("only to the `hosts`"));
    assert!(echo_header("http", plain, "~secret~token~").await.unwrap_err().contains("plainHttp"));
    assert!(echo_header("https", api, "~secret~key~").await.unwrap_err().contains("`header: authorization`"));
    assert!(servers.iter().all(|server| server.connections() == 0));
    let filled = echo_header("https", api, "Bearer ~secret~token~, ~secret~foreign~ ~secret~").await;
    assert_eq!(filled.unwrap(), "Bearer value-of-token, ~secret~foreign~ ~secret~");
    assert_eq!(echo_header("http", plain, "~secret~lax~").await.unwrap(), "value-of-lax");
}
