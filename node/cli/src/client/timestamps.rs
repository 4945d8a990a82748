//! Dates the records that commands sign.

use super::get_json_if_supported;
use crate::output;
use orbweave_api::Client;
use orbweave_api::fleet::Fleet;
use orbweave_failure::Failure;
use orbweave_model::{Hlc, Wall, limit};
use std::time::Duration;

/// How far ahead a record must be for nodes to regard its date as an error, with a margin.
pub(crate) const FUTURE_MIN: Duration = limit::CLOCK_AHEAD_MAX.saturating_mul(5);

/// Returns the timestamp for a record that replaces one signed at `previous_ms`. It is later even if the local clock
/// is behind. The exception is a record from the node's future, which nodes replace with one dated now.
pub async fn after(client: &Client, previous_ms: Option<u64>) -> Result<Hlc, Failure> {
    let (now, next) = (Wall(output::now_ms()), Wall(previous_ms.map_or(0, |ms| ms.saturating_add(1))));
    let mut wall = now.max(next);
    if next > now + limit::CLOCK_AHEAD_MAX
        && let Some(Fleet { at_ms, .. }) = get_json_if_supported(client, "/v1/fleet").await?
        && next > Wall(at_ms) + FUTURE_MIN
    {
        wall = Wall(at_ms);
    }
    Ok(Hlc { wall, count: 0 })
}
