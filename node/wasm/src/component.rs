//! Static information about a component: its imports, its exports and their types.

pub(crate) mod exports;
pub(crate) mod imports;
pub(crate) mod interfaces;
pub(crate) mod outline;
pub(crate) mod release_candidate;
pub(crate) mod wave;
pub(crate) mod wit;
