//! Refuses a size that is too small for a database's file, because the database could then not grow.

use crate::client::percent_encode;
use crate::output;
use crate::workload::sites;
use futures::{StreamExt, TryStreamExt, stream};
use http::StatusCode;
use orbweave_api::sql::DatabaseInfo;
use orbweave_api::voters::GroupView;
use orbweave_api::{Client, ClientError};
use orbweave_core::register::STORE_BYTES;
use orbweave_core::workload::WorkloadOptions;
use orbweave_failure::Failure;
use orbweave_model::WorkloadName;
use orbweave_model::uses::{DatabaseKind, SharedStoreName, StoreUse};
use orbweave_sqlite::{Limits, store_bytes_for};
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(6);
const CONCURRENT_REQUESTS_MAX: usize = 32;

/// Checks the databases whose size is lowered, or that return to the manifest. Warns about those out of reach.
pub async fn check_databases(
    client: &Client,
    owner: &WorkloadName,
    current: &WorkloadOptions,
    desired: &WorkloadOptions,
) -> Result<(), Failure> {
    let may_have_data = current.stores.is_some() || sites::template_of(current).is_some();
    let Some(uses) = desired.uses.as_ref().filter(|_| may_have_data) else { return Ok(()) };
    let size = |used: &StoreUse| used.bytes_max.unwrap_or(STORE_BYTES);
    for (name, used) in uses.databases(DatabaseKind::Sqlite).filter(|(_, used)| used.is_of_mesh()) {
        let store = DatabaseKind::Sqlite.store_key(name);
        let before = current.uses.as_ref().and_then(|uses| uses.mesh_store(&store)).map(size);
        if before.is_some_and(|before| before <= size(used)) {
            continue;
        }
        let owners = match sites::template_of(current) {
            Some(_) => {
                let all = sites::fetch_site_workloads(client, owner).await?.into_iter();
                all.filter(|of| of.created).map(|of| (of.workload, of.in_reach)).collect()
            }
            None => vec![(owner.clone(), true)],
        };
        let check = async |(owner, is_in_reach): (WorkloadName, bool)| {
            let shown = format!("{}/{store}", SharedStoreName::format_workload_or_store_name(&owner));
            let file_bytes = fetch_file_bytes(client, &owner, &store, is_in_reach).await;
            let limit = Limits::for_store(size(used)).database_bytes;
            match file_bytes.filter(|bytes| *bytes > limit) {
                Some(bytes) => return Err(too_small_error(&shown, bytes, limit)),
                None if file_bytes.is_some() => return Ok(()),
                None => {}
            }
            // The voters publish the size of the store, which holds the file compressed, and its log.
            let usage =
                GroupView::fetch(client, &owner).await.ok().flatten().into_iter().flat_map(|of| of.stores);
            match usage.filter(|of| of.name == store).map(|of| of.bytes).max() {
                Some(bytes) if bytes > size(used) => return Err(too_small_error(&shown, bytes, limit)),
                None if before.is_none() => {}
                _ => output::warn(&format!(
                    "cannot read the size of {shown}. If its file exceeds the new limit of {}, it cannot grow \
                     until you raise the size again",
                    output::bytes(limit)
                )),
            }
            Ok(())
        };
        stream::iter(owners).map(Ok).try_for_each_concurrent(CONCURRENT_REQUESTS_MAX, check).await?;
    }
    Ok(())
}

/// Returns `None` if the database does not respond. A site that is out of reach may have a mirror here.
async fn fetch_file_bytes(
    client: &Client,
    owner: &WorkloadName,
    store: &str,
    is_in_reach: bool,
) -> Option<u64> {
    let access = if is_in_reach { "" } else { "&access=mirror" };
    let path = format!("/v1/store-data/{owner}/database?store={}{access}", percent_encode(store));
    match tokio::time::timeout(REQUEST_TIMEOUT, client.get::<DatabaseInfo>(&path)).await.ok()? {
        Ok(info) => Some(info.file_bytes),
        // There is no such database yet.
        Err(ClientError::Refused(error))
            if is_in_reach && error.status == StatusCode::UNPROCESSABLE_ENTITY =>
        {
            Some(0)
        }
        Err(_) => None,
    }
}

fn too_small_error(database: &str, bytes: u64, limit: u64) -> Failure {
    let mib = store_bytes_for(bytes).div_ceil(1 << 20);
    Failure::new(format!(
        "{database} has {}, but the manifest would limit it to {}",
        output::bytes(bytes),
        output::bytes(limit)
    ))
    .fix(format!(
        "specify at least `{{ mesh: {mib}Mi }}`; to shrink the file first, delete rows, then `store export` and \
         `store import --replace` it"
    ))
}
