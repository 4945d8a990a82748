//! The voters of stores and exclusive work.

use crate::driver::NodeHandle;
use axum::Router;

pub fn reading() -> Router<NodeHandle> {
    Router::new()
}
