//! `orbweave demo`: clouds, ground stations, edge sites and satellites cooperate to detect ships. Orbits run
//! 60 times faster than real time, and the resulting passes reach the nodes as contact and link files, as a
//! user would configure them.
//!
//! Each photo takes two routes: a component on the satellite detects the ships and sends a few bytes, and the
//! whole photo is also sent to the ground. The demo then runs an urgent job, fails nodes, and checks that the
//! mesh's guarantees hold.

mod alert_sink;
mod board;
mod camera;
mod files;
mod launch;
mod members;
mod orbits;
mod outcome;
mod progress;
mod scenes;
mod script;
mod server;
mod tally;
mod urgent_job;

use super::error::DemoError;
use super::fleet::Fleet;
use super::journal::EventJournal;
use super::timeline::{Timeline, now_ms};
use crate::DemoArgs;
use crate::signals::wait_for_interrupt;
use board::StatusBoard;
use camera::Camera;
use launch::Launcher;
use members::{CLOUD_TIER, MEMBERS, SATELLITE_TIER, member_indices_in_tier};
use orbits::OrbitSimulation;
use orbweave_api::Client;
use orbweave_dir::KeyFile;
use orbweave_host::api::page::PageServer;
use orbweave_input::browser;
use orbweave_model::Wall;
use outcome::{Outcome, Results};
use script::Story;
use server::ServerState;
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tally::Way;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// Maximum time for the remaining ship alerts to reach the ground after the scripted faults have ended. Later
/// alerts count as lost.
///
/// This is long enough because a satellite passes a ground station at least once in three quarters of an
/// orbit.
const REMAINING_ALERTS_TIMEOUT: Duration = Duration::from_secs(75);
/// Interval between checks for alerts that have not reached the ground yet.
const ALERT_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Runs the full demo and prints the result. Stops the nodes and removes their files unless `--keep` is set.
pub async fn run(args: DemoArgs) -> Result<(), DemoError> {
    let timeline = Arc::new(Timeline::new());
    let members = MEMBERS.map(|member| (member.name, member.tier));
    let mut fleet = Fleet::prepare(&members)?;
    let outcome = OnceLock::new();
    let result = tokio::select! {
        biased;
        // Once the results exist, Ctrl-C is the normal way to end the interactive phase.
        interrupted = wait_for_interrupt() => outcome.get().map(|_| ()).ok_or(interrupted),
        result = run_script(&mut fleet, &timeline, &args, &outcome) => result,
    };
    timeline.remove_spinner();
    if args.keep && result.is_ok() {
        print_access_instructions(&fleet, &timeline);
        fleet.leave_nodes_running();
    } else {
        fleet.stop().await;
    }
    result?;
    let Some(outcome) = outcome.into_inner() else { return Err(DemoError::Interrupted) };
    if args.headless {
        let line = serde_json::to_string(&outcome).unwrap_or_default();
        // Ignore a closed pipe: the exit code still reports the result.
        let _ = writeln!(std::io::stdout(), "{line}");
    }
    let faults = outcome.failed_checks();
    if faults.is_empty() { Ok(()) } else { Err(DemoError::DidNotHold(faults)) }
}

fn print_access_instructions(fleet: &Fleet, timeline: &Timeline) {
    timeline.print_without_timestamp(
        "\nThe nodes keep running; the satellites have passes for about half an hour. To reach them:",
    );
    for (_, node) in fleet.healthy_nodes() {
        timeline.print_without_timestamp(&format!(
            "  {}  orbweave --dir {} ps",
            node.name,
            node.state_dir.path().display()
        ));
    }
    timeline.print_without_timestamp("To stop them: orbweave --dir DIR down, for each directory above.");
}

async fn run_script(
    fleet: &mut Fleet,
    timeline: &Arc<Timeline>,
    args: &DemoArgs,
    outcome: &OnceLock<Results>,
) -> Result<(), DemoError> {
    timeline.print_without_timestamp(
        "Thirteen real nodes on this machine: three clouds, three ground stations, two edge sites and \
         five\nsatellites on real orbits, which run 60 times faster than real time.\n",
    );
    let sky = OrbitSimulation::starting_at(Wall(now_ms()))?;
    // Create the keys before the nodes start, so that the page can show every node from the beginning.
    let id = |node: &super::fleet::NodeProcess| {
        node.state_dir.create()?;
        Ok::<_, DemoError>(node.state_dir.key_or_new(KeyFile::Node)?.node_id())
    };
    let ids = fleet.nodes.iter().map(id).collect::<Result<Vec<_>, _>>()?;
    let (board, mut clicks) = StatusBoard::new(sky, ids, timeline.clone());
    let photos = Arc::new(scenes::encode_photos()?);
    let node = Arc::new(OnceLock::new());
    let _page = match args.headless {
        true => None,
        false => {
            let state =
                ServerState { board: board.clone(), photos: photos.clone(), node_client: node.clone() };
            Some(serve_and_open_web_page(state, timeline).await?)
        }
    };

    let founder_is_up = |fleet: &Fleet| drop(read_only_client(fleet).map(|client| node.set(client)));
    let launch = Launcher { fleet, board: &board, timeline }.run(founder_is_up).await?;
    let journal = Arc::new(EventJournal::default());
    let _following: Vec<_> = fleet.nodes.iter().map(|n| journal.follow_node_events(n, None)).collect();
    let _alert_watchers: Vec<_> = member_indices_in_tier(CLOUD_TIER)
        .filter_map(|cloud| fleet.nodes.get(cloud))
        .map(|cloud| alert_sink::follow_alerts(board.clone(), cloud.client.clone()))
        .collect();
    let cameras: Vec<Arc<Camera>> = member_indices_in_tier(SATELLITE_TIER)
        .filter_map(|i| Some((i, fleet.nodes.get(i)?.first_port)))
        .map(|(i, port)| Camera::new(board.clone(), i, port, photos.clone()))
        .collect();
    let stagger = camera::PHOTO_INTERVAL / u32::try_from(cameras.len()).unwrap_or(1).max(1);
    let _photographing: Vec<_> = (0..).zip(&cameras).map(|(k, camera)| camera.start(stagger * k)).collect();
    board.announce_phase(
        "watching",
        "Five satellites look for ships",
        "Each satellite detects ships on board and sends a few bytes. For comparison, the whole photo is \
         also sent down.",
    );
    let _progress = progress::spawn_progress_reporter(board.clone(), journal.clone(), timeline.clone());

    let mut story = Story { fleet, board: &board, show: timeline, cameras: &cameras, launch };
    let urgent_job = story.run_script(&mut clicks).await?;
    board.announce_phase(
        "well",
        "All nodes have recovered",
        "The last alerts are waiting for their satellites to pass a station.",
    );
    cameras.iter().for_each(|camera| camera.set_paused(true));
    wait_for_remaining_alerts(&board, &cameras).await;
    board.update_restart_count(&journal);
    // Alerts that a satellite acknowledged but that never arrived.
    let lost = board.with_photo_delivery_log(|tally| tally.route_stats(Way::OnBoard).waiting);
    let guarantees = board.with_guarantee_counters(|guarantees| {
        guarantees.alerts_lost = lost;
        *guarantees
    });
    let measured = Outcome {
        nodes: MEMBERS.len(),
        took_ms: board.elapsed_ms(),
        on_board: board.with_photo_delivery_log(|tally| tally.route_stats(Way::OnBoard)),
        bent_pipe: board.with_photo_delivery_log(|tally| tally.route_stats(Way::BentPipe)),
        promises: guarantees,
    };
    let results = Results { outcome: measured, urgent_job };
    timeline.print_without_timestamp(&results.format_summary());
    let _ = outcome.set(results);
    board.announce_phase(
        "over",
        "The scripted demo has finished",
        "The mesh keeps running while this page is open. Try injecting a fault.",
    );
    if !args.headless {
        cameras.iter().for_each(|camera| camera.set_paused(false));
        timeline.print_without_timestamp(
            "\nThe demo keeps running while its page is open; press Ctrl-C to stop it.",
        );
        story.run_viewer_requested_faults(&mut clicks).await?;
    }
    Ok(())
}

/// Serves the demo page, prints its address, and opens it in a browser if there is a desktop.
async fn serve_and_open_web_page(
    state: ServerState,
    timeline: &Timeline,
) -> Result<PageServerGuard, DemoError> {
    let server = PageServer::bind().await.map_err(DemoError::io("open a port on loopback"))?;
    let (url, one_time_url) =
        (server.url(), server.url_once().map_err(DemoError::io("generate a login code"))?);
    let stop = CancellationToken::new();
    let serving = AbortOnDropHandle::new(tokio::spawn(server::serve(server, state, stop.clone())));
    timeline.print_without_timestamp(&format!("Watch it in a browser:\n\n  {url}\n"));
    browser::open_on_desktop(&one_time_url);
    Ok(PageServerGuard { _server_task: serving, _stop_guard: stop.drop_guard() })
}

/// A guard that keeps the demo's web server running until the guard is dropped.
struct PageServerGuard {
    _server_task: AbortOnDropHandle<std::io::Result<()>>,
    _stop_guard: tokio_util::sync::DropGuard,
}

/// Returns a client for the first node that uses the read-only token.
fn read_only_client(fleet: &Fleet) -> Option<Client> {
    let founder = fleet.nodes.first()?;
    let token = founder.state_dir.read(&founder.state_dir.read_token()).ok()?;
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, founder.first_port + 2));
    Some(Client::over_tcp(address, String::from_utf8_lossy(&token).trim().to_owned()))
}

/// Waits until every alert that a satellite acknowledged has reached the ground, or the timeout expires.
async fn wait_for_remaining_alerts(board: &StatusBoard, cameras: &[Arc<Camera>]) {
    let deadline = Instant::now() + REMAINING_ALERTS_TIMEOUT;
    let are_idle = || cameras.iter().all(|camera| camera.has_delivered_all());
    while Instant::now() < deadline
        && !(are_idle()
            && board.with_photo_delivery_log(|tally| tally.route_stats(Way::OnBoard).waiting) == 0)
    {
        sleep(ALERT_POLL_INTERVAL).await;
    }
}
