//! SQLite databases whose transactions are kept in the stores of an Orbweave mesh. Internal to Orbweave.
#![doc(hidden)]
