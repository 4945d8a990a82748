//! Real servers on loopback, and a steady load of writes for a store.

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

pub const SOON: Duration = Duration::from_secs(10);
/// A store must serve again so soon after its server does.
const RESUMES_WITHIN: Duration = Duration::from_secs(5);

/// A port below the ephemeral range, so that it is still free when a server restarts.
pub fn free_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let first = 14_000 + (std::process::id() % 20) as u16 * 250;
    let ports = std::iter::repeat_with(|| first + NEXT.fetch_add(1, Relaxed));
    ports.into_iter().find(|port| std::net::TcpListener::bind(("127.0.0.1", *port)).is_ok()).unwrap()
}

/// Waits until a condition holds.
pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let started = Instant::now();
    while !holds().await {
        assert!(started.elapsed() < 6 * SOON, "timed out waiting for {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// A server with a directory of its own. It ends with this value.
pub struct Process {
    pub port: u16,
    command: Command,
    child: Child,
    _directory: tempfile::TempDir,
}

impl Process {
    /// Starts a command line in a directory that has `config` in the file of that name.
    pub async fn start(line: &str, config: &str, port: u16) -> Self {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("config"), config).unwrap();
        let mut words = line.split_whitespace();
        let mut command = Command::new(words.next().unwrap());
        command.args(words).current_dir(directory.path()).stdout(Stdio::null()).stderr(Stdio::null());
        let process = Self { port, child: command.spawn().unwrap(), command, _directory: directory };
        process.listens().await;
        process
    }

    pub fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Stops it without closing its connections, as when its machine hangs.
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
        self.listens().await;
    }

    async fn listens(&self) {
        let connects = async || tokio::net::TcpStream::connect(("127.0.0.1", self.port)).await.is_ok();
        until(&format!("{:?}", self.command), connects).await;
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// `127.0.0.1:PORT` of each, with commas between.
pub fn hosts(servers: &[Process]) -> String {
    servers.iter().map(|server| format!("127.0.0.1:{}", server.port)).collect::<Vec<_>>().join(",")
}

/// A node that may reach 127.0.0.1 alone, and trusts the tests' certificates.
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

    /// Writes the login file, and returns its name. `rest` follows the line with its workloads.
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

/// All keys of a store, in the order of its pages.
pub async fn all_keys(store: &dyn Store) -> Vec<String> {
    let (mut keys, mut from) = (Vec::new(), None);
    loop {
        let (page, next) = store.keys(from, SOON).await.unwrap();
        keys.extend(page);
        from = next;
        if from.is_none() {
            return keys;
        }
    }
}

/// A write to a key of its own.
pub struct Write {
    pub key: String,
    pub result: Result<(), String>,
    started: Instant,
    ended: Instant,
}

impl Write {
    /// Whether a server may hold it so many times.
    pub fn allows(&self, times: u64) -> bool {
        match &self.result {
            Ok(()) => times == 1,
            Err(error) if error.contains("may have been written") => times <= 1,
            Err(_) => times == 0,
        }
    }
}

/// Starts 200 writes a second, before, during and after a `fault`, which ends when the server has recovered.
/// Asserts that the writes succeed again in time.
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
        tokio::time::sleep(RESUMES_WITHIN + Duration::from_millis(500)).await;
        recovered
    };
    let recovered = tokio::select! { () = load => unreachable!(), recovered = script => recovered };
    let writes = writes.join_all().await;
    // From the first write on after which none fails.
    let last_failed = writes.iter().filter(|write| write.result.is_err()).max_by_key(|write| write.started);
    let later =
        writes.iter().filter(|write| write.started > last_failed.map_or(recovered, |failed| failed.started));
    let resumed = later.map(|write| write.ended).min().map(|ended| ended - recovered);
    let failed = writes.iter().filter(|write| write.result.is_err()).count();
    println!("{name}: {} writes, {failed} failed; resumed {resumed:.2?} after the server", writes.len());
    assert!(
        resumed.is_some_and(|after| after < RESUMES_WITHIN),
        "{:?}",
        last_failed.map(|write| &write.result)
    );
    writes
}
