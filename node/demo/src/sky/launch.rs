//! How the mesh begins: all nodes join on the ground, get their work, and then satellites are launched: from then
//! on they are reached in their passes alone.

use super::board::{Board, NodeState};
use super::cast::{CAST, SATELLITE, of_tier};
use super::files;
use crate::error::DemoError;
use crate::fleet::{Fleet, POLL_PAUSE};
use crate::show::Show;
use orbweave_api::types::{InstanceView, NodeView, Phase};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// From the start of satellites with their passes to the launch, at least: others have to hear of these.
const COUNTDOWN_MIN_MS: u64 = 6_000;
/// A mesh that needs longer to get its work is broken.
const PLACED_WITHIN: Duration = Duration::from_secs(90);

/// The mesh as it is prepared.
pub struct Launch<'a> {
    /// Its nodes.
    pub fleet: &'a mut Fleet,
    /// Who is told.
    pub board: &'a Board,
    /// The terminal.
    pub show: &'a Show,
}

impl Launch<'_> {
    /// Starts all nodes, deploys all services, and launches the satellites. Gives the time of the launch.
    pub async fn run(&mut self, founder_is_up: impl FnOnce(&Fleet)) -> Result<u64, DemoError> {
        let root = self.fleet.root().to_owned();
        let links = write_links(&root, self.board, None, &[])?;
        for node in &mut self.fleet.nodes {
            node.flags.push(format!("--links={}", links.display()));
        }
        if let Some(founder) = self.fleet.nodes.first_mut() {
            founder.flags.push("--admin-tcp".to_owned());
        }
        let ticket = self.fleet.found(self.show).await?;
        self.board.set_node(0, NodeState::Up);
        founder_is_up(self.fleet);
        for node in 1..CAST.len() {
            self.fleet.join(node, &ticket)?;
        }
        for node in 1..CAST.len() {
            self.fleet.ready(node, self.show).await?;
            self.board.set_node(node, NodeState::Up);
        }
        self.fleet.all_see_all().await?;
        // A slow machine needs longer for all of it.
        let countdown = COUNTDOWN_MIN_MS.max(self.board.now() * 3 / 2);
        self.board.tell(
            "starting",
            "All nodes found one another",
            "They get the services that look for ships.",
        );
        for manifest in files::write(&root)? {
            self.fleet.command(0, &["deploy", "-f", &manifest.display().to_string()]).await?;
        }
        self.placed().await?;
        self.launch(&root, countdown).await
    }

    /// Starts the satellites anew with their passes, which begin once all are known.
    async fn launch(&mut self, root: &Path, countdown: u64) -> Result<u64, DemoError> {
        self.board.tell(
            "starting",
            "The satellites are launched",
            "From now on each is reached only while a ground station sees it.",
        );
        let launch = self.board.now() + countdown;
        for satellite in of_tier(SATELLITE) {
            self.board.set_node(satellite, NodeState::Starting);
            let contacts = write_passes(root, self.board, satellite, Some(launch))?;
            if let Some(node) = self.fleet.nodes.get_mut(satellite) {
                node.flags.push(format!("--contacts={}", contacts.display()));
            }
            self.fleet.kill_and_wait(satellite).await?;
            self.fleet.up(satellite)?;
        }
        for satellite in of_tier(SATELLITE) {
            self.fleet.ready(satellite, self.show).await?;
        }
        self.known().await?;
        let launch = launch.max(self.board.now());
        write_links(root, self.board, Some(launch), &[])?;
        while self.board.now() < launch {
            sleep(POLL_PAUSE).await;
        }
        of_tier(SATELLITE).for_each(|satellite| self.board.set_node(satellite, NodeState::Up));
        Ok(launch)
    }

    /// Waits until every service runs wherever it should.
    async fn placed(&self) -> Result<(), DemoError> {
        let wanted = 2 * of_tier(SATELLITE).count() + 4;
        self.until("the services to run", async |fleet| {
            let node = fleet.nodes.first()?;
            let instances: Vec<InstanceView> = node.client.get("/v1/instances").await.ok()?;
            let running = instances.iter().filter(|i| i.phase == Phase::Running).count();
            (running >= wanted).then_some(())
        })
        .await
    }

    /// Waits until the ground knows that satellites are on scheduled links.
    async fn known(&self) -> Result<(), DemoError> {
        let satellites: BTreeSet<_> = of_tier(SATELLITE).map(|i| self.board.ids[i]).collect();
        self.until("the passes to be known", async |fleet| {
            for node in fleet.nodes.iter().filter(|node| node.tier != SATELLITE) {
                let nodes: Vec<NodeView> = node.client.get("/v1/nodes").await.ok()?;
                let known = nodes.iter().filter(|n| n.scheduled && satellites.contains(&n.id)).count();
                if known < satellites.len() {
                    return None;
                }
            }
            Some(())
        })
        .await
    }

    async fn until(&self, what: &str, holds: impl AsyncFn(&Fleet) -> Option<()>) -> Result<(), DemoError> {
        let until = Instant::now() + PLACED_WITHIN;
        while holds(self.fleet).await.is_none() {
            if Instant::now() > until {
                return Err(DemoError::TooLate { what: what.to_owned(), within: PLACED_WITHIN });
            }
            sleep(POLL_PAUSE).await;
        }
        Ok(())
    }
}

/// Says when a satellite is in reach: its node reads the file when it starts.
pub fn write_passes(
    root: &Path,
    board: &Board,
    satellite: usize,
    launch: Option<u64>,
) -> Result<PathBuf, DemoError> {
    let text = board.heavens.contacts_file(satellite, board.now(), launch, &board.ids);
    files::put(root, &format!("{}.contacts.yaml", CAST[satellite].name), text.as_bytes())
}

/// Says what links are like from now on: all nodes read the file anew.
pub fn write_links(
    root: &Path,
    board: &Board,
    launch: Option<u64>,
    cut_off: &[&str],
) -> Result<PathBuf, DemoError> {
    files::put(root, "links.yaml", board.heavens.links_file(launch, cut_off).as_bytes())
}
