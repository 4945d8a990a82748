//! `orbweave demo`: clouds, ground stations, edge sites and satellites look for ships together. The sky turns
//! sixty times faster; passes become contacts and links that nodes are told as their users would tell them.
//!
//! Each photo goes two ways: a component on the satellite finds the ships and sends a few bytes, and beside it the
//! photo itself is sent down. Then nodes are lost, and what was promised is counted.

mod board;
mod camera;
mod cast;
mod desk;
mod files;
mod heavens;
mod launch;
mod outcome;
mod progress;
mod scenes;
mod server;
mod story;
mod tally;

use super::error::DemoError;
use super::fleet::Fleet;
use super::journal::Journal;
use super::show::{Show, now_ms};
use crate::DemoArgs;
use crate::signals::interrupted;
use board::Board;
use camera::Camera;
use cast::{CAST, CLOUD, SATELLITE, of_tier};
use heavens::Heavens;
use launch::Launch;
use orbweave_api::Client;
use orbweave_dir::KeyFile;
use orbweave_host::api::page::PageServer;
use orbweave_input::browser;
use orbweave_model::Wall;
use outcome::Outcome;
use server::Told;
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use story::Story;
use tally::Way;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// After the script every alert finds its way down within this, or is lost: a satellite sees a station once in
/// three quarters of an orbit at least.
const LAST_ALERTS: Duration = Duration::from_secs(75);
/// Between two looks at what is left.
const LOOK: Duration = Duration::from_millis(250);

/// Plays the demo, says how it went, and leaves nothing behind unless it is told to.
pub async fn run(args: DemoArgs) -> Result<(), DemoError> {
    let show = Arc::new(Show::new());
    let cast = CAST.map(|member| (member.name, member.tier));
    let mut fleet = Fleet::prepare(&cast)?;
    let outcome = OnceLock::new();
    let played = tokio::select! {
        biased;
        // Once the figures are there, Ctrl-C is how people end what goes on for them.
        interrupted = interrupted() => outcome.get().map(|_| ()).ok_or(interrupted),
        played = play(&mut fleet, &show, &args, &outcome) => played,
    };
    show.done();
    if args.keep && played.is_ok() {
        say_how_to_reach(&fleet, &show);
        fleet.keep();
    } else {
        fleet.stop().await;
    }
    played?;
    let Some(outcome) = outcome.into_inner() else { return Err(DemoError::Interrupted) };
    if args.headless {
        let line = serde_json::to_string(&outcome).unwrap_or_default();
        // Nobody may be reading any more: the exit code still says how it went.
        let _ = writeln!(std::io::stdout(), "{line}");
    }
    let faults = outcome.faults();
    if faults.is_empty() { Ok(()) } else { Err(DemoError::DidNotHold(faults)) }
}

fn say_how_to_reach(fleet: &Fleet, show: &Show) {
    show.plain("\nThe nodes go on running; satellites are in reach for some minutes more. To reach them:");
    for (_, node) in fleet.healthy() {
        show.plain(&format!("  {}  orbweave --dir {} ps", node.name, node.dir.path().display()));
    }
    show.plain("To stop them: orbweave --dir DIR down, for each directory above.");
}

async fn play(
    fleet: &mut Fleet,
    show: &Arc<Show>,
    args: &DemoArgs,
    outcome: &OnceLock<Outcome>,
) -> Result<(), DemoError> {
    show.plain(
        "Thirteen real nodes on this machine: three clouds, three ground stations, two edge sites and five\n\
         satellites on real orbits, in a sky that turns 60 times faster.\n",
    );
    let heavens = Heavens::beginning(Wall(now_ms()))?;
    // A key that is there before its node lets the page show each from the beginning.
    let id = |node: &super::fleet::NodeProcess| {
        node.dir.create()?;
        Ok::<_, DemoError>(node.dir.key_or_new(KeyFile::Node)?.node_id())
    };
    let ids = fleet.nodes.iter().map(id).collect::<Result<Vec<_>, _>>()?;
    let (board, mut clicks) = Board::new(heavens, ids, show.clone());
    let photos = Arc::new(scenes::photos()?);
    let node = Arc::new(OnceLock::new());
    let _page = match args.headless {
        true => None,
        false => {
            let told = Told { board: board.clone(), photos: photos.clone(), node: node.clone() };
            Some(open_page(told, show).await?)
        }
    };

    let founder_is_up = |fleet: &Fleet| drop(reader(fleet).map(|client| node.set(client)));
    let launch = Launch { fleet, board: &board, show }.run(founder_is_up).await?;
    let journal = Arc::new(Journal::default());
    let _following: Vec<_> = fleet.nodes.iter().map(|n| journal.follow(n.client.clone(), None)).collect();
    let _desks: Vec<_> = of_tier(CLOUD)
        .filter_map(|cloud| fleet.nodes.get(cloud))
        .map(|cloud| desk::follow(board.clone(), cloud.client.clone()))
        .collect();
    let cameras: Vec<Arc<Camera>> = of_tier(SATELLITE)
        .filter_map(|i| Some((i, fleet.nodes.get(i)?.port)))
        .map(|(i, port)| Camera::new(board.clone(), i, port, photos.clone()))
        .collect();
    let apart = camera::EVERY / u32::try_from(cameras.len()).unwrap_or(1).max(1);
    let _photographing: Vec<_> = (0..).zip(&cameras).map(|(k, camera)| camera.begin(apart * k)).collect();
    board.tell(
        "watching",
        "Five satellites look for ships",
        "Each finds them on board and sends a few bytes. Beside it the whole photo is sent down, to compare.",
    );
    board.open();
    let _progress = progress::tell(board.clone(), journal.clone(), show.clone());

    let mut story = Story { fleet, board: &board, show, cameras: &cameras, launch };
    story.play(&mut clicks).await?;
    board.tell("well", "All is well", "The last alerts wait for their satellites to pass a station.");
    cameras.iter().for_each(|camera| camera.set_enough(true));
    last_alerts(&board, &cameras).await;
    board.count_restarts(&journal);
    // What the satellites acknowledged, and nobody got.
    let lost = board.tally(|tally| tally.figures(Way::OnBoard).waiting);
    let promises = board.promises(|promises| {
        promises.alerts_lost = lost;
        *promises
    });
    let figures = Outcome {
        nodes: CAST.len(),
        took_ms: board.now(),
        on_board: board.tally(|tally| tally.figures(Way::OnBoard)),
        bent_pipe: board.tally(|tally| tally.figures(Way::BentPipe)),
        promises,
    };
    show.plain(&figures.told());
    let _ = outcome.set(figures);
    board.tell("over", "That was the demo", "It goes on for as long as you look. Do something to the mesh.");
    if !args.headless {
        cameras.iter().for_each(|camera| camera.set_enough(false));
        show.plain("\nIt goes on while somebody looks at the page; Ctrl-C ends it.");
        story.go_on(&mut clicks).await?;
    }
    Ok(())
}

/// Serves the page, prints its address, and opens it where there is a desktop.
async fn open_page(told: Told, show: &Show) -> Result<Page, DemoError> {
    let server = PageServer::bind().await.map_err(DemoError::io("open a port on loopback"))?;
    let (url, once) = (server.url(), server.url_once().map_err(DemoError::io("draw a code"))?);
    let stop = CancellationToken::new();
    let serving = AbortOnDropHandle::new(tokio::spawn(server::serve(server, told, stop.clone())));
    show.plain(&format!("Watch it in a browser:\n\n  {url}\n"));
    browser::open_on_desktop(&once);
    Ok(Page { _serving: serving, _stop: stop.drop_guard() })
}

/// The page, for as long as this lives.
struct Page {
    _serving: AbortOnDropHandle<std::io::Result<()>>,
    _stop: tokio_util::sync::DropGuard,
}

/// Asks the first node with the token that only reads.
fn reader(fleet: &Fleet) -> Option<Client> {
    let founder = fleet.nodes.first()?;
    let token = founder.dir.read(&founder.dir.read_token()).ok()?;
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, founder.port + 2));
    Some(Client::over_tcp(address, String::from_utf8_lossy(&token).trim().to_owned()))
}

/// Waits until every alert that a satellite acknowledged is on the ground.
async fn last_alerts(board: &Board, cameras: &[Arc<Camera>]) {
    let until = Instant::now() + LAST_ALERTS;
    let are_idle = || cameras.iter().all(|camera| camera.is_idle());
    while Instant::now() < until
        && !(are_idle() && board.tally(|tally| tally.figures(Way::OnBoard).waiting) == 0)
    {
        sleep(LOOK).await;
    }
}
