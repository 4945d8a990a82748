//! `start`: the one command of a service unit or container. It makes the state directory a member of a mesh on
//! the first start, and then runs the node like `up`.
//!
//! `init` and `join` write the genesis document last and reuse the keys that they find, so an interrupted first
//! start is simply repeated.

use super::join::{self, EnrolError, TicketWithHosts};
use super::signals::Signals;
use super::{init, join_request, systemd, up};
use crate::args::UpArgs;
use crate::args::start::StartArgs;
use crate::args::ticket::TICKET_VARIABLE;
use crate::output;
use orbweave_dir::membership::{self, Lack};
use orbweave_dir::{KeyFile, StateDir};
use orbweave_failure::Failure;
use orbweave_model::{Backoff, NodeId, WorkloadName};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Exit code for a configuration error, which a restart does not fix (`EX_CONFIG` in sysexits.h).
const EXIT_CONFIGURATION: u8 = 78;
/// Delay between attempts to reach the mesh.
const JOIN_BACKOFF: Backoff =
    Backoff { initial_delay: Duration::from_millis(500), max_delay: Duration::from_secs(10) };
/// Interval at which a missing or unusable ticket file is read again.
const TICKET_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Creates or joins a mesh if necessary, and runs the node until it is stopped.
pub(crate) async fn run(dir: StateDir, args: StartArgs) -> Result<(), Failure> {
    let signals = Signals::install()?;
    tokio::select! {
        biased;
        () = signals.stop_requested() => {
            systemd::notify_stopping(Duration::ZERO);
            return Ok(());
        }
        result = become_member(&dir, &args) => result?,
    }
    let args = UpArgs { detach: false, detached: false, fresh_store: false, node: args.node };
    up::run_with_signals(dir, args, signals).await
}

/// Returns once the directory belongs to a mesh. Damaged membership files are left to `up`, which repairs or
/// explains them.
async fn become_member(dir: &StateDir, args: &StartArgs) -> Result<(), Failure> {
    let (mut failed_attempts, mut last_reported) = (0_u32, None);
    let mut has_seen_ticket = false;
    // The directory is not locked while waiting, so an operator can also run `orbweave init` in it.
    while membership::lack(dir)? == Some(Lack::Mesh) {
        let ticket = find_ticket(args).await?;
        has_seen_ticket |= !matches!(ticket, Ok(None));
        let attempt = match ticket {
            Ok(Some(ticket)) => try_to_join(dir, &ticket, args).await?,
            Ok(None) if !has_seen_ticket => found_or_wait(dir, args).await?,
            // A ticket shows that a mesh exists. This node must not create another while the file is being
            // replaced, and is missing, empty or half-written.
            Ok(None) => JoinAttemptOutcome::NoTicket(
                Failure::new("the ticket file was present earlier, but is now missing or empty")
                    .fix(where_to_put_ticket(args)),
            ),
            Err(unusable) => JoinAttemptOutcome::NoTicket(unusable),
        };
        let (obstacle, delay) = match attempt {
            JoinAttemptOutcome::Succeeded => break,
            JoinAttemptOutcome::NoTicket(obstacle) => (obstacle, TICKET_POLL_INTERVAL),
            JoinAttemptOutcome::Unreachable(obstacle) => {
                failed_attempts = failed_attempts.saturating_add(1);
                (obstacle, JOIN_BACKOFF.delay_after_failures(failed_attempts - 1))
            }
        };
        if last_reported.as_ref() != Some(&obstacle) {
            output::note(&format!("waiting to join a mesh: {obstacle}"));
            systemd::notify_status(&format!("waiting to join a mesh: {}", obstacle.message()));
            last_reported = Some(obstacle);
        }
        tokio::time::sleep(delay).await;
    }
    Ok(())
}

/// The outcome of an attempt to create or join a mesh, unless it failed permanently.
enum JoinAttemptOutcome {
    Succeeded,
    /// The ticket file is missing or unusable.
    NoTicket(Failure),
    /// No node that may admit this one was reached.
    Unreachable(Failure),
}

async fn try_to_join(
    dir: &StateDir,
    ticket: &TicketWithHosts,
    args: &StartArgs,
) -> Result<JoinAttemptOutcome, Failure> {
    let name = args.name.as_ref().map(WorkloadName::as_str);
    match join::enrol(dir, ticket, name, &args.node).await {
        Ok(()) => Ok(JoinAttemptOutcome::Succeeded),
        Err(EnrolError::Unreachable(failure)) => Ok(JoinAttemptOutcome::Unreachable(failure)),
        Err(EnrolError::Refused(failure)) => Err(failure),
    }
}

/// Handles a first start without a ticket.
async fn found_or_wait(dir: &StateDir, args: &StartArgs) -> Result<JoinAttemptOutcome, Failure> {
    // The ID only provides a name if the host name is unusable, and such a name is not the founder's.
    let name = args.name.clone().unwrap_or_else(|| membership::node_name(NodeId([0; 32])));
    let other_founder = args.founder.as_ref().filter(|founder| **founder != name);
    let obstacle = match (trace_of_membership(dir)?, &args.found, other_founder) {
        (Some(trace), ..) => Failure::new(format!(
            "the state directory {} has lost its database and the document that defines its mesh; {} shows \
             that it belonged to a mesh",
            dir.path().display(),
            trace.display()
        ))
        .fix("restore the directory from a backup, or provide a ticket; to start a new mesh, empty the directory"),
        (None, Some(mesh), None) => match join_request::find_mesh_of_peers(&args.node.peers).await? {
            Some((address, existing)) => Failure::new(format!(
                "the peer at {address} belongs to the mesh {}, so --found does not create another",
                existing.short()
            ))
            .fix(format!(
                "to join that mesh, run `orbweave ticket create` on a member, and {}; to create a separate \
                 mesh, remove --peer",
                where_to_put_ticket(args)
            )),
            None => {
                if !args.node.peers.is_empty() {
                    output::warn(
                        "creating a mesh, because no peer responds; if the peers already have one, stop this \
                         node, empty its state directory and provide a ticket",
                    );
                }
                init::create_default_mesh(dir, mesh.clone(), args.name.clone())?;
                return Ok(JoinAttemptOutcome::Succeeded);
            }
        },
        (None, Some(_), Some(founder)) => {
            Failure::new(format!("node {name} has no ticket to join a mesh, and cannot create one because it is not the \
                 founder: --founder names {founder}"))
                .fix(format!("run `orbweave ticket create` on a member, and {}", where_to_put_ticket(args)))
        }
        (None, None, _) => {
            Failure::new(format!("the state directory {} belongs to no mesh, and there is no ticket for joining one", dir.path().display())).fix(format!(
                "to join a mesh, run `orbweave ticket create` on a member, and {}; to create a mesh, pass \
                 --found MESH or set ORBWEAVE_FOUND",
                where_to_put_ticket(args)
            ))
        }
    };
    match args.ticket_file {
        Some(_) => Ok(JoinAttemptOutcome::NoTicket(obstacle)),
        None => Err(obstacle.code(EXIT_CONFIGURATION)),
    }
}

fn where_to_put_ticket(args: &StartArgs) -> String {
    match &args.ticket_file {
        Some(file) => format!("write the ticket to {}", file.display()),
        None => "provide the ticket with --ticket-file FILE or in ORBWEAVE_TICKET".to_owned(),
    }
}

/// Returns a file that exists only after a node has been admitted or has run. An interrupted `init` leaves none
/// of them.
fn trace_of_membership(dir: &StateDir) -> Result<Option<PathBuf>, Failure> {
    let mut traces =
        vec![dir.peers(), dir.blobs(), dir.objects(), dir.sealed(), dir.tickets(), dir.last_settings()];
    // `init` writes the root key before the certificate.
    if !dir.has(&dir.key(KeyFile::Root))? {
        traces.push(dir.certificate());
    }
    for trace in traces {
        if dir.has(&trace)? {
            return Ok(Some(trace));
        }
    }
    Ok(None)
}

/// Returns the configured ticket, if any. The inner error describes a ticket file that may yet be corrected.
async fn find_ticket(args: &StartArgs) -> Result<Result<Option<TicketWithHosts>, Failure>, Failure> {
    let in_file = match args.ticket_file.clone() {
        // On another thread, so that a hanging file system does not delay SIGTERM.
        Some(file) => {
            tokio::task::spawn_blocking(move || read_ticket_file(&file)).await.map_err(Failure::new)?
        }
        None => Ok(None),
    };
    if args.is_ticket_file_a_flag && !matches!(in_file, Ok(None)) {
        return Ok(in_file);
    }
    let variable = std::env::var_os(TICKET_VARIABLE).unwrap_or_default();
    match variable.to_string_lossy().trim() {
        "" => Ok(in_file),
        text => text.parse::<TicketWithHosts>().map(|ticket| Ok(Some(ticket))).map_err(|error| {
            Failure::new(format!("{TICKET_VARIABLE}: {error}"))
                .fix("set ORBWEAVE_TICKET to the output of `orbweave ticket create`")
                .code(EXIT_CONFIGURATION)
        }),
    }
}

/// Reads a ticket file in any Unicode encoding. Like a blank variable, a blank file counts as missing.
fn read_ticket_file(file: &Path) -> Result<Option<TicketWithHosts>, Failure> {
    match file.metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        _ => TicketWithHosts::read_unless_blank(file),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blank_ticket_file_counts_as_missing() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for blank in [&b""[..], b" \t\r\n", b"\xef\xbb\xbf\n", b"\xff\xfe\r\0\n\0"] {
            std::fs::write(&file, blank).unwrap();
            assert!(matches!(read_ticket_file(file.path()), Ok(None)), "{blank:?}");
        }
        std::fs::write(&file, "no ticket\n").unwrap();
        assert!(read_ticket_file(file.path()).is_err());
    }
}
