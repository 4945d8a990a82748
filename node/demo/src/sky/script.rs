//! Injects faults into the mesh at the times that the demo's script specifies, or earlier when a viewer
//! requests them on the web page.

use super::alert_sink::ALERT_SERVICE_NAME;
use super::board::{FaultAction, NodeState, StatusBoard};
use super::camera::Camera;
use super::launch::write_link_emulation_file;
use super::members::{CLOUD_TIER, MEMBERS};
use super::orbits::DEMO_DURATION_MAX;
use super::urgent_job::UrgentJobReport;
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
/// The real time after the satellites' launch at which the urgent job is submitted. Early in the demo, a pass
/// begins every few seconds, so another satellite can soon take over.
const URGENT_JOB_AT: Duration = Duration::from_secs(8);
/// The scripted fault actions, each with the real time after the satellites' launch at which it runs.
const FAULT_SCRIPT: [(Duration, FaultAction); 4] = [
    (Duration::from_secs(34), FaultAction::CutStationPower),
    (Duration::from_secs(58), FaultAction::KillSatellite),
    (Duration::from_secs(74), FaultAction::DisconnectCloudNode),
    (Duration::from_secs(94), FaultAction::SubmitForgedRelease),
];
/// Index in `MEMBERS` of the ground station that loses power in the demo. That station has the most passes.
const FAILING_STATION_INDEX: usize = 3;
/// Duration of the station's power outage: twenty minutes of simulated time.
const POWER_OUTAGE_DURATION: Duration = Duration::from_secs(20);
/// Time for which a killed satellite stays down.
const SATELLITE_REBOOT_DURATION: Duration = Duration::from_secs(8);
/// Duration of the cloud's network outage.
const NETWORK_OUTAGE_DURATION: Duration = Duration::from_secs(14);
/// Maximum time to wait for any satellite to be processing a photo, so that it can be killed in mid-work.
const BUSY_SATELLITE_WAIT_TIMEOUT: Duration = Duration::from_secs(12);

/// Runs the demo's fault actions against the mesh.
pub struct Story<'a> {
    pub fleet: &'a mut Fleet,
    pub board: &'a StatusBoard,
    pub show: &'a Timeline,
    pub cameras: &'a [Arc<Camera>],
    /// Launch time of the satellites, in milliseconds since the demo started.
    pub launch: u64,
}

impl Story<'_> {
    /// Runs the urgent job and then the scripted fault actions. An action that a viewer triggered before its
    /// scheduled time is not repeated.
    pub async fn run_script(
        &mut self,
        clicks: &mut mpsc::Receiver<FaultAction>,
    ) -> Result<UrgentJobReport, DemoError> {
        let started = Instant::now();
        sleep(URGENT_JOB_AT).await;
        let urgent_job = self.run_urgent_job().await?;
        self.board.enable_fault_actions();
        let mut completed = BTreeSet::new();
        for (at, planned) in FAULT_SCRIPT {
            while !completed.contains(&planned) {
                let next = tokio::select! {
                    biased;
                    Some(clicked) = clicks.recv() => clicked,
                    () = sleep_until(started + at) => planned,
                };
                self.run_fault_action(next).await?;
                completed.insert(next);
            }
        }
        Ok(urgent_job)
    }

    /// Runs the fault actions that viewers request, for as long as the web page is open.
    pub async fn run_viewer_requested_faults(
        &mut self,
        clicks: &mut mpsc::Receiver<FaultAction>,
    ) -> Result<(), DemoError> {
        self.board.reset_fault_actions();
        while self.board.is_web_page_open() && self.board.elapsed_ms() < DEMO_DURATION_MAX.as_millis() as u64
        {
            tokio::select! {
                Some(clicked) = clicks.recv() => self.run_fault_action(clicked).await?,
                () = sleep(VIEWER_POLL_INTERVAL) => {}
            }
        }
        Ok(())
    }

    /// Injects one fault into the mesh, and returns once the fault action has finished.
    pub async fn run_fault_action(&mut self, action: FaultAction) -> Result<(), DemoError> {
        self.board.set_running_fault_action(Some(action));
        let result = match action {
            FaultAction::CutStationPower => self.cut_station_power().await,
            FaultAction::KillSatellite => self.kill_satellite().await,
            FaultAction::DisconnectCloudNode => self.disconnect_cloud_node().await,
            FaultAction::SubmitForgedRelease => self.submit_forged_releases().await,
        };
        self.board.set_running_fault_action(None);
        result
    }

    async fn cut_station_power(&mut self) -> Result<(), DemoError> {
        let name = MEMBERS[FAILING_STATION_INDEX].name;
        self.kill_node(FAILING_STATION_INDEX).await?;
        self.board.announce_phase(
            "station-lost",
            format!("The ground station {name} has no power"),
            "Satellites keep their alerts, and send them to the next station that they pass.",
        );
        sleep(POWER_OUTAGE_DURATION).await;
        self.restart_node(FAILING_STATION_INDEX).await?;
        self.board.announce_phase(
            "station-lost",
            format!("{name} is back"),
            "The messages that the station had accepted are still on its disk.",
        );
        Ok(())
    }

    async fn kill_satellite(&mut self) -> Result<(), DemoError> {
        let busy = async {
            loop {
                if let Some(camera) = self.cameras.iter().find(|camera| camera.is_processing()) {
                    return camera.satellite_index();
                }
                sleep(Duration::from_millis(2)).await;
            }
        };
        let any = self.cameras.first().map_or(0, |camera| camera.satellite_index());
        let satellite = timeout(BUSY_SATELLITE_WAIT_TIMEOUT, busy).await.unwrap_or(any);
        let name = MEMBERS[satellite].name;
        self.kill_node(satellite).await?;
        self.board.announce_phase(
            "satellite-dead",
            format!("{name} failed while processing a photo"),
            "The satellite's earlier alerts are on its disk. The photo is still in the camera.",
        );
        sleep(SATELLITE_REBOOT_DURATION).await;
        self.restart_node(satellite).await?;
        self.board.announce_phase(
            "satellite-dead",
            format!("{name} has restarted"),
            "The satellite processes the photo again, and its older alerts wait for the next station.",
        );
        Ok(())
    }

    async fn disconnect_cloud_node(&mut self) -> Result<(), DemoError> {
        let cloud = self.select_cloud_node_to_disconnect().await;
        let (name, root) = (MEMBERS[cloud].name, self.fleet.root_dir().to_owned());
        self.board.mark_faulted(cloud);
        write_link_emulation_file(&root, self.board, Some(self.launch), &[name])?;
        self.board.set_node_state(cloud, NodeState::CutOff);
        self.board.announce_phase(
            "cloud-cut-off",
            format!("The cloud {name} is cut off"),
            "The other nodes detect the outage within seconds, and one of them takes over the cloud's work.",
        );
        sleep(NETWORK_OUTAGE_DURATION).await;
        write_link_emulation_file(&root, self.board, Some(self.launch), &[])?;
        self.board.set_node_state(cloud, NodeState::Up);
        self.board.announce_phase(
            "cloud-cut-off",
            format!("{name} is back"),
            "One copy of each duplicated replica is stopped.",
        );
        Ok(())
    }

    async fn submit_forged_releases(&mut self) -> Result<(), DemoError> {
        self.board.announce_phase(
            "forged",
            "Forged releases are offered to every node",
            "One component has a flipped bit, and another is unsigned. Both are submitted with the real \
             operator key.",
        );
        let refusals = attack::submit_forgeries(self.fleet, None).await?;
        self.board.with_guarantee_counters(|guarantees| {
            guarantees.forgeries_offered += refusals.submitted_count;
            guarantees.forgeries_refused += refusals.rejected_count;
            guarantees.unverified_run += refusals.forged_replica_count;
        });
        self.board.announce_phase(
            "forged",
            format!("{} of {} forgeries were refused", refusals.rejected_count, refusals.submitted_count),
            "Every node verifies a component itself before running it.",
        );
        Ok(())
    }

    /// Kills a node with SIGKILL and marks it as faulted.
    pub async fn kill_node(&mut self, node: usize) -> Result<(), DemoError> {
        self.board.mark_faulted(node);
        self.fleet.kill_and_wait(node).await?;
        self.board.set_node_state(node, NodeState::Dead);
        Ok(())
    }

    /// Starts a killed node, and waits until it responds.
    pub async fn restart_node(&mut self, node: usize) -> Result<(), DemoError> {
        self.board.set_node_state(node, NodeState::Starting);
        self.fleet.start_member(node)?;
        self.fleet.wait_until_ready(node, self.show).await?;
        self.board.set_node_state(node, NodeState::Up);
        Ok(())
    }

    /// Returns the index of the cloud node to disconnect. Never selects the node that created the mesh, and
    /// prefers a node that runs the alert service.
    async fn select_cloud_node_to_disconnect(&self) -> usize {
        let others = || {
            MEMBERS.iter().enumerate().skip(1).filter(|(_, member)| member.tier == CLOUD_TIER).map(|(i, _)| i)
        };
        let instances: Vec<InstanceView> = match self.fleet.nodes.first() {
            Some(node) => node.client.get("/v1/instances").await.unwrap_or_default(),
            None => Vec::new(),
        };
        let runs_alert_service = |cloud: &usize| {
            let id = self.board.node_ids.get(*cloud).copied();
            instances
                .iter()
                .any(|instance| instance.workload.as_str() == ALERT_SERVICE_NAME && instance.node == id)
        };
        others().find(runs_alert_service).or_else(|| others().next()).unwrap_or_default()
    }
}
