//! Placement decisions as pure functions: where each replica should run, and which node holds it.
//!
//! This crate has no notion of records, links or time. A driver, the core or a simulator supplies the
//! candidates and conflicting claims. Ranking and merging use only integers, so that all nodes with the same
//! view reach the same decision.
//!
//! ```
//! use orbweave_model::NodeId;
//! use orbweave_scheduler::rank::rank_of;
//!
//! let nodes = [NodeId([1; 32]), NodeId([2; 32]), NodeId([3; 32])];
//! let ranks: Vec<_> = nodes.iter().map(|n| rank_of(*n, "hello", 0, nodes.iter().copied())).collect();
//! assert_eq!({ let mut r = ranks.clone(); r.sort(); r }, vec![0, 1, 2]);
//! ```

pub mod balance;
pub mod candidate;
pub mod contract;
pub mod coordinate;
pub mod lots;
pub mod newcomers;
pub mod policy;
pub mod quota;
pub mod rank;
pub mod rivals;
mod scoring;
pub mod term;
pub mod verdict;
pub mod zones;
