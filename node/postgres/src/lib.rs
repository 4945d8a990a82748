//! Pooled PostgreSQL connections for the guests of an Orbweave mesh. Internal to Orbweave.
#![doc(hidden)]
