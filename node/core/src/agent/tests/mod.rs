//! Unit tests of the agent in isolation.

mod admission;
mod bench;
mod claims;
mod conflicts;
mod instances;
mod moves;
mod prefetch;
mod rollouts;
mod trials;
