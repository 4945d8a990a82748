//! Injects faults into the mesh, as scheduled by the script or earlier when a viewer clicks.

use super::alert_sink::ALERT_SERVICE;
use super::board::{FaultAction, NodeState, StatusBoard};
use super::camera::Camera;
use super::launch::{write_links, write_passes};
use super::members::{CLOUD, MEMBERS, SATELLITE, tier_indices};
use super::orbits::DURATION_MAX;
use crate::attack;
use crate::error::DemoError;
use crate::fleet::Fleet;
use crate::timeline::Timeline;
use orbweave_api::types::InstanceView;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Interval between checks of whether the page is still open.
const VIEWER_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The scripted actions, each with its real time since the launch.
const SCRIPT: [(Duration, FaultAction); 4] = [
    (Duration::from_secs(16), FaultAction::LoseStation),
    (Duration::from_secs(42), FaultAction::KillSatellite),
    (Duration::from_secs(60), FaultAction::CutOffCloud),
    (Duration::from_secs(82), FaultAction::OfferForgery),
];
/// Index of the ground station that fails. It is the one with the most passes.
const FAILING_STATION: usize = 3;
/// Duration of the station's power outage: twenty minutes of simulated time.
const POWER_OUTAGE: Duration = Duration::from_secs(20);
/// Time for which a killed satellite stays down.
const REBOOT_DURATION: Duration = Duration::from_secs(8);
/// Duration of the cloud's network outage.
const NETWORK_OUTAGE: Duration = Duration::from_secs(14);
/// Maximum time to wait for a satellite that is processing a photo.
const BUSY_SATELLITE_TIMEOUT: Duration = Duration::from_secs(12);

/// Runs the demo's fault actions against the mesh.
pub struct ScriptRunner<'a> {
    pub fleet: &'a mut Fleet,
    pub board: &'a StatusBoard,
    pub timeline: &'a Timeline,
    pub cameras: &'a [Arc<Camera>],
    /// Launch time of the satellites, in milliseconds since the demo started.
    pub launch_ms: u64,
}

impl ScriptRunner<'_> {
    /// Runs the script. An action that a viewer triggered before its scheduled time is not repeated.
    pub async fn run_script(&mut self, clicks: &mut mpsc::Receiver<FaultAction>) -> Result<(), DemoError> {
        let started = Instant::now();
        let mut completed = BTreeSet::new();
        for (at, planned) in SCRIPT {
            while !completed.contains(&planned) {
                let next = tokio::select! {
                    biased;
                    Some(clicked) = clicks.recv() => clicked,
                    () = sleep_until(started + at) => planned,
                };
                self.run_action(next).await?;
                completed.insert(next);
            }
        }
        Ok(())
    }

    /// Runs the actions that viewers click, for as long as the page is open.
    pub async fn run_interactive(
        &mut self,
        clicks: &mut mpsc::Receiver<FaultAction>,
    ) -> Result<(), DemoError> {
        self.board.reset_actions();
        let mut passes_written_at = [self.launch_ms; MEMBERS.len()];
        while self.board.has_viewer() && self.board.elapsed_ms() < DURATION_MAX.as_millis() as u64 {
            tokio::select! {
                Some(clicked) = clicks.recv() => self.run_action(clicked).await?,
                () = sleep(VIEWER_POLL_INTERVAL) => {}
            }
            for satellite in tier_indices(SATELLITE) {
                let now = self.board.elapsed_ms();
                if self.board.sky.needs_passes(satellite, passes_written_at[satellite], now) {
                    write_passes(self.fleet.root(), self.board, satellite, None)?;
                    self.board.mark_faulted(satellite);
                    self.fleet.kill_and_wait(satellite).await?;
                    self.restart_node(satellite).await?;
                    passes_written_at[satellite] = now;
                }
            }
        }
        Ok(())
    }

    /// Runs one action to completion.
    pub async fn run_action(&mut self, action: FaultAction) -> Result<(), DemoError> {
        self.board.set_running(Some(action));
        let result = match action {
            FaultAction::LoseStation => self.lose_station().await,
            FaultAction::KillSatellite => self.kill_satellite().await,
            FaultAction::CutOffCloud => self.cut_off_cloud().await,
            FaultAction::OfferForgery => self.offer_forgery().await,
        };
        self.board.set_running(None);
        result
    }

    async fn lose_station(&mut self) -> Result<(), DemoError> {
        let name = MEMBERS[FAILING_STATION].name;
        self.kill_node(FAILING_STATION).await?;
        self.board.announce(
            "station-lost",
            format!("The ground station {name} has no power"),
            "Satellites keep their alerts, and send them to the next station that they pass.",
        );
        sleep(POWER_OUTAGE).await;
        self.restart_node(FAILING_STATION).await?;
        self.board.announce(
            "station-lost",
            format!("{name} is back"),
            "The messages that it had accepted are still on its disk.",
        );
        Ok(())
    }

    async fn kill_satellite(&mut self) -> Result<(), DemoError> {
        let busy = async {
            loop {
                if let Some(camera) = self.cameras.iter().find(|camera| camera.is_processing()) {
                    return camera.satellite();
                }
                sleep(Duration::from_millis(2)).await;
            }
        };
        let any = self.cameras.first().map_or(0, |camera| camera.satellite());
        let satellite = timeout(BUSY_SATELLITE_TIMEOUT, busy).await.unwrap_or(any);
        let name = MEMBERS[satellite].name;
        self.kill_node(satellite).await?;
        self.board.announce(
            "satellite-dead",
            format!("{name} failed while processing a photo"),
            "Its earlier alerts are on its disk. The photo is still in the camera.",
        );
        sleep(REBOOT_DURATION).await;
        self.restart_node(satellite).await?;
        self.board.announce(
            "satellite-dead",
            format!("{name} has restarted"),
            "It processes the photo again, and its older alerts wait for the next station.",
        );
        Ok(())
    }

    async fn cut_off_cloud(&mut self) -> Result<(), DemoError> {
        let cloud = self.select_cloud().await;
        let (name, root) = (MEMBERS[cloud].name, self.fleet.root().to_owned());
        self.board.mark_faulted(cloud);
        write_links(&root, self.board, Some(self.launch_ms), &[name])?;
        self.board.set_node(cloud, NodeState::CutOff);
        self.board.announce(
            "cloud-cut-off",
            format!("The cloud {name} is cut off"),
            "The other nodes detect this within seconds, and one of them takes over its work.",
        );
        sleep(NETWORK_OUTAGE).await;
        write_links(&root, self.board, Some(self.launch_ms), &[])?;
        self.board.set_node(cloud, NodeState::Up);
        self.board.announce(
            "cloud-cut-off",
            format!("{name} is back"),
            "One copy of each duplicated replica is stopped.",
        );
        Ok(())
    }

    async fn offer_forgery(&mut self) -> Result<(), DemoError> {
        self.board.announce(
            "forged",
            "Forged releases are offered to every node",
            "One component has a flipped bit, and another is unsigned. Both are submitted with the real \
             operator key.",
        );
        let refusals = attack::submit_forgeries(self.fleet, None).await?;
        self.board.with_guarantees(|guarantees| {
            guarantees.forgeries_offered += refusals.offered;
            guarantees.forgeries_refused += refusals.refused;
            guarantees.unverified_run += refusals.placed;
        });
        self.board.announce(
            "forged",
            format!("{} of {} forgeries were refused", refusals.refused, refusals.offered),
            "Every node verifies a component itself before running it.",
        );
        Ok(())
    }

    /// Kills a node with SIGKILL and marks it as faulted.
    async fn kill_node(&mut self, node: usize) -> Result<(), DemoError> {
        self.board.mark_faulted(node);
        self.fleet.kill_and_wait(node).await?;
        self.board.set_node(node, NodeState::Dead);
        Ok(())
    }

    async fn restart_node(&mut self, node: usize) -> Result<(), DemoError> {
        self.board.set_node(node, NodeState::Starting);
        self.fleet.up(node)?;
        self.fleet.wait_until_ready(node, self.timeline).await?;
        self.board.set_node(node, NodeState::Up);
        Ok(())
    }

    /// Returns a cloud node other than the first, preferring one that runs the alert service.
    async fn select_cloud(&self) -> usize {
        let others =
            || MEMBERS.iter().enumerate().skip(1).filter(|(_, member)| member.tier == CLOUD).map(|(i, _)| i);
        let instances: Vec<InstanceView> = match self.fleet.nodes.first() {
            Some(node) => node.client.get("/v1/instances").await.unwrap_or_default(),
            None => Vec::new(),
        };
        let runs_alert_service = |cloud: &usize| {
            let id = self.board.ids.get(*cloud).copied();
            instances
                .iter()
                .any(|instance| instance.workload.as_str() == ALERT_SERVICE && instance.node == id)
        };
        others().find(runs_alert_service).or_else(|| others().next()).unwrap_or_default()
    }
}
