//! The start of the demo: all nodes join on the ground and receive their workloads, then the satellites are
//! launched. After that, they are reachable only during their passes.

use super::board::{NodeState, StatusBoard};
use super::files;
use super::members::{MEMBERS, SATELLITE_TIER, member_indices_in_tier};
use crate::error::DemoError;
use crate::fleet::{Fleet, POLL_INTERVAL};
use crate::timeline::Timeline;
use orbweave_api::types::{InstanceView, NodeView, Phase};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Minimum time between restarting the satellite nodes with their contact plans and the simulated launch. The
/// other nodes must receive the satellites' passes within this time.
const LAUNCH_COUNTDOWN_MIN_MS: u64 = 6_000;
/// Timeout for each condition that the launch waits for, such as all services running.
const LAUNCH_STEP_TIMEOUT: Duration = Duration::from_secs(90);

/// The startup phase of the demo, which starts the mesh and launches its satellites.
pub struct Launcher<'a> {
    /// The node processes.
    pub fleet: &'a mut Fleet,
    /// The progress state to update.
    pub board: &'a StatusBoard,
    /// The terminal output.
    pub timeline: &'a Timeline,
}

impl Launcher<'_> {
    /// Starts all nodes, deploys all services and launches the satellites. Returns the launch time, in
    /// milliseconds since the demo started.
    pub async fn run(&mut self, founder_is_up: impl FnOnce(&Fleet)) -> Result<u64, DemoError> {
        let root = self.fleet.root_dir().to_owned();
        let links = write_link_emulation_file(&root, self.board, None, &[])?;
        for node in &mut self.fleet.nodes {
            node.extra_flags.push(format!("--links={}", links.display()));
        }
        if let Some(founder) = self.fleet.nodes.first_mut() {
            founder.extra_flags.push("--admin-tcp".to_owned());
        }
        let ticket = self.fleet.create_mesh(self.timeline).await?;
        self.board.set_node_state(0, NodeState::Up);
        founder_is_up(self.fleet);
        for node in 1..MEMBERS.len() {
            self.fleet.join_with_ticket(node, &ticket)?;
        }
        for node in 1..MEMBERS.len() {
            self.fleet.wait_until_ready(node, self.timeline).await?;
            self.board.set_node_state(node, NodeState::Up);
        }
        self.fleet.wait_until_connected().await?;
        // Scale the countdown on a slow machine.
        let countdown = LAUNCH_COUNTDOWN_MIN_MS.max(self.board.elapsed_ms() * 3 / 2);
        self.board.announce_phase(
            "starting",
            "All nodes are connected",
            "The ship detection services are being deployed.",
        );
        for manifest in files::write_demo_files(&root)? {
            self.fleet.run_command(0, &["deploy", "-f", &manifest.display().to_string()]).await?;
        }
        self.wait_until_replicas_running().await?;
        self.launch_satellites(&root, countdown).await
    }

    /// Restarts the satellites with their contact files, and launches them once the ground nodes have
    /// received their passes.
    async fn launch_satellites(&mut self, root: &Path, countdown: u64) -> Result<u64, DemoError> {
        self.board.announce_phase(
            "starting",
            "The satellites are launched",
            "From now on, each satellite is reachable only while it passes over a ground station.",
        );
        let launch = self.board.elapsed_ms() + countdown;
        for satellite in member_indices_in_tier(SATELLITE_TIER) {
            self.board.set_node_state(satellite, NodeState::Starting);
            let contacts = write_contacts_file(root, self.board, satellite, launch)?;
            if let Some(node) = self.fleet.nodes.get_mut(satellite) {
                node.extra_flags.push(format!("--contacts={}", contacts.display()));
            }
            self.fleet.kill_and_wait(satellite).await?;
            self.fleet.start_member(satellite)?;
        }
        for satellite in member_indices_in_tier(SATELLITE_TIER) {
            self.fleet.wait_until_ready(satellite, self.timeline).await?;
        }
        self.wait_for_pass_schedules().await?;
        let launch = launch.max(self.board.elapsed_ms());
        write_link_emulation_file(root, self.board, Some(launch), &[])?;
        while self.board.elapsed_ms() < launch {
            sleep(POLL_INTERVAL).await;
        }
        member_indices_in_tier(SATELLITE_TIER)
            .for_each(|satellite| self.board.set_node_state(satellite, NodeState::Up));
        Ok(launch)
    }

    /// Waits until all replicas of all services are running.
    async fn wait_until_replicas_running(&self) -> Result<(), DemoError> {
        let wanted = 2 * member_indices_in_tier(SATELLITE_TIER).count() + 4;
        self.wait_for("the services to run", async |fleet| {
            let node = fleet.nodes.first()?;
            let instances: Vec<InstanceView> = node.client.get("/v1/instances").await.ok()?;
            let running = instances.iter().filter(|i| i.phase == Phase::Running).count();
            (running >= wanted).then_some(())
        })
        .await
    }

    /// Waits until every ground node lists all satellites as being on scheduled links.
    async fn wait_for_pass_schedules(&self) -> Result<(), DemoError> {
        let satellites: BTreeSet<_> =
            member_indices_in_tier(SATELLITE_TIER).map(|i| self.board.node_ids[i]).collect();
        self.wait_for("the ground nodes to receive the satellites' passes", async |fleet| {
            for node in fleet.nodes.iter().filter(|node| node.tier_label != SATELLITE_TIER) {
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

    async fn wait_for(
        &self,
        what: &str,
        condition: impl AsyncFn(&Fleet) -> Option<()>,
    ) -> Result<(), DemoError> {
        let deadline = Instant::now() + LAUNCH_STEP_TIMEOUT;
        while condition(self.fleet).await.is_none() {
            if Instant::now() > deadline {
                return Err(DemoError::TooLate { what: what.to_owned(), within: LAUNCH_STEP_TIMEOUT });
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

/// Writes the contact file that lists a satellite's passes and data rates.
fn write_contacts_file(
    root: &Path,
    board: &StatusBoard,
    satellite: usize,
    launch: u64,
) -> Result<PathBuf, DemoError> {
    let text = board.orbit_simulation.format_contacts_file(satellite, launch, &board.node_ids);
    files::write_atomically(root, &format!("{}.contacts.yaml", MEMBERS[satellite].name), text.as_bytes())
}

/// Writes the link emulation file, which all nodes reload.
pub fn write_link_emulation_file(
    root: &Path,
    board: &StatusBoard,
    launch: Option<u64>,
    cut_off: &[&str],
) -> Result<PathBuf, DemoError> {
    files::write_atomically(
        root,
        "links.yaml",
        board.orbit_simulation.format_links_file(launch, cut_off).as_bytes(),
    )
}
