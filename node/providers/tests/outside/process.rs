//! Test helpers that run real servers on loopback and generate a steady write load on a store.

use crate::names::node_with;
use orbweave_model::uses::{StoreUse, Uses};
use orbweave_providers::NodeProviders;
use orbweave_wasm::Store;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

pub const OPERATION_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time for a store to resume serving after its server has recovered.
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(5);

/// Returns a free port below the ephemeral range, so that it is still free when a server restarts.
pub fn free_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let first = 14_000 + (std::process::id() % 20) as u16 * 250;
    let ports = std::iter::repeat_with(|| first + NEXT.fetch_add(1, Relaxed));
    ports.into_iter().find(|port| std::net::TcpListener::bind(("127.0.0.1", *port)).is_ok()).unwrap()
}

/// Waits until a condition holds.
pub async fn wait_until(description: &str, mut condition: impl AsyncFnMut() -> bool) {
    let started = Instant::now();
    while !condition().await {
        assert!(started.elapsed() < 6 * OPERATION_TIMEOUT, "timed out waiting for {description}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// A server process with its own temporary directory. Killed when dropped.
pub struct Process {
    pub port: u16,
    command: Command,
    child: Child,
    _directory: tempfile::TempDir,
}

impl Process {
    /// Runs the command `line` in a new directory, after writing `config` to a file named `config`. Waits
    /// until the server listens on `port`.
    pub async fn start(line: &str, config: &str, port: u16) -> Self {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("config"), config).unwrap();
        let mut words = line.split_whitespace();
        let mut command = Command::new(words.next().unwrap());
        command.args(words).current_dir(directory.path()).stdout(Stdio::null()).stderr(Stdio::null());
        let process = Self { port, child: command.spawn().unwrap(), command, _directory: directory };
        process.wait_until_listening().await;
        process
    }

    pub fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Suspends the process without closing its connections, simulating a hung machine.
    pub fn freeze(&self) {
        rustix::process::kill_process(
            rustix::process::Pid::from_child(&self.child),
            rustix::process::Signal::STOP,
        )
        .unwrap();
    }

    pub async fn restart(&mut self) {
        self.kill();
        self.child = self.command.spawn().unwrap();
        self.wait_until_listening().await;
    }

    async fn wait_until_listening(&self) {
        let connects = async || tokio::net::TcpStream::connect(("127.0.0.1", self.port)).await.is_ok();
        wait_until(&format!("{:?}", self.command), connects).await;
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Returns a comma-separated list of the servers' `127.0.0.1:PORT` addresses.
pub fn hosts(servers: &[Process]) -> String {
    servers.iter().map(|server| format!("127.0.0.1:{}", server.port)).collect::<Vec<_>>().join(",")
}

/// A node that may connect only to 127.0.0.1, and trusts the test certificates.
pub struct TestNode {
    pub providers: NodeProviders,
    secrets: tempfile::TempDir,
}

impl TestNode {
    pub fn new() -> Self {
        let secrets = tempfile::tempdir().unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(crate::server::certificate("root.pem")).unwrap()).unwrap();
        let names = ["localhost", "s3.test", "photos.s3.test"].map(|name| (name, "127.0.0.1"));
        let (providers, _) = node_with(&names, &["127.0.0.1/32"], |options| {
            (options.secrets, options.roots) = (secrets.path().to_owned(), Some(roots));
        });
        Self { providers, secrets }
    }

    /// Writes the login file and returns its name. `rest` is appended after the `for:` line.
    pub fn login(&self, url: &str, rest: &str) -> Option<String> {
        write_private(&self.secrets.path().join("login"), &format!("{url}\nfor: *\n{rest}"));
        Some("login".to_owned())
    }

    pub fn store(&self, url: &str, secret: Option<String>) -> Arc<dyn Store> {
        let (mut store, mut uses) = (StoreUse::default(), Uses::default());
        (store.url, store.secret) = (Some(url.to_owned()), secret);
        uses.stores.insert("sessions".to_owned(), store);
        crate::redis::sessions(&self.providers.grant("shop", &uses))
    }
}

pub fn write_private(path: &Path, text: &str) {
    std::fs::write(path, text).unwrap();
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600)).unwrap();
}

/// Returns all keys of a store, in listing order.
pub async fn all_keys(store: &dyn Store) -> Vec<String> {
    let (mut keys, mut from) = (Vec::new(), None);
    loop {
        let (page, next) = store.keys(from, OPERATION_TIMEOUT).await.unwrap();
        keys.extend(page);
        from = next;
        if from.is_none() {
            return keys;
        }
    }
}

/// The result and timing of a write to a unique key.
pub struct Write {
    pub key: String,
    pub result: Result<(), String>,
    started: Instant,
    ended: Instant,
}

impl Write {
    /// Returns whether the write's result is consistent with it having been applied `times` times.
    pub fn is_consistent_with(&self, times: u64) -> bool {
        match &self.result {
            Ok(()) => times == 1,
            Err(error) if error.contains("may have been written") => times <= 1,
            Err(_) => times == 0,
        }
    }
}

/// Issues 200 writes per second before, during and after `fault`, a future that completes once the server has
/// recovered. Asserts that writes resume in time.
pub async fn writes_during(
    name: &str,
    write: impl Fn(String) -> orbweave_wasm::Later<()>,
    fault: impl Future<Output = ()>,
) -> Vec<Write> {
    write(format!("{name}-first")).await.unwrap();
    let (mut ticks, mut writes) = (tokio::time::interval(Duration::from_millis(5)), JoinSet::new());
    let load = async {
        for number in 0.. {
            ticks.tick().await;
            let (key, started) = (format!("{name}-{number}"), Instant::now());
            let write = write(key.clone());
            writes.spawn(async move {
                let result = write.await;
                Write { key, result, started, ended: Instant::now() }
            });
        }
    };
    let script = async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        fault.await;
        let recovered = Instant::now();
        tokio::time::sleep(RECOVERY_TIME_MAX + Duration::from_millis(500)).await;
        recovered
    };
    let recovered = tokio::select! { () = load => unreachable!(), recovered = script => recovered };
    let writes = writes.join_all().await;
    // Writes have resumed at the first write after which none fails.
    let last_failed = writes.iter().filter(|write| write.result.is_err()).max_by_key(|write| write.started);
    let later =
        writes.iter().filter(|write| write.started > last_failed.map_or(recovered, |failed| failed.started));
    let resumed = later.map(|write| write.ended).min().map(|ended| ended - recovered);
    let failed = writes.iter().filter(|write| write.result.is_err()).count();
    println!("{name}: {} writes, {failed} failed; resumed {resumed:.2?} after the server", writes.len());
    assert!(
        resumed.is_some_and(|after| after < RECOVERY_TIME_MAX),
        "{:?}",
        last_failed.map(|write| &write.result)
    );
    writes
}
