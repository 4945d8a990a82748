//! How far the demo is, as the page and the terminal are told.

use super::cast::{self, CAST};
use super::files;
use super::heavens::{Heavens, SPEED};
use super::tally::{Tally, Way};
use crate::journal::Journal;
use crate::show::{Show, now_ms};
use orbweave_model::{NodeId, Wall};
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// How long the demo takes, about, in real time.
const LENGTH: Duration = Duration::from_secs(130);
/// Lines that the page is told, the last ones.
const LOG_MAX: usize = 100;
/// Somebody who looks at the page asks twice a second.
const LOOKED_AT: Duration = Duration::from_secs(10);

/// What a node does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum NodeState {
    /// It is not up yet, or again.
    Starting,
    /// It runs.
    Up,
    /// It was killed.
    Dead,
    /// It runs, and nobody reaches it.
    CutOff,
}

/// What can be done to the mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Act {
    /// A ground station loses its power.
    LoseStation,
    /// A satellite fails while it looks at a photo.
    KillSatellite,
    /// A cloud loses its network.
    CutOffCloud,
    /// A forged release is offered to every node.
    OfferForgery,
}

impl Act {
    /// All of them, in the order of the script.
    pub const ALL: [Self; 4] =
        [Self::LoseStation, Self::KillSatellite, Self::CutOffCloud, Self::OfferForgery];

    /// Its name in addresses.
    pub fn id(self) -> &'static str {
        match self {
            Self::LoseStation => "lose-station",
            Self::KillSatellite => "kill-satellite",
            Self::CutOffCloud => "cut-off-cloud",
            Self::OfferForgery => "offer-forgery",
        }
    }

    fn label(self) -> &'static str {
        match self {
            Self::LoseStation => "Lose a ground station",
            Self::KillSatellite => "Kill a satellite",
            Self::CutOffCloud => "Cut off a cloud",
            Self::OfferForgery => "Offer a forged release",
        }
    }
}

/// What was promised, counted from outside.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Promises {
    /// Alerts that were acknowledged on board, and never came.
    pub alerts_lost: u64,
    /// Instances of code that nobody signed.
    pub unverified_run: u64,
    /// Instances that were started anew on nodes to which nothing happened.
    pub healthy_restarted: u64,
    /// Forgeries that a node refused for the right reason.
    pub forgeries_refused: u64,
    /// Forgeries that a node was offered.
    pub forgeries_offered: u64,
}

/// All that is told.
pub struct Board {
    /// The sky.
    pub heavens: Heavens,
    /// The ids of all nodes, in the order of the cast.
    pub ids: Vec<NodeId>,
    show: Arc<Show>,
    clicks: mpsc::Sender<Act>,
    inner: Mutex<Inner>,
}

struct Inner {
    phase: &'static str,
    headline: String,
    detail: String,
    nodes: [NodeState; CAST.len()],
    tally: Tally,
    promises: Promises,
    log: Vec<(u64, String)>,
    /// What may be clicked, once all runs.
    is_open: bool,
    running: Option<Act>,
    done: Vec<Act>,
    /// Nodes to which something happened.
    hurt: BTreeSet<NodeId>,
    looked_at: Option<Instant>,
}

impl Board {
    /// The board of a demo that begins, and the clicks on it.
    pub fn new(heavens: Heavens, ids: Vec<NodeId>, show: Arc<Show>) -> (Arc<Self>, mpsc::Receiver<Act>) {
        let (clicks, clicked) = mpsc::channel(1);
        let inner = Mutex::new(Inner {
            phase: "starting",
            headline: "The mesh is starting".to_owned(),
            detail: "Clouds, ground stations, edge sites and satellites: each is a process on this machine."
                .to_owned(),
            nodes: [NodeState::Starting; CAST.len()],
            tally: Tally::default(),
            promises: Promises::default(),
            log: Vec::new(),
            is_open: false,
            running: None,
            done: Vec::new(),
            hurt: BTreeSet::new(),
            looked_at: None,
        });
        (Arc::new(Self { heavens, ids, show, clicks, inner }), clicked)
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Real time since the demo began, in milliseconds.
    pub fn now(&self) -> u64 {
        self.heavens.since(Wall(now_ms()))
    }

    /// Another chapter begins, or this one goes on.
    pub fn tell(&self, phase: &'static str, headline: impl Into<String>, detail: impl Into<String>) {
        let (headline, detail) = (headline.into(), detail.into());
        self.line(&headline);
        let mut inner = self.inner();
        (inner.phase, inner.headline, inner.detail) = (phase, headline, detail);
    }

    /// Something happened that is worth a line.
    pub fn line(&self, text: &str) {
        self.show.line(text);
        let at = self.now();
        let mut inner = self.inner();
        if inner.log.len() == LOG_MAX {
            inner.log.remove(0);
        }
        inner.log.push((at, text.to_owned()));
    }

    /// What a node does from now on.
    pub fn set_node(&self, member: usize, state: NodeState) {
        if let Some(node) = self.inner().nodes.get_mut(member) {
            *node = state;
        }
    }

    /// Something happens to a node: what it does from then on is no promise.
    pub fn hurt(&self, member: usize) {
        let id = self.ids.get(member).copied();
        self.inner().hurt.extend(id);
    }

    /// Counts what was started anew on nodes to which nothing happened.
    pub fn count_restarts(&self, journal: &Journal) {
        let hurt = self.inner().hurt.clone();
        let restarts = files::services().map(|service| journal.restarts(service, &hurt)).sum();
        self.inner().promises.healthy_restarted = restarts;
    }

    /// Whether a node runs and can be reached.
    pub fn is_up(&self, member: usize) -> bool {
        self.inner().nodes.get(member) == Some(&NodeState::Up)
    }

    /// Looks at the photos, or changes what is known of them.
    pub fn tally<T>(&self, act: impl FnOnce(&mut Tally) -> T) -> T {
        act(&mut self.inner().tally)
    }

    /// What was promised so far.
    pub fn promises<T>(&self, act: impl FnOnce(&mut Promises) -> T) -> T {
        act(&mut self.inner().promises)
    }

    /// From now on people may do things to the mesh.
    pub fn open(&self) {
        self.inner().is_open = true;
    }

    /// Something is being done to the mesh, or nothing is any more.
    pub fn set_running(&self, act: Option<Act>) {
        let mut inner = self.inner();
        let before = std::mem::replace(&mut inner.running, act);
        inner.done.extend(before);
    }

    /// Everything may be done again.
    pub fn begin_anew(&self) {
        self.inner().done.clear();
    }

    /// Somebody clicks on an action. Whether it begins.
    pub fn click(&self, act: Act) -> bool {
        let inner = self.inner();
        inner.is_open && inner.running.is_none() && self.clicks.try_send(act).is_ok()
    }

    /// Whether somebody looks at the page.
    pub fn is_looked_at(&self) -> bool {
        self.inner().looked_at.is_some_and(|at| at.elapsed() < LOOKED_AT)
    }

    /// All of it, for the page.
    pub fn state(&self) -> Value {
        let now = Wall(now_ms());
        let mut inner = self.inner();
        inner.looked_at = Some(Instant::now());
        let inner = &*inner;
        let nodes: Vec<Value> = CAST
            .iter()
            .zip(&self.ids)
            .zip(&inner.nodes)
            .map(|((member, id), state)| {
                json!({ "name": member.name, "tier": member.tier, "id": id.to_string(), "state": state })
            })
            .collect();
        let actions: Vec<Value> = Act::ALL
            .iter()
            .map(|act| json!({ "id": act.id(), "label": act.label(), "state": inner.state_of(*act) }))
            .collect();
        let log: Vec<Value> =
            inner.log.iter().map(|(at, text)| json!({ "atMs": at, "text": text })).collect();
        json!({
            "version": 1,
            "phase": inner.phase,
            "headline": inner.headline,
            "detail": inner.detail,
            "clock": {
                "skyMs": self.heavens.date(now).0, "speed": SPEED, "elapsedMs": self.heavens.since(now),
                "lengthMs": LENGTH.as_millis() as u64,
            },
            "nodes": nodes,
            "ways": {
                "onBoard": inner.tally.figures(Way::OnBoard), "bentPipe": inner.tally.figures(Way::BentPipe),
            },
            "promises": inner.promises,
            "latest": inner.latest(),
            "log": log,
            "actions": actions,
        })
    }
}

impl Inner {
    fn state_of(&self, act: Act) -> &'static str {
        match self.running {
            Some(running) if running == act => "running",
            _ if self.done.contains(&act) => "done",
            None if self.is_open => "ready",
            _ => "unavailable",
        }
    }

    fn latest(&self) -> Option<Value> {
        let (number, photo) = self.tally.latest()?;
        let (alert, _) = photo.found.as_ref()?;
        let state = match photo.has_arrived(Way::OnBoard) {
            true => "arrived",
            false if alert.count > 0 => "waiting",
            false => "found",
        };
        Some(json!({
            "id": number.to_string(), "satellite": cast::CAST.get(photo.satellite)?.name, "ships": alert.count,
            "width": alert.width, "height": alert.height, "boxes": alert.boxes, "state": state, "way": "on-board",
        }))
    }
}
