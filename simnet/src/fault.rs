//! The simulated environment of a run: the models of links, gossip, disks and executors, including faults
//! that last for the whole run.

use crate::disk::DiskModel;
use crate::executor::ExecutorModel;
use crate::gossip::GossipModel;
use crate::link::{LinkModel, Weather};
use std::time::Duration;

/// The simulated environment of a run: the models of links, gossip, disks and executors. The default is a
/// fault-free LAN.
#[derive(Debug, Clone)]
pub struct Faults {
    /// The model of each link, unless a [topology](crate::link::Topology) overrides it.
    pub link: LinkModel,
    /// Loss, duplication and reordering added to every link.
    pub weather: Weather,
    /// The gossip model, or `None` to disable gossip.
    pub gossip: Option<GossipModel>,
    /// Time without traffic after which a link is declared down.
    pub notice_after: Duration,
    /// The latency model of each disk.
    pub disk: DiskModel,
    /// The timing model for fetching, compiling and starting components.
    pub executor: ExecutorModel,
}

impl Default for Faults {
    fn default() -> Self {
        Self {
            link: LinkModel::lan(),
            weather: Weather::default(),
            gossip: Some(GossipModel::default()),
            notice_after: Duration::from_secs(10),
            disk: DiskModel::solid_state(),
            executor: ExecutorModel::default(),
        }
    }
}

impl Faults {
    /// Returns an environment with slow disks, in which 10 % of messages are lost, 10 % are duplicated and 10
    /// % are reordered.
    pub fn rough() -> Self {
        let tenth = 100_000;
        let weather = Weather {
            loss_ppm: tenth,
            duplicate_ppm: tenth,
            reorder_ppm: tenth,
            reorder_by: Duration::from_millis(50),
        };
        let disk = DiskModel::between(Duration::from_millis(1), Duration::from_millis(60));
        Self { weather, disk, ..Self::default() }
    }

    /// Disables gossip, so that records spread by reconciliation alone.
    pub fn without_gossip(self) -> Self {
        Self { gossip: None, ..self }
    }
}
