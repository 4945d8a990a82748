//! Admin routes that use the node's handle directly.

mod drain;
mod store_data;
mod trust;
mod voters;

use super::NodeHandle;
use crate::api::backend::Routes;

pub fn of(handle: &NodeHandle) -> Routes {
    let reading = voters::reading().merge(drain::reading()).merge(trust::reading());
    let changing = store_data::changing();
    Routes { reading: reading.with_state(handle.clone()), changing: changing.with_state(handle.clone()) }
}
