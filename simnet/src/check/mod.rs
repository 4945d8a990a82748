//! What must hold, seen from outside the nodes: a node cannot certify itself.
//!
//! A [`Checker`] watches a run and says what was broken at any moment; what must hold
//! once all is well is in the functions of [`settled`], [`liveness`] and [`known`]. Each checker is
//! a file here.
//!
//! | checker | watches |
//! |---|---|
//! | [`Placement`] | starts: claim, specification, labels, capacity, trust |
//! | [`Records`] | disks: nothing forged, rolled back, undeleted, from the future |
//! | [`PromisesKept`] | answers: what was acknowledged is durable, and outlives a crash |
//! | [`AuthorRemembers`] | others' disks and the wire: nothing that its author could forget |
//! | [`Offers`] | placers: nobody offers away what it knows to be held |
//! | [`Allotments`] | leaders: nobody takes for its zone what another zone holds |
//! | [`OneAtATime`] | executors: no slot of exclusive work runs on two hosts at once |
//! | [`Keepers`] | voters' disks: the data of exclusive work never gets older |
//! | `Handover` | voters' disks: a new voter has every acknowledged key and object |
//! | [`Jobs`] | stewards: what was said of a lot once holds, and what was accepted ends |
//! | [`Messages`] | instances and disks: what is published and acknowledged arrives, where it may |
//! | [`Rollouts`] | starts: what is new goes to a few slots at a time, and to none once it failed |
//! | [`WorkKept`] | holders: nobody gives a slot up but for a reason that holds |
//! | [`Deaths`] | verdicts: nobody is buried on one word, or by a node that lost its sight |
//! | `Surplus` | runs with paths: no duplicates while the link graph is connected |
//! | [`Twins`] | two processes with one key: the younger ends |
//! | [`Dark`] | verdicts on satellites: nobody is missed who was in no reach |
//! | [`Reconciled`] | reconciliations: what either side knew before, both know after |
//! | [`Churn`] | moves, tables and bytes |
//! | [`Liveness`] | the end: every slot has its one holder, all views are equal |
//! | [`Readable`] | datagrams: others can read them |

mod allotments;
mod churn;
mod copies;
mod dark;
mod deaths;
mod exclusive;
mod jobs;
mod keepers;
mod knowledge;
mod known;
mod liars;
pub mod liveness;
mod memory;
mod messages;
mod offers;
mod placement;
mod promises;
mod quotas;
mod readable;
mod reconciled;
mod records;
mod rollouts;
pub mod settled;
mod stores;
mod surplus;
mod twins;
mod yielding;

pub use crate::cluster::calm::Calm;
pub use crate::cluster::observe::{Checker, Observed, Violation};
pub use allotments::Allotments;
pub use churn::Churn;
pub(crate) use copies::{Handover, has_all_copies};
pub use dark::Dark;
pub use deaths::Deaths;
pub use exclusive::OneAtATime;
pub use jobs::{Jobs, told as jobs_told};
pub use keepers::Keepers;
pub use known::{known, refused};
pub use liars::WorkKept;
pub use liveness::{Liveness, whole};
pub use memory::AuthorRemembers;
pub use messages::{Messages, messages_arrived};
pub use offers::Offers;
pub use placement::Placement;
pub use promises::PromisesKept;
pub use readable::Readable;
pub use reconciled::Reconciled;
pub use records::Records;
pub use rollouts::Rollouts;
pub use settled::{converged, gone, healthy, members_agree, placed};
pub use stores::Stores;
pub(crate) use surplus::Surplus;
pub use twins::Twins;

/// Those that watch every run.
pub fn always() -> Vec<Box<dyn Checker>> {
    vec![
        Box::<Placement>::default(),
        Box::<Records>::default(),
        Box::<PromisesKept>::default(),
        Box::<AuthorRemembers>::default(),
        Box::<Offers>::default(),
        Box::<Allotments>::default(),
        Box::<OneAtATime>::default(),
        Box::<Keepers>::default(),
        Box::<Jobs>::default(),
        Box::<Messages>::default(),
        Box::<Stores>::default(),
        Box::<Handover>::default(),
        Box::<Rollouts>::default(),
        Box::<WorkKept>::default(),
        Box::<Deaths>::default(),
        Box::<Twins>::default(),
        Box::<Dark>::default(),
        Box::<Reconciled>::default(),
        Box::<Churn>::default(),
        Box::new(Readable),
    ]
}

/// Those that watch a run which ends healed and settled: [`always`], and what must hold
/// in the end.
pub fn with_an_end() -> Vec<Box<dyn Checker>> {
    let mut checkers = always();
    checkers.push(Box::new(Liveness));
    checkers
}
