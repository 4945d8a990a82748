//! What stopping a node would put at risk.

use crate::driver::NodeHandle;
use axum::Router;

pub fn reading() -> Router<NodeHandle> {
    Router::new()
}
