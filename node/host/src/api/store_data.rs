//! The contents of stores.
