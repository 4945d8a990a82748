//! The demo's shared progress state, which the page and the terminal display.

use super::files;
use super::members::{self, MEMBER_COUNT, MEMBERS};
use super::orbits::{OrbitSimulation, SIMULATION_SPEEDUP};
use super::tally::{PhotoDeliveryLog, Way};
use crate::journal::EventJournal;
use crate::timeline::{Timeline, now_ms};
use orbweave_model::{NodeId, Wall};
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// Approximate duration of the demo, in real time.
const DEMO_DURATION: Duration = Duration::from_secs(145);
/// Maximum number of recent log lines sent to the page.
const LOG_LINES_MAX: usize = 100;
/// Time without requests from the demo's web page after which the page counts as closed. An open page polls
/// twice per second.
const WEB_PAGE_IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The state of a demo node, as shown on the page.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum NodeState {
    /// The node is starting or restarting.
    Starting,
    /// The node is running.
    Up,
    /// The node was killed.
    Dead,
    /// The node is running but unreachable.
    CutOff,
}

/// A fault that the script or a viewer can inject into the mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultAction {
    /// A ground station loses its power.
    CutStationPower,
    /// A satellite fails while it processes a photo.
    KillSatellite,
    /// A cloud node loses its network connection.
    DisconnectCloudNode,
    /// A forged release is submitted to every node.
    SubmitForgedRelease,
}

impl FaultAction {
    /// All actions, in the order of the script.
    pub const ALL: [Self; 4] =
        [Self::CutStationPower, Self::KillSatellite, Self::DisconnectCloudNode, Self::SubmitForgedRelease];

    /// Returns the action's identifier in URLs.
    pub fn id(self) -> &'static str {
        match self {
            Self::CutStationPower => "lose-station",
            Self::KillSatellite => "kill-satellite",
            Self::DisconnectCloudNode => "cut-off-cloud",
            Self::SubmitForgedRelease => "offer-forgery",
        }
    }

    fn label(self) -> &'static str {
        match self {
            Self::CutStationPower => "Lose a ground station",
            Self::KillSatellite => "Kill a satellite",
            Self::DisconnectCloudNode => "Cut off a cloud",
            Self::SubmitForgedRelease => "Offer a forged release",
        }
    }
}

/// Counters, measured from outside the mesh, that show whether its guarantees held.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct GuaranteeCounters {
    /// Number of ship alerts that a satellite acknowledged but that never reached the ground.
    pub alerts_lost: u64,
    /// Number of replicas of forged components that nodes listed. It must be zero.
    pub unverified_run: u64,
    /// Number of replicas restarted on nodes without an injected fault.
    pub healthy_restarted: u64,
    /// Number of forged releases that nodes rejected for the expected reason.
    pub forgeries_refused: u64,
    /// Number of forged releases submitted to nodes.
    pub forgeries_offered: u64,
}

/// The demo's shared progress state, which the page and the terminal display.
pub struct StatusBoard {
    /// The simulated orbits and passes.
    pub orbit_simulation: OrbitSimulation,
    /// The IDs of all nodes, in the order of `MEMBERS`.
    pub node_ids: Vec<NodeId>,
    timeline: Arc<Timeline>,
    action_sender: mpsc::Sender<FaultAction>,
    inner: Mutex<Inner>,
}

struct Inner {
    phase_id: &'static str,
    phase_headline: String,
    phase_detail: String,
    node_states: [NodeState; MEMBER_COUNT],
    photo_delivery_log: PhotoDeliveryLog,
    guarantee_counters: GuaranteeCounters,
    log_lines: Vec<(u64, String)>,
    /// Whether viewers of the web page may trigger faults. Set once the urgent job has ended.
    fault_actions_enabled: bool,
    running_fault_action: Option<FaultAction>,
    completed_fault_actions: Vec<FaultAction>,
    /// Nodes into which a fault was injected.
    faulted_nodes: BTreeSet<NodeId>,
    web_page_last_polled_at: Option<Instant>,
}

impl StatusBoard {
    /// Creates the status board, and the receiver for the fault actions that viewers request on the web page.
    pub fn new(
        sky: OrbitSimulation,
        ids: Vec<NodeId>,
        timeline: Arc<Timeline>,
    ) -> (Arc<Self>, mpsc::Receiver<FaultAction>) {
        let (clicks, clicked) = mpsc::channel(1);
        let inner = Mutex::new(Inner {
            phase_id: "starting",
            phase_headline: "The mesh is starting".to_owned(),
            phase_detail:
                "Clouds, ground stations, edge sites and satellites: each is a process on this machine."
                    .to_owned(),
            node_states: [NodeState::Starting; MEMBER_COUNT],
            photo_delivery_log: PhotoDeliveryLog::default(),
            guarantee_counters: GuaranteeCounters::default(),
            log_lines: Vec::new(),
            fault_actions_enabled: false,
            running_fault_action: None,
            completed_fault_actions: Vec::new(),
            faulted_nodes: BTreeSet::new(),
            web_page_last_polled_at: None,
        });
        (
            Arc::new(Self { orbit_simulation: sky, node_ids: ids, timeline, action_sender: clicks, inner }),
            clicked,
        )
    }

    fn lock_inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the real time since the demo started, in milliseconds.
    pub fn elapsed_ms(&self) -> u64 {
        self.orbit_simulation.elapsed_ms(Wall(now_ms()))
    }

    /// Sets the current phase with its headline and detail text, and logs the headline.
    pub fn announce_phase(
        &self,
        phase: &'static str,
        headline: impl Into<String>,
        detail: impl Into<String>,
    ) {
        let (headline, detail) = (headline.into(), detail.into());
        self.log_line(&headline);
        let mut inner = self.lock_inner();
        (inner.phase_id, inner.phase_headline, inner.phase_detail) = (phase, headline, detail);
    }

    /// Logs a line to the terminal and the page.
    pub fn log_line(&self, text: &str) {
        self.timeline.print_line(text);
        let at = self.elapsed_ms();
        let mut inner = self.lock_inner();
        if inner.log_lines.len() == LOG_LINES_MAX {
            inner.log_lines.remove(0);
        }
        inner.log_lines.push((at, text.to_owned()));
    }

    /// Sets the displayed state of a node.
    pub fn set_node_state(&self, member: usize, state: NodeState) {
        if let Some(node) = self.lock_inner().node_states.get_mut(member) {
            *node = state;
        }
    }

    /// Marks a node as faulted, which excludes it from the count of restarts on healthy nodes.
    pub fn mark_faulted(&self, member: usize) {
        let id = self.node_ids.get(member).copied();
        self.lock_inner().faulted_nodes.extend(id);
    }

    /// Updates the count of replicas restarted on nodes without an injected fault.
    pub fn update_restart_count(&self, journal: &EventJournal) {
        let faulted = self.lock_inner().faulted_nodes.clone();
        let restarts = files::service_names().map(|service| journal.count_restarts(service, &faulted)).sum();
        self.lock_inner().guarantee_counters.healthy_restarted = restarts;
    }

    /// Returns whether a node is running and reachable.
    pub fn is_up(&self, member: usize) -> bool {
        self.lock_inner().node_states.get(member) == Some(&NodeState::Up)
    }

    /// Calls `f` with exclusive access to the photo statistics.
    pub fn with_photo_delivery_log<T>(&self, f: impl FnOnce(&mut PhotoDeliveryLog) -> T) -> T {
        f(&mut self.lock_inner().photo_delivery_log)
    }

    /// Calls `f` with exclusive access to the guarantee counters.
    pub fn with_guarantee_counters<T>(&self, f: impl FnOnce(&mut GuaranteeCounters) -> T) -> T {
        f(&mut self.lock_inner().guarantee_counters)
    }

    /// Allows viewers of the web page to trigger fault actions.
    pub fn enable_fault_actions(&self) {
        self.lock_inner().fault_actions_enabled = true;
    }

    /// Sets the fault action that is in progress, and marks the previous action as done.
    pub fn set_running_fault_action(&self, action: Option<FaultAction>) {
        let mut inner = self.lock_inner();
        let before = std::mem::replace(&mut inner.running_fault_action, action);
        inner.completed_fault_actions.extend(before);
    }

    /// Marks all fault actions as not yet run, so that viewers of the web page can trigger them again.
    pub fn reset_fault_actions(&self) {
        self.lock_inner().completed_fault_actions.clear();
    }

    /// Queues a fault action that a viewer requested on the web page. Returns whether the action was
    /// accepted.
    pub fn request_fault_action(&self, action: FaultAction) -> bool {
        let inner = self.lock_inner();
        inner.fault_actions_enabled
            && inner.running_fault_action.is_none()
            && self.action_sender.try_send(action).is_ok()
    }

    /// Returns whether the demo's web page is open in a browser, judging by when it last polled the server.
    pub fn is_web_page_open(&self) -> bool {
        self.lock_inner().web_page_last_polled_at.is_some_and(|at| at.elapsed() < WEB_PAGE_IDLE_TIMEOUT)
    }

    /// Returns the whole state as JSON for the page, and records that the page is open.
    pub fn state_json_for_web_page(&self) -> Value {
        let now = Wall(now_ms());
        let mut inner = self.lock_inner();
        inner.web_page_last_polled_at = Some(Instant::now());
        let inner = &*inner;
        let nodes: Vec<Value> = MEMBERS
            .iter()
            .zip(&self.node_ids)
            .zip(&inner.node_states)
            .map(|((member, id), state)| {
                json!({ "name": member.name, "tier": member.tier, "id": id.to_string(), "state": state })
            })
            .collect();
        let actions: Vec<Value> = FaultAction::ALL
            .iter()
            .map(|action| json!({ "id": action.id(), "label": action.label(), "state": inner.action_state(*action) }))
            .collect();
        let log: Vec<Value> =
            inner.log_lines.iter().map(|(at, text)| json!({ "atMs": at, "text": text })).collect();
        json!({
            "version": 1,
            "phase": inner.phase_id,
            "headline": inner.phase_headline,
            "detail": inner.phase_detail,
            "clock": {
                "skyMs": self.orbit_simulation.simulated_date(now).0, "speed": SIMULATION_SPEEDUP, "elapsedMs": self.orbit_simulation.elapsed_ms(now),
                "lengthMs": DEMO_DURATION.as_millis() as u64,
            },
            "nodes": nodes,
            "ways": {
                "onBoard": inner.photo_delivery_log.route_stats(Way::OnBoard), "bentPipe": inner.photo_delivery_log.route_stats(Way::BentPipe),
            },
            "promises": inner.guarantee_counters,
            "latest": inner.latest_photo(),
            "log": log,
            "actions": actions,
        })
    }
}

impl Inner {
    fn action_state(&self, action: FaultAction) -> &'static str {
        match self.running_fault_action {
            Some(running) if running == action => "running",
            _ if self.completed_fault_actions.contains(&action) => "done",
            None if self.fault_actions_enabled => "ready",
            _ => "unavailable",
        }
    }

    fn latest_photo(&self) -> Option<Value> {
        let (number, photo) = self.photo_delivery_log.latest_processed_photo()?;
        let (alert, _) = photo.on_board_detection.as_ref()?;
        let state = match photo.has_alert_arrived(Way::OnBoard) {
            true => "arrived",
            false if alert.count > 0 => "waiting",
            false => "found",
        };
        Some(json!({
            "id": number.to_string(), "satellite": members::MEMBERS.get(photo.satellite_index)?.name, "ships": alert.count,
            "width": alert.width, "height": alert.height, "boxes": alert.boxes, "state": state, "way": "on-board",
        }))
    }
}
