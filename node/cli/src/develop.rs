//! `dev`: runs a project on a temporary node, and builds and deploys it again after each change.
//!
//! [`watch`] numbers the states of the project's files. The loop in this module builds the latest state and
//! publishes the outcome under its number. [`front`] holds each request until the state that was on disk at its
//! arrival, or a later one, has an outcome. A state that failed is tried again if the cause may lie elsewhere.

mod deployment;
mod forward;
mod front;
mod hosts;
mod kept;
mod node;
mod source;
mod watch;

use crate::args::develop::DevArgs;
use crate::args::{LogsArgs, OutputArg};
use crate::logs::follow;
use crate::output::{self, Format, TextColour, failure, hints};
use crate::project::OutputTail;
use deployment::Deployment;
use front::{BuildError, Front, Outcome};
use kept::KeptState;
use node::TemporaryNode;
use orbweave_api::Client;
use orbweave_core::workload::RouteRule;
use orbweave_failure::Failure;
use orbweave_platform::{SignalKind, signal};
use source::Source;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;
use watch::{Change, Watcher};

/// Time without a change before a build starts. Editors often save a file in several steps.
const QUIET_TIME: Duration = Duration::from_millis(30);
/// A build that fails within this time and without output lacks a program, and is cheap to repeat.
const QUICK_FAILURE_TIME: Duration = Duration::from_secs(2);

/// Runs the `dev` command until it is interrupted.
pub(crate) async fn run(args: DevArgs) -> Result<(), Failure> {
    if let Some(root) = &args.temporary_node {
        return node::run_as_child(root, args.node_flags).await;
    }
    let mut stop = std::pin::pin!(stop_signal()?);
    let dir = args.project.canonicalize().unwrap_or_else(|_| args.project.clone());
    let source = Source::open(&dir)?;
    if let Err(reason) = &source.project {
        output::note(&format!(
            "Watching the files that the manifest names; nothing is built, because {}",
            reason.message()
        ));
    }
    let port = args.port.unwrap_or(0);
    let cannot_listen = |e: std::io::Error| {
        Failure::new(format!("cannot listen on 127.0.0.1:{port}: {e}"))
            .fix("choose another port with --port, or omit the flag to get a free one")
    };
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(cannot_listen)?;
    let address = listener.local_addr().map_err(cannot_listen)?;
    let kept = KeptState::open(&dir, source.has_database, args.reset).await?.filter(|_| !source.is_job);
    let watcher = Watcher::new(&dir, source.manifest);
    let mut node = tokio::select! {
        node = TemporaryNode::start(&dir, kept.as_ref(), &args.node_flags) => node?,
        () = &mut stop => return Ok(()),
    };
    hints::set_dir_flag_value(node.dir.path());
    if !source.is_job {
        output::note(&format!("Serving on http://{address}"));
    }
    output::note(&format!(
        "Other commands reach the temporary node with --dir {}",
        node.dir.path().display()
    ));
    if kept.is_some() {
        output::note(&format!("Data is kept between runs in {}; --reset deletes it", kept::DIR_NAME));
    }

    let (outcomes, receiver) =
        tokio::sync::watch::channel(Outcome { change: 0, number: 0, routes: Ok(Vec::new()) });
    let wanted_outcome = tokio::sync::watch::Sender::new(0);
    let retries = wanted_outcome.subscribe();
    let front =
        Front { watcher: Arc::clone(&watcher), outcomes: receiver, wanted_outcome, ingress: node.ingress };
    let _front = AbortOnDropHandle::new(tokio::spawn(front.serve(listener)));
    let (is_debug, may_lose_database) = (!args.release, kept.is_none());
    let (client, deployment) = (Client::new(&node.dir), Deployment::new(&node.dir, kept));
    let builder =
        Builder { dir, is_debug, may_lose_database, address, watcher, deployment, outcomes, retries };
    let result = tokio::select! {
        biased;
        () = &mut stop => Ok(()),
        failure = node.exited() => Err(failure),
        failure = print_logs(&client), if !source.is_job => Err(failure),
        () = builder.run() => Ok(()),
    };
    node.stop().await;
    result
}

/// The loop that builds and deploys each change.
struct Builder {
    dir: PathBuf,
    is_debug: bool,
    /// Whether the node's state is not kept, and the user has not been warned of that.
    may_lose_database: bool,
    address: SocketAddr,
    watcher: Arc<Watcher>,
    deployment: Deployment,
    outcomes: tokio::sync::watch::Sender<Outcome>,
    /// The number of the outcome that requests wait for.
    retries: tokio::sync::watch::Receiver<u64>,
}

/// How far the attempts to run one state of the files have come.
#[derive(Default)]
struct Progress {
    is_built: bool,
    /// The end of the toolchain's output, if it rejected the files.
    toolchain_output: Option<String>,
    /// The start of the latest attempt, unless that is the first.
    retried_at: Option<Instant>,
    /// The error that was printed last.
    summary: String,
}

impl Builder {
    async fn run(mut self) {
        loop {
            let mut change = self.watcher.check().await;
            while change.at.elapsed() < QUIET_TIME {
                tokio::time::sleep(QUIET_TIME).await;
                change = self.watcher.check().await;
            }
            if let Some(path) = &change.path {
                output::note(&format!("{} changed", output::sanitise_for_terminal(&path.to_string_lossy())));
            }
            self.apply_until_changed(&change).await;
        }
    }

    /// Runs one state of the files, and returns when they change. After a failure, tries again whenever a command
    /// changes the node or a request arrives: the user may have set a secret, or started a database.
    async fn apply_until_changed(&mut self, change: &Change) {
        let mut progress = Progress::default();
        loop {
            self.deployment.cancel_jobs().await;
            let result = self.apply(change, &mut progress).await;
            let is_retryable = !matches!(result, Ok(true)) && progress.toolchain_output.is_none();
            // Read this before the error is shown, so that the user's reaction counts as a change.
            let audit_log = if is_retryable { self.deployment.audit_log().await } else { None };
            if let Err(error) = result {
                self.report_error(change, &error, &mut progress);
            }
            let latest = self.outcomes.borrow().number;
            tokio::select! {
                biased;
                () = self.watcher.changed_since(change) => return,
                () = self.deployment.changed_since(audit_log), if is_retryable => {}
                Ok(_) = self.retries.wait_for(|wanted| *wanted > latest), if is_retryable => {}
            }
            progress.retried_at = Some(Instant::now());
        }
    }

    fn report_error(&self, change: &Change, error: &Failure, progress: &mut Progress) {
        let fix = error.way_out().map(|fix| format!("\n  fix: {}", hints::with_dir_flag(fix)));
        let summary = format!("error: {}{}", error.message(), fix.unwrap_or_default());
        let is_retryable = progress.toolchain_output.is_none();
        if std::mem::replace(&mut progress.summary, summary.clone()) != summary {
            failure::report_failure(error);
            output::note(if is_retryable {
                "Waiting for a change of the files or the node, or for a request"
            } else {
                "Waiting for a change; `touch orbweave.yaml` builds again"
            });
        }
        let toolchain_output = progress.toolchain_output.clone().unwrap_or_default();
        self.publish(change, Err(BuildError { toolchain_output, summary, is_retryable }));
    }

    /// Builds the project, unless that is done, and runs it. Returns `false` if its jobs failed. Returns early,
    /// without an outcome, if the files change again.
    async fn apply(&mut self, change: &Change, progress: &mut Progress) -> Result<bool, Failure> {
        let watcher = Arc::clone(&self.watcher);
        let source = Source::open(&self.dir)?;
        // The watcher cannot report that there are too many files.
        source.files()?;
        source.check_migrations()?;
        if source.has_database && std::mem::take(&mut self.may_lose_database) {
            output::warn("the new database is deleted when `dev` stops; restart `dev` now to keep its data");
        }
        let mut toolchain = String::new();
        if let (Ok(project), false) = (&source.project, progress.is_built) {
            let (tail, started_at) = (OutputTail::default(), Instant::now());
            let built = unless_changed(&watcher, change, tail.record(project.build(self.is_debug))).await;
            let record_output = |_: &Failure| {
                let is_slow = started_at.elapsed() > QUICK_FAILURE_TIME;
                progress.toolchain_output = Some(tail.text()).filter(|text| is_slow || !text.is_empty());
            };
            let Some(time) = built.inspect_err(record_output)? else { return Ok(true) };
            toolchain = format!(" (toolchain: {:.2} s)", time.as_secs_f64());
            progress.is_built = true;
        }
        let (cause, since) = match progress.retried_at {
            Some(retried_at) => ("retry", retried_at),
            None => (if change.path.is_some() { "change" } else { "start" }, change.at),
        };
        let report = |paint, state: &str, suffix: &str| {
            output::note(&format!(
                "{} {:.2} s after the {cause}{toolchain}{suffix}",
                output::colourise(output::colour_on_stderr(), paint, state),
                since.elapsed().as_secs_f64(),
            ));
        };
        if source.is_job {
            self.publish(change, Ok(Vec::new()));
            let succeeded =
                unless_changed(&watcher, change, self.deployment.run_jobs(&source.manifest)).await?;
            match succeeded {
                Some(true) => report(TextColour::Green, "Finished", ""),
                Some(false) => report(TextColour::Red, "Failed", ""),
                None => {}
            }
            return Ok(succeeded != Some(false));
        }
        // This step is not interrupted, because an abandoned submission could overtake the next one.
        let routes = self.deployment.submit_services(&source.manifest).await?;
        let started = unless_changed(&watcher, change, self.deployment.wait_for_services()).await;
        if started.is_err()
            && let Err(error) = self.deployment.withdraw_failed_revisions().await
        {
            output::warn(&format!("cannot withdraw the revisions that failed: {}", error.message()));
        }
        if started?.is_some() {
            let url = |rule: &RouteRule| {
                let slash = if rule.is_exact { "" } else { "/" };
                format!(": http://{}{}{slash}", self.address, hosts::path_prefix(rule))
            };
            report(TextColour::Green, "Ready", &routes.first().map(url).unwrap_or_default());
            self.publish(change, Ok(routes));
        }
        Ok(true)
    }

    fn publish(&self, change: &Change, routes: Result<Vec<RouteRule>, BuildError>) {
        self.outcomes
            .send_modify(|last| *last = Outcome { change: change.number, number: last.number + 1, routes });
    }
}

/// Awaits `work`, or drops it and returns `None` if the files change first.
async fn unless_changed<T>(
    watcher: &Arc<Watcher>,
    change: &Change,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<Option<T>, Failure> {
    tokio::select! {
        result = work => result.map(Some),
        () = watcher.changed_since(change) => Ok(None),
    }
}

/// Prints the logs of all workloads. Completes only if standard output is closed.
async fn print_logs(client: &Client) -> Failure {
    let args = LogsArgs {
        site: None,
        workload: None,
        here: true,
        follow: true,
        since: None,
        tail: None,
        stream: None,
        raw: false,
        output: OutputArg { format: Format::Text },
    };
    match follow::print_logs(client, args).await {
        Err(failure) if failure.is_silent() => return failure,
        Err(failure) => output::warn(&format!("logs are no longer shown: {}", failure.message())),
        Ok(()) => {}
    }
    std::future::pending().await
}

/// Installs signal handlers, and returns a future that completes on Ctrl-C, SIGTERM or SIGHUP.
fn stop_signal() -> Result<impl Future<Output = ()>, Failure> {
    let listen = |kind| signal(kind).map_err(|e| Failure::new(format!("cannot handle signals: {e}")));
    let (mut interrupt, mut terminate, mut hangup) =
        (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?, listen(SignalKind::hangup())?);
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    })
}
