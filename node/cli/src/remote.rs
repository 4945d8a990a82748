//! Remote work: a command line that is not a node reaches the mesh with a user's key.

pub(crate) mod contexts;
pub(crate) mod credentials;
pub(crate) mod session;
