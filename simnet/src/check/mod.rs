//! Invariants, checked from outside the nodes so that no node vouches for itself.
//!
//! A [`Checker`] observes a run and reports violations as they occur. The conditions that must hold after
//! convergence are in [`settled`], [`liveness`] and [`known()`]. Each checker has its own file.
//!
//! | checker | observes: invariant |
//! |---|---|
//! | [`Placement`] | starts: claim, specification, labels, capacity and trust permit them |
//! | [`Records`] | disks: no record is forged, rolled back, undeleted or dated in the future |
//! | [`PromisesKept`] | responses: acknowledged data is durable and survives a crash |
//! | [`AuthorRemembers`] | peers' disks and the wire: a record spreads only once durable at its author |
//! | [`Offers`] | placers: no slot that is known to be held is offered |
//! | [`Allotments`] | leaders: no zone takes a slot that another zone holds |
//! | [`OneAtATime`] | executors: no slot of exclusive work runs on two hosts at the same time |
//! | [`Keepers`] | voters' disks: the data of exclusive work never reverts to an older version |
//! | `Handover` | voters' disks: a new voter has every acknowledged key and object |
//! | [`Jobs`] | job coordinators: a batch's outcome is final, and accepted jobs finish |
//! | [`Messages`] | instances and disks: acknowledged messages arrive, only at subscribers, and never circle without delay |
//! | [`Rollouts`] | starts: a revision reaches a few slots at a time, and none after it fails |
//! | [`WorkKept`] | holders: a slot is released only for a valid reason |
//! | [`Deaths`] | verdicts: no node is declared down on one verdict, or by an isolated node |
//! | `SurplusReplicaChecker` | runs with paths: no duplicates while the link graph is connected |
//! | [`Twins`] | two processes with one key: the newer one exits |
//! | [`Dark`] | verdicts on satellites: none is declared overdue while out of contact |
//! | [`Reconciled`] | reconciliations: both sides end with the records that either had before |
//! | [`Churn`] | slot moves, table sizes and traffic: all stay within limits |
//! | [`Liveness`] | the end of a run: every slot has one holder, and all views are equal |
//! | [`Readable`] | datagrams: all can be decoded |

use crate::hooks;

mod author_remembers;
mod churn;
mod copies;
mod dark;
mod deaths;
mod duplicate_identity;
mod exclusive;
mod jobs;
mod knowledge;
pub mod liveness;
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
mod submissions;
mod surplus;
mod voter_data;
mod work_kept;
mod yielding;
mod zone_assignments;

pub use crate::cluster::observe::Violation;
pub use crate::cluster::stability::Calm;
#[allow(deprecated)]
pub use crate::compat::{Checker, Observed, always, with_an_end};
pub use author_remembers::AuthorRemembers;
pub use churn::Churn;
pub(crate) use copies::{VoterHandoverChecker, check_data_fully_replicated};
pub use dark::Dark;
pub use deaths::Deaths;
pub use duplicate_identity::Twins;
pub use exclusive::OneAtATime;
pub use jobs::{Jobs, told as jobs_told};
pub use liveness::{Liveness, whole};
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
pub use submissions::{known, refused};
pub(crate) use surplus::SurplusReplicaChecker;
pub use voter_data::Keepers;
pub use work_kept::WorkKept;
pub use zone_assignments::Allotments;

/// Returns the checkers that observe every run.
pub fn invariants() -> Vec<Box<dyn hooks::Checker>> {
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
        Box::<VoterHandoverChecker>::default(),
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

/// Returns the checkers for a run that must have converged when it ends: those of [`invariants`], plus
/// [`Liveness`].
pub fn invariants_and_liveness() -> Vec<Box<dyn hooks::Checker>> {
    let mut checkers = invariants();
    checkers.push(Box::new(Liveness));
    checkers
}
