//! Certificate authorities on loopback: pebble, and one that only refuses.

use super::fixture;
use crate::support::{allocate_four, secs, wait_for};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::process::{Child, Command};

/// The flag that lets a node reach these servers.
pub const ALLOW_LOOPBACK: &str = "--allow-network=127.0.0.1/32";

/// Returns the flags of `cert order` for a directory on loopback.
pub fn directory_flags(port: u16, path: &str) -> String {
    format!("--directory https://127.0.0.1:{port}/{path} --ca-root {}", fixture("root.pem").display())
}

/// pebble, with a DNS server that resolves every name to 127.0.0.1.
pub struct Pebble {
    /// The flags of `cert order`.
    pub flags: String,
    /// The root of the certificates that it issues.
    pub root: PathBuf,
    log: PathBuf,
    _processes: [Child; 2],
}

impl Pebble {
    /// Starts a CA that sends its challenges to `http_port`. `settings` are added to its configuration.
    pub async fn start(dir: &Path, http_port: u16, mut settings: Value) -> Self {
        let port = allocate_four();
        let [api, management, dns, dns_management] = [0, 1, 2, 3].map(|n| format!("127.0.0.1:{}", port + n));
        let [config, log, root] = ["pebble.json", "pebble.log", "pebble.pem"].map(|name| dir.join(name));
        let common = json!({
            "listenAddress": api, "managementListenAddress": management, "httpPort": http_port,
            "certificate": fixture("service.pem"), "privateKey": fixture("service.key"),
        });
        settings.as_object_mut().unwrap().extend(common.as_object().unwrap().clone());
        std::fs::write(&config, json!({ "pebble": settings }).to_string()).unwrap();
        let mut resolver = Command::new("pebble-challtestsrv");
        resolver.args(["-dns01", &dns, "-management", &dns_management]).stdout(Stdio::null());
        resolver.args(["-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv6="]);
        let mut ca = Command::new("pebble");
        ca.args(["-strict", "-dnsserver", &dns, "-config"]).arg(config).stdout(File::create(&log).unwrap());
        // Every order is validated. The client gives up after three rejected nonces in a row.
        ca.envs([("PEBBLE_VA_NOSLEEP", "1"), ("PEBBLE_AUTHZREUSE", "0"), ("PEBBLE_WFE_NONCEREJECT", "1")]);
        let processes = [resolver, ca].map(|mut command| command.kill_on_drop(true).spawn().unwrap());
        wait_for("pebble serves its root", secs(60), async || {
            tokio::net::TcpStream::connect(&dns_management).await.ok()?;
            let mut curl = Command::new("curl");
            curl.args(["-sf", "--noproxy", "*", "--cacert"]).arg(fixture("root.pem")).arg("-o").arg(&root);
            curl.arg(format!("https://{management}/roots/0")).status().await.unwrap().success().then_some(())
        })
        .await;
        Self { flags: directory_flags(port, "dir"), root, log, _processes: processes }
    }

    /// Returns the number of orders, and of issued certificates.
    pub fn counts(&self) -> (usize, usize) {
        let log = std::fs::read_to_string(&self.log).unwrap();
        (log.matches("Added order").count(), log.matches("Issued certificate serial").count())
    }
}

/// Starts a CA whose directory `limited` leads to a rate limit, and `malformed` to an invalid URL. Returns its port.
pub async fn start_refusing_ca() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let chain = vec![CertificateDer::from_pem_file(fixture("service.pem")).unwrap()];
    let key = PrivateKeyDer::from_pem_file(fixture("service.key")).unwrap();
    let config = config.unwrap().with_no_client_auth().with_single_cert(chain, key).unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let url = move |path: &str| format!("https://127.0.0.1:{port}/{path}");
    let directory =
        move |nonce| json!({ "newNonce": nonce, "newAccount": url("account"), "newOrder": url("order") });
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let (Ok(mut stream), mut request) = (acceptor.accept(socket).await, Vec::new()) else { continue };
            while !request.ends_with(b"\r\n\r\n") {
                request.push(stream.read_u8().await.unwrap());
            }
            let limit = json!({ "type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many \u{1b}orders" });
            let (status, body) = match String::from_utf8_lossy(&request).split(' ').nth(1).unwrap() {
                "/limited" => (200, directory(url("nonce"))),
                "/malformed" => (200, directory("no URL".to_owned())),
                "/order" => (429, limit),
                _ => (200, json!({})),
            };
            let (body, account) = (body.to_string(), url("account/1"));
            let response = format!(
                "HTTP/1.1 {status} X\r\nconnection: close\r\nreplay-nonce: n\r\nlocation: {account}\r\n\
                 retry-after: {}\r\ncontent-length: {}\r\n\r\n{body}",
                u64::MAX,
                body.len()
            );
            let _ = stream.write_all(response.as_bytes()).await;
            let _ = stream.read_to_end(&mut Vec::new()).await;
        }
    });
    port
}
