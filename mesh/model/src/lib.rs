//! Basic types shared across the mesh: IDs, time, resources, labels, slots and limits.
//!
//! This crate performs no IO, reads no clock and uses no randomness. Every type that is sent over the network
//! is encoded as deterministic CBOR with integer keys ([`wire`]).
//!
//! ```
//! use orbweave_model::{Labels, Selector};
//!
//! let labels: Labels = ["tier=edge", "zone=north"].into_iter().map(|l| l.parse().unwrap()).collect();
//! let selector: Selector = "tier in (edge, cloud)".parse().unwrap();
//! assert!(selector.matches(&labels));
//! ```

mod backoff;
mod branch;
mod bucket_url;
mod event_kind;
mod id;
mod ip_range;
#[doc(hidden)]
pub mod isolation;
mod label;
pub mod limit;
mod nats_url;
pub mod plant;
#[doc(hidden)]
pub mod provider_url;
mod resource;
mod server;
mod slot;
mod store_url;
mod time;
pub mod uses;
pub mod wire;
mod word;

pub use backoff::Backoff;
#[doc(hidden)]
pub use branch::Branch;
pub use bucket_url::BucketUrl;
#[doc(hidden)]
pub use event_kind::EventKind;
pub use id::{
    Hash, IdError, InstanceId, MeshId, Namespace, NodeId, PublicKey, Signature, UploadId, WorkloadName,
};
pub use ip_range::IpRange;
#[doc(hidden)]
pub use label::TRUSTED_LABEL_PREFIX;
pub use label::{Label, LabelError, Labels, Selector};
pub use nats_url::NatsUrl;
pub use resource::Resources;
pub use server::{Scheme, Server, ServerError};
pub use slot::{SlotRange, Slots, pieces};
pub use store_url::StoreUrl;
pub use time::{Hlc, HlcClock, Mono, Now, Wall};
pub use word::Word;
