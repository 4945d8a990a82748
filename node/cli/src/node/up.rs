//! The `up` command: runs the node in the foreground. The driver does the work; this module locks the state
//! directory, announces the node, serves its admin API and stops it.

use super::log::{self, LogFile};
use super::signals::Signals;
use super::{options, repair, systemd};
use crate::args::settings::Settings;
use crate::args::{NodeArgs, UpArgs};
use crate::output::{self, hints};
use orbweave_api::Backend;
use orbweave_api::types::Status;
use orbweave_failure::Failure;
use orbweave_host::api::AdminServer;
use orbweave_host::driver::{self, ContactsFile, NodeHandle, Storage};
use orbweave_host::state_dir::{StateDir, last_words, membership};
use orbweave_input::manifest::contacts;
use orbweave_input::manifest::quantity::Span;
use orbweave_model::Wall;
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

pub use orbweave_host::driver::UpOptions;

/// Time that in-flight requests have to finish after the node has stopped.
const SHUTDOWN_GRACE_PERIOD: Duration = Duration::from_secs(3);
/// The value to which the node tries to raise its limit on open files. Each connection and each file of a guest
/// uses one descriptor.
const OPEN_FILE_LIMIT_TARGET: u64 = 81_920;

/// Warns about `--allow-folder` directories that do not exist, and about obsolete entries in the contact
/// plan.
pub fn warn_of_files(dir: &StateDir, args: &NodeArgs) {
    let settings = Settings::load(dir).map(|settings| settings.with_overrides(args));
    let Ok(Settings { contacts, allowed_folders, .. }) = settings else { return };
    // Only a warning: the directory may be mounted later.
    for folder in allowed_folders.iter().flatten().filter(|folder| !folder.path.is_dir()) {
        output::warn(&format!(
            "--allow-folder {folder}: the directory does not exist, and workloads need it"
        ));
    }
    let Some(path) = contacts else { return };
    let plan = match contacts::read(&path) {
        Ok(plan) => plan,
        Err(error) if ContactsFile::read_or_last(&path, dir).is_ok() => {
            return output::warn(&format!("the previous contact plan stays in effect: {error}"));
        }
        // The startup fails later, with its own error.
        Err(_) => return,
    };
    for remark in contacts::remarks(&plan, Wall(output::now_ms())) {
        output::warn(&format!("{}: {remark}", path.display()));
    }
}

/// Runs the node until it is stopped.
pub async fn foreground(dir: StateDir, args: UpArgs) -> Result<(), Failure> {
    if args.detached {
        orbweave_platform::detach_from_terminal()
            .map_err(|e| Failure::new(format!("cannot detach from the terminal: {e}")))?;
    }
    run_with_signals(dir, args, Signals::install()?).await
}

/// Runs the node in this process until it is stopped.
pub(super) async fn run_with_signals(dir: StateDir, args: UpArgs, signals: Signals) -> Result<(), Failure> {
    membership::require_mesh(&dir)?;
    dir.create()?;
    driver::room_to_start(dir.path()).map_err(Failure::new)?;
    let _lock = dir.lock()?;
    let _watch = last_words::Watch::over(&dir);
    let log_file = args.detached.then(|| LogFile::start_size_limiting(dir.log()));
    log::start_tracing(log_file.clone());
    orbweave_platform::raise_open_file_limit(OPEN_FILE_LIMIT_TARGET);
    let shutdown_delay = args.node.shutdown_delay.unwrap_or(Span(Duration::ZERO));
    let supervisor =
        Arc::new(ProcessSupervisor { signals, log_file, shutdown_delay, is_detached: args.detached });
    run_node(&dir, &args, &supervisor).await.inspect_err(|failure| last_words::keep(&dir, failure))
}

/// Repairs the state directory before startup: restores a lost certificate, cleans up after an interrupted
/// first start and, with `--fresh-store`, moves the node database aside. Returns an error if the directory
/// needs manual repair. The caller must hold the directory's lock.
pub fn put_in_order(dir: &StateDir, args: &UpArgs) -> Result<(), Failure> {
    if let Some(lack) = membership::mend(dir)? {
        return Err(lack.failure(dir));
    }
    repair::remove_unfinished_blob_index(dir)?;
    Settings::load(dir)?;
    if Settings::are_restored_from_backup(dir) {
        let path = dir.settings();
        output::note(&format!("{} was empty; the node starts with its previous settings", path.display()));
    }
    if args.fresh_store { repair::move_database_aside(dir) } else { Ok(()) }
}

async fn run_node(dir: &StateDir, args: &UpArgs, supervisor: &Arc<ProcessSupervisor>) -> Result<(), Failure> {
    put_in_order(dir, args)?;
    warn_of_files(dir, &args.node);
    let settings = Settings::load(dir)?.with_overrides(&args.node);
    let options = options::build_driver_options(dir, &settings)?;
    membership::check_zone(dir, &options.zone)?;
    let mut setup = options::build_setup(dir, &settings, &options)?;
    setup.trusts_system_clock = args.node.trust_clock;
    let admin = options::bind_admin_server(dir, &settings, &options).await?;
    let stop = CancellationToken::new();
    let (ready, started) = oneshot::channel();
    let remember = {
        let dir = dir.clone();
        move || {
            last_words::forget(&dir);
            settings.save(&dir)
        }
    };
    let supervising = tokio::spawn(Arc::clone(supervisor).run(started, admin, remember, stop.clone()));
    let result = driver::run_as(setup, dir.clone(), options, ready).await;
    stop.cancel();
    let _ = tokio::time::timeout(SHUTDOWN_GRACE_PERIOD, supervising).await;
    result.map_err(|error| repair::explain_driver_error(dir, error))
}

/// Checks that the node could start with these arguments. Also checks the existing node database, unless
/// `fresh_store` is set.
pub fn can_start(dir: &StateDir, args: &UpArgs, fresh_store: bool) -> Result<(), Failure> {
    dir.socket_checked()?;
    let settings = Settings::load(dir)?.with_overrides(&args.node);
    options::check_settings(dir, &settings)?;
    if !fresh_store && dir.has(&dir.database())? {
        Storage::open_without_key_value_entries(&dir.database())
            .map_err(|error| repair::explain_storage_error(dir, &error))?;
    }
    Ok(())
}

/// Connects a running node to its process: signals, the log file, and the service manager or parent process.
struct ProcessSupervisor {
    signals: Signals,
    log_file: Option<Arc<LogFile>>,
    shutdown_delay: Span,
    is_detached: bool,
}

impl ProcessSupervisor {
    /// Serves the admin API and handles signals from the node's start until `stop` is cancelled.
    async fn run(
        self: Arc<Self>,
        started: oneshot::Receiver<NodeHandle>,
        admin: AdminServer,
        save_settings: impl FnOnce() -> Result<(), Failure> + Send,
        stop: CancellationToken,
    ) {
        // If the driver fails during startup it drops the sender, and the command reports the driver's error.
        let Ok(node) = started.await else { return };
        // Save the flags only after a successful start, so that unusable flags are not persisted.
        if let Err(error) = save_settings() {
            tracing::warn!(%error, "cannot save the node's flags to node.yaml");
        }
        let serving = tokio::spawn(driver::serve_admin(admin, node.clone(), stop.clone()));
        let stop_on_signal = async {
            self.signals.stop_requested().await;
            Backend::shutdown(&node).await;
        };
        let supervise =
            async { tokio::join!(stop_on_signal, self.report_state(&node), self.reload_on_signal(&node)) };
        stop.run_until_cancelled(supervise).await;
        if let Ok(Err(error)) = serving.await {
            tracing::warn!(%error, "the admin API stopped");
        }
    }

    /// Reports when the node is ready, and when it begins to shut down.
    async fn report_state(&self, node: &NodeHandle) {
        let become_ready = async {
            node.wait_until_ready().await;
            // Set only now, because load balancers send nothing to a node that has never been ready.
            node.set_shutdown_delay(self.shutdown_delay.0);
            node.status().await
        };
        let was_ready = tokio::select! {
            biased;
            () = node.shutdown_requested() => false,
            () = node.stopped() => return,
            status = become_ready => {
                self.announce_ready(&status);
                true
            }
        };
        node.shutdown_requested().await;
        systemd::notify_stopping(self.shutdown_delay.0);
        if was_ready && !self.shutdown_delay.0.is_zero() {
            tracing::info!("stopping in {} (--shutdown-delay)", self.shutdown_delay);
        } else {
            tracing::info!("stopping");
        }
    }

    fn announce_ready(&self, status: &Status) {
        if self.is_detached {
            super::daemon::notify_parent_of_readiness(status);
        } else {
            let _ = std::io::stderr().lock().write_all(told(status).as_bytes());
        }
        systemd::notify_ready();
    }

    async fn reload_on_signal(&self, node: &NodeHandle) {
        loop {
            self.signals.reload_requested().await;
            if let Some(Err(error)) = self.log_file.as_deref().map(LogFile::reopen) {
                tracing::warn!(%error, "cannot reopen node.log; logging continues in the previous file");
            }
            tracing::info!("received SIGHUP: reloading certificates");
            node.reload_certificates();
        }
    }
}

/// Formats the startup banner: the node's name, mesh and addresses.
pub fn told(status: &Status) -> String {
    let Status { name, node, mesh_name, ports, .. } = status;
    let mut text = format!(
        "{name} ({node}) is up in the mesh {mesh_name}\n  HTTP ingress  http://{}\n",
        connectable_address(ports.http)
    );
    if let Some(https) = ports.https {
        text.push_str(&format!("  HTTPS ingress https://{}\n", connectable_address(https)));
    }
    text.push_str(&format!("  mesh          {} (UDP and TCP)\n", ports.mesh));
    if let Some(admin) = ports.admin {
        let address = connectable_address(admin);
        text.push_str(&match admin.ip().is_loopback() {
            true => format!("  admin API     http://{address} (token in admin.token)\n"),
            false => format!("  metrics       http://{address}/metrics (token in --metrics-token-file)\n"),
        });
    }
    text.push_str(&format!("  dashboard     {}\n", hints::with_dir_flag("orbweave ui")));
    text
}

/// Returns an address at which this machine can connect to a listener. A wildcard address is replaced by
/// loopback.
fn connectable_address(listen_address: SocketAddr) -> SocketAddr {
    // `::` accepts IPv4 too, and many containers have no `::1`.
    let ip =
        if listen_address.ip().is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { listen_address.ip() };
    SocketAddr::new(ip, listen_address.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_addresses_are_shown_as_loopback() {
        let shown = |listens: &str| connectable_address(listens.parse().unwrap()).to_string();
        assert_eq!(shown("0.0.0.0:8080"), "127.0.0.1:8080");
        assert_eq!(shown("[::]:8080"), "127.0.0.1:8080");
        assert_eq!(shown("10.0.0.7:8080"), "10.0.0.7:8080");
    }
}
