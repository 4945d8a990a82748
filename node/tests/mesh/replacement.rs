//! Data survives the replacement of machines.
