//! What depends on a key.

use crate::driver::NodeHandle;
use axum::Router;

pub fn reading() -> Router<NodeHandle> {
    Router::new()
}
