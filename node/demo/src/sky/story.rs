//! What happens to the mesh: by the script, or earlier by a click.

use super::board::{Act, Board, NodeState};
use super::camera::Camera;
use super::cast::{CAST, CLOUD, SATELLITE, of_tier};
use super::desk::DESK;
use super::heavens::LASTS;
use super::launch::{write_links, write_passes};
use crate::attack;
use crate::error::DemoError;
use crate::fleet::Fleet;
use crate::show::Show;
use orbweave_api::types::InstanceView;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Between two looks at whether somebody looks at the page.
const LOOK: Duration = Duration::from_millis(250);
/// What happens when, in real time since the launch.
const SCRIPT: [(Duration, Act); 4] = [
    (Duration::from_secs(16), Act::LoseStation),
    (Duration::from_secs(42), Act::KillSatellite),
    (Duration::from_secs(60), Act::CutOffCloud),
    (Duration::from_secs(82), Act::OfferForgery),
];
/// The ground station that is lost: the one that most passes go over.
const STATION: usize = 3;
/// It has no power for so long: twenty minutes in the sky.
const WITHOUT_POWER: Duration = Duration::from_secs(20);
/// A satellite needs so long to start again.
const REBOOT: Duration = Duration::from_secs(8);
/// A cloud is without network for so long.
const WITHOUT_NETWORK: Duration = Duration::from_secs(14);
/// A satellite that is in the middle of a photo is found within this.
const LOOKS_WITHIN: Duration = Duration::from_secs(12);

/// The mesh, and what happened to it.
pub struct Story<'a> {
    pub fleet: &'a mut Fleet,
    pub board: &'a Board,
    pub show: &'a Show,
    pub cameras: &'a [Arc<Camera>],
    /// When the satellites were launched, in milliseconds of the demo.
    pub launch: u64,
}

impl Story<'_> {
    /// Plays the script. What was clicked before its time is not done again.
    pub async fn play(&mut self, clicks: &mut mpsc::Receiver<Act>) -> Result<(), DemoError> {
        let began = Instant::now();
        let mut played = BTreeSet::new();
        for (at, planned) in SCRIPT {
            while !played.contains(&planned) {
                let next = tokio::select! {
                    biased;
                    Some(clicked) = clicks.recv() => clicked,
                    () = sleep_until(began + at) => planned,
                };
                self.act(next).await?;
                played.insert(next);
            }
        }
        Ok(())
    }

    /// Goes on for as long as somebody looks at the page, and does what is clicked.
    pub async fn go_on(&mut self, clicks: &mut mpsc::Receiver<Act>) -> Result<(), DemoError> {
        self.board.begin_anew();
        let mut told = [self.launch; CAST.len()];
        while self.board.is_looked_at() && self.board.now() < LASTS.as_millis() as u64 {
            tokio::select! {
                Some(clicked) = clicks.recv() => self.act(clicked).await?,
                () = sleep(LOOK) => {}
            }
            for satellite in of_tier(SATELLITE) {
                let now = self.board.now();
                if self.board.heavens.needs_passes(satellite, told[satellite], now) {
                    write_passes(self.fleet.root(), self.board, satellite, None)?;
                    self.board.hurt(satellite);
                    self.fleet.kill_and_wait(satellite).await?;
                    self.start_again(satellite).await?;
                    told[satellite] = now;
                }
            }
        }
        Ok(())
    }

    /// Does one thing, and waits until it is over.
    pub async fn act(&mut self, act: Act) -> Result<(), DemoError> {
        self.board.set_running(Some(act));
        let done = match act {
            Act::LoseStation => self.lose_station().await,
            Act::KillSatellite => self.kill_satellite().await,
            Act::CutOffCloud => self.cut_off_cloud().await,
            Act::OfferForgery => self.offer_forgery().await,
        };
        self.board.set_running(None);
        done
    }

    async fn lose_station(&mut self) -> Result<(), DemoError> {
        let name = CAST[STATION].name;
        self.fail(STATION).await?;
        self.board.tell(
            "station-lost",
            format!("The ground station {name} has no power"),
            "Satellites keep their alerts, and give them to the next station that sees them.",
        );
        sleep(WITHOUT_POWER).await;
        self.start_again(STATION).await?;
        self.board.tell(
            "station-lost",
            format!("{name} is back"),
            "What it had taken over is still on its disk.",
        );
        Ok(())
    }

    async fn kill_satellite(&mut self) -> Result<(), DemoError> {
        let busy = async {
            loop {
                if let Some(camera) = self.cameras.iter().find(|camera| camera.looks()) {
                    return camera.satellite();
                }
                sleep(Duration::from_millis(2)).await;
            }
        };
        let any = self.cameras.first().map_or(0, |camera| camera.satellite());
        let satellite = timeout(LOOKS_WITHIN, busy).await.unwrap_or(any);
        let name = CAST[satellite].name;
        self.fail(satellite).await?;
        self.board.tell(
            "satellite-dead",
            format!("{name} failed in the middle of a photo"),
            "What it had found before is on its disk. The photo is still in the camera.",
        );
        sleep(REBOOT).await;
        self.start_again(satellite).await?;
        self.board.tell(
            "satellite-dead",
            format!("{name} has started again"),
            "It looks at the photo anew, and its older alerts wait for the next station.",
        );
        Ok(())
    }

    async fn cut_off_cloud(&mut self) -> Result<(), DemoError> {
        let cloud = self.cloud_with_desk().await;
        let (name, root) = (CAST[cloud].name, self.fleet.root().to_owned());
        self.board.hurt(cloud);
        write_links(&root, self.board, Some(self.launch), &[name])?;
        self.board.set_node(cloud, NodeState::CutOff);
        self.board.tell(
            "cloud-cut-off",
            format!("The cloud {name} is cut off"),
            "The others notice it within seconds, and one of them takes its work over.",
        );
        sleep(WITHOUT_NETWORK).await;
        write_links(&root, self.board, Some(self.launch), &[])?;
        self.board.set_node(cloud, NodeState::Up);
        self.board.tell("cloud-cut-off", format!("{name} is back"), "What runs twice now is stopped once.");
        Ok(())
    }

    async fn offer_forgery(&mut self) -> Result<(), DemoError> {
        self.board.tell(
            "forged",
            "Forged releases are offered to every node",
            "One bit of a component is another, and a second one is not signed. The key that offers them is real.",
        );
        let refusals = attack::attack(self.fleet, None).await?;
        self.board.promises(|promises| {
            promises.forgeries_offered += refusals.offered;
            promises.forgeries_refused += refusals.refused;
            promises.unverified_run += refusals.placed;
        });
        self.board.tell(
            "forged",
            format!("{} of {} forgeries were refused", refusals.refused, refusals.offered),
            "Every node checks by itself what it is to run.",
        );
        Ok(())
    }

    /// Kills a node without warning.
    async fn fail(&mut self, node: usize) -> Result<(), DemoError> {
        self.board.hurt(node);
        self.fleet.kill_and_wait(node).await?;
        self.board.set_node(node, NodeState::Dead);
        Ok(())
    }

    async fn start_again(&mut self, node: usize) -> Result<(), DemoError> {
        self.board.set_node(node, NodeState::Starting);
        self.fleet.up(node)?;
        self.fleet.ready(node, self.show).await?;
        self.board.set_node(node, NodeState::Up);
        Ok(())
    }

    /// A cloud other than the first that gets alerts.
    async fn cloud_with_desk(&self) -> usize {
        let others =
            || CAST.iter().enumerate().skip(1).filter(|(_, member)| member.tier == CLOUD).map(|(i, _)| i);
        let instances: Vec<InstanceView> = match self.fleet.nodes.first() {
            Some(node) => node.client.get("/v1/instances").await.unwrap_or_default(),
            None => Vec::new(),
        };
        let has_desk = |cloud: &usize| {
            let id = self.board.ids.get(*cloud).copied();
            instances.iter().any(|instance| instance.workload.as_str() == DESK && instance.node == id)
        };
        others().find(has_desk).or_else(|| others().next()).unwrap_or_default()
    }
}
