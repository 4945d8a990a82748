//! The admin API: the types and client of `orbweave-api`, and the server.

pub use crate::admin::server::AdminServer;
pub use crate::admin::{dashboard, page, server};
pub use orbweave_api::*;
