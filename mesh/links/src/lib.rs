//! A network link emulator that decides when, and whether, each message arrives.
//!
//! The crate is sans-IO and generic over the payload. It identifies endpoints by number, needs only the size
//! of each message, takes the time as an argument, and derives all randomness from a seed. The simulator
//! schedules arrivals on its own queue. Code that carries real packets uses an [`Emulator`], which includes a
//! queue:
//!
//! ```
//! use orbweave_links::{Care, Emulator, LinkModel, Parcel, Uniform};
//! use orbweave_model::Mono;
//! use std::time::Duration;
//!
//! let model = LinkModel::wan().delay(Duration::from_millis(40)).jitter(Duration::ZERO);
//! let mut net = Emulator::new(7, Uniform::new(model));
//! net.send(Mono(0), Parcel::new(0, 1, Care::Lossy, 200, "hello"));
//! assert!(net.poll(Mono(39_000_000)).is_none());
//! assert_eq!(net.poll(Mono(41_000_000)).map(|p| p.payload), Some("hello"));
//! ```
//!
//! Each direction of a link has its own model, cut state and random number generator. No state is kept for a
//! direction that has never carried a message.

mod clock;
mod contact;
pub mod dice;
mod emulator;
mod line;
mod links;
pub mod lookup;
mod loss;
mod meter;
mod model;
mod outbound;
mod parcel;
mod plan;
mod queue;
mod sky;
mod topology;

pub use clock::{BEGIN, SkyClock, mono_of};
pub use contact::{Contacts, DelayAt, DelayTable};
pub use emulator::Emulator;
pub use line::{Checked, ContactLine, LinkLine, WeatherLine};
pub use links::Links;
pub use loss::{Burst, Loss};
pub use meter::{CLASSES, Meter, Overhead, Sent};
pub use model::{Class, LinkModel, Weather};
pub use outbound::{BYTES_ON_THE_WAY_MAX, Outbound};
pub use parcel::{Care, Parcel};
pub use plan::{Member, Plan, SPEED_MAX};
pub use queue::Queue;
pub use sky::{Body, SkyLinks};
pub use topology::{OneByOne, RoundTrips, Route, Sites, Topology, Uniform};

#[cfg(test)]
mod tests;
