//! The contents of stores.

use crate::driver::NodeHandle;
use axum::Router;

pub fn changing() -> Router<NodeHandle> {
    Router::new()
}
