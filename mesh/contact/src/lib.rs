//! Computes contact windows, signal delays and earliest-arrival routes for satellites and ground stations.
//!
//! # Contract
//!
//! - **Deterministic on every machine.** This crate reads no clock and performs no IO. Positions are `f64`
//!   values computed only with `+ - * /`, `sqrt`, and trigonometry from the `libm` crate. Platform
//!   implementations differ in the last bit, and a contact that starts a millisecond later is a different
//!   schedule. Results derived from the geometry are integers: milliseconds of [`Wall`] time and microseconds
//!   of delay.
//! - **Windows are conservative.** A computed [`Window`] lies inside the true window, and each of its edges
//!   is within half a second of the true edge. No pass of at least the requested minimum length is missed.
//!   Every delay during a window is within its [`DelayRange`].
//! - **Input from peers is validated**: orbital elements, stations and contacts. Nothing panics, and every
//!   limit is a named constant.
//!
//! | topic | entry point |
//! |---|---|
//! | two-line elements and SGP4 propagation | [`Elements`], [`Propagator`] |
//! | Walker shells of circular orbits | [`Walker`] |
//! | a satellite's Earth-fixed position at a given time | [`Satellite`], [`Moment`] |
//! | station positions and satellite visibility | [`GroundStation`] |
//! | inter-satellite link topology | [`Walker::grid`], [`planes`] |
//! | a station's serving satellite in each 15 s interval | [`allocation`], [`serving`] |
//! | precomputed contact windows | [`Search`] |
//! | a plan of configured or computed contacts | [`ContactPlan`] |
//! | earliest-arrival routing | [`ContactPlan::earliest_arrival`] |
//!
//! # Example
//!
//! ```
//! use orbweave_contact::{Contact, ContactPlan, GroundStation, Search, Shipment, Walker, WalkerKind};
//! use orbweave_model::Wall;
//! use std::time::Duration;
//!
//! let epoch = Wall(1_734_220_800_000);
//! let shell = Walker {
//!     name: "shell".into(),
//!     kind: WalkerKind::Delta,
//!     inclination_deg: 53.0,
//!     altitude_km: 550.0,
//!     planes: 6,
//!     satellites_per_plane: 8,
//!     phasing: 1,
//!     epoch,
//! };
//! let satellites = shell.satellites()?;
//! let stations = [GroundStation::new("Zürich", 47.37, 8.54, 400.0, 25.0)?];
//!
//! // Build a plan from all passes of at least a minute within two hours.
//! let search = Search::new(epoch, Duration::from_secs(7_200), Duration::from_secs(60))?;
//! let mut plan = ContactPlan::default();
//! for pass in search.passes(&satellites, &stations)? {
//!     let contact = Contact { from: "zurich".to_owned(), to: satellites[pass.satellite].name().to_owned(), window: pass.window };
//!     plan.add(contact, 1_000_000)?;
//! }
//!
//! let first = satellites.iter().find_map(|s| plan.next_contact(&"zurich".to_owned(), &s.name().to_owned(), epoch)).unwrap();
//! let shipment = Shipment {
//!     from: first.from.clone(),
//!     to: first.to.clone(),
//!     bytes: 5_000_000,
//!     ready: epoch,
//!     deadline: first.window.ends,
//! };
//! let route = plan.earliest_arrival(&shipment).unwrap();
//! assert!(route.arrives >= first.window.begins.into());
//! plan.reserve(&shipment, &route)?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! [`Wall`]: orbweave_model::Wall

mod arrival;
mod circular;
mod earth;
mod grid;
mod ground;
mod light;
mod parts;
mod plan;
mod satellite;
mod search;
mod serving;
mod sgp4;
mod tle;
mod tle_format;
mod tracker;
mod vector;
mod walker;

pub use arrival::{Bottleneck, Hop, ReserveError, Route, Shipment};
use circular::CircularOrbit;
pub use earth::{Geodetic, Moment};
pub use grid::{Plane, planes, planes_grid};
pub use ground::{GroundStation, Look, StationError};
pub use light::{ATMOSPHERE_KM, DelayRange, LIGHT_KM_S, delay_us, line_of_sight};
#[doc(hidden)]
pub use parts::Part;
pub use plan::{CONTACTS_MAX, Contact, ContactPlan, DELAY_US_MAX, Micros, PlanError, Reach};
pub use satellite::{OrbitError, Satellite};
pub use search::{Crosslink, Pass, STEP_MAX, STEPS_MAX, Search, SearchError, WINDOWS_MAX};
pub use serving::{Allocation, REALLOCATION, Spike, allocation, serving};
pub use sgp4::{Propagator, PropagatorError};
pub use tle::{Elements, TLE_SETS_MAX, TleError, TleFault};
pub use tracker::{EDGE_MS, Window};
pub use vector::Vec3;
pub use walker::{SHELL_MAX, Walker, WalkerError, WalkerKind};
