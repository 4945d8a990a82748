//! Admin routes that read and write the contents of stores and containers. [`orbweave_api::store_data`]
//! describes the routes.

mod databases;
mod migrations;
mod statements;

use crate::inbox::ActorHandle;
use crate::queries::zones::ZoneQueries;
use axum::body::Body;
use axum::extract::rejection::{BytesRejection, JsonRejection};
use axum::extract::{DefaultBodyLimit, FromRequestParts, Path, Query};
use axum::routing::{get, post};
use axum::{Json, Router};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use http::request::Parts;
use orbweave_api::ApiError;
use orbweave_api::store_data::{KeyInfo, KeyPage, StoreAccess, StoreInfo};
use orbweave_core::Node;
use orbweave_core::durability::{StoreError, StoreUsage};
use orbweave_core::migration::LEDGERS;
use orbweave_core::register::{KEY_BYTES_MAX, STORE_BYTES};
use orbweave_core::workload::{WorkloadOptions, WorkloadSpec};
use orbweave_data::{MeshContainer, Page, SharedStore, StoreDriver};
use orbweave_model::WorkloadName;
use orbweave_model::uses::{DatabaseKind, MIRROR_SUFFIX, RESTORE_SUFFIX, SharedStoreName, workload_at_site};
use orbweave_net::Net;
use serde::Deserialize;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// The timeout of one operation on a key-value store.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout for listing keys or reading a single value.
const KEY_LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of a request body that contains a batch of entries to write or keys to delete.
const BATCH_BYTES_MAX: usize = 4 << 20;

/// The state of the store data routes: handles for looking up stores in the core and for opening them.
#[derive(Clone)]
pub struct StoreRoutesState {
    pub actor: ActorHandle,
    pub store_driver: StoreDriver,
    pub databases: orbweave_data::Databases,
    /// Has the components, with the migrations of their databases.
    pub net: Net,
    pub zones: ZoneQueries,
}

pub fn write_routes() -> Router<StoreRoutesState> {
    let limit = DefaultBodyLimit::max(BATCH_BYTES_MAX);
    Router::new()
        .route("/v1/store-data/{workload}", get(list_stores))
        .route("/v1/store-data/{workload}/keys", get(list_keys))
        .route("/v1/store-data/{workload}/value", get(get_value))
        .route("/v1/store-data/{workload}/entries", get(read_entries).post(write_entries).layer(limit))
        .route("/v1/store-data/{workload}/object", post(write_object))
        .route("/v1/store-data/{workload}/deletions", post(delete_keys).layer(limit))
        .route("/v1/store-data/{workload}/database", get(databases::get_info))
        .route(
            "/v1/store-data/{workload}/database/file",
            get(databases::export_file).post(databases::import_file),
        )
        .route("/v1/store-data/{workload}/database/statements", post(statements::run_statements))
}

fn to_api_error(error: StoreError) -> ApiError {
    match error {
        StoreError::NotApplied(why) | StoreError::Indeterminate(why) => ApiError::unavailable(why),
        StoreError::Refused(why) => ApiError::refused(why),
    }
}

/// Converts the error of a read operation to an API error. Removes "Nothing was written" from the core's
/// message for a missing quorum, because that sentence applies only to writes.
fn to_read_error(error: StoreError) -> ApiError {
    let mut error = to_api_error(error);
    error.error.truncate(error.error.trim_end_matches(". Nothing was written").len());
    error
}

/// Returns the stores that the workload's manifest names, and those that still hold data.
fn workload_stores(node: &Node, workload: &WorkloadName) -> Result<Vec<StoreInfo>, ApiError> {
    let name = SharedStoreName::format_workload_or_store_name(workload);
    let refused = |why: &str| ApiError::refused(format!("{name} {why}"));
    let body = node.spec_of(workload).ok_or_else(|| {
        let shared = format!("shared:{workload}").parse::<SharedStoreName>().ok();
        let fix = match shared.filter(|shared| node.spec_of(shared.owner_workload()).is_some()) {
            Some(shared) => format!("for the shared store, specify {shared}"),
            None => "see `orbweave store ls`; before an import, deploy the workload".to_owned(),
        };
        refused("is not deployed in this mesh").fix(fix)
    })?;
    if WorkloadSpec::decode(&body).is_ok_and(|spec| spec.exclusive.is_some()) {
        return Err(refused("is exclusive work, whose data only its own replicas can read and write")
            .fix("read or write the data by calling the workload's own functions"));
    }
    let options = WorkloadOptions::decode(&body).map_err(|e| ApiError::internal(e.to_string()))?;
    if options.drops_stores == Some(true) {
        return Err(refused("was deleted with its data")
            .fix("deploy the workload again before you import data into it"));
    }
    let uses = options.uses.unwrap_or_default();
    if uses.per_site.is_some() {
        let site = node.site_reports().into_iter().find(|report| report.site.template == *workload);
        let zone = site.map_or(node.zone().to_owned(), |report| report.site.zone);
        let example = SharedStoreName::format_workload_or_store_name(&workload_at_site(workload, &zone));
        return Err(refused("has its own data in each site").fix(format!("name a site, as in {example}")));
    }
    let info = |name: &String, container, bytes_max, ttl_ms| StoreInfo {
        name: name.clone(),
        container,
        bytes_max,
        bytes: 0,
        ttl_ms,
    };
    let keyvalue = uses.stores.iter().filter(|(_, store)| store.is_of_mesh());
    let keyvalue = keyvalue.map(|(name, store)| {
        info(name, false, Some(store.bytes_max.unwrap_or(STORE_BYTES)), store.lifetime_ms)
    });
    let containers = uses.containers.iter().filter(|(_, container)| container.mesh.is_some());
    let containers = containers.map(|(name, container)| info(name, true, container.mesh, None));
    let mut stores: Vec<StoreInfo> = keyvalue.chain(containers).collect();
    let usage = node.voter_group_report(workload).into_iter().flat_map(|group| group.stores);
    for usage in usage.filter(|usage| usage.name != LEDGERS) {
        match stores
            .iter_mut()
            .find(|store| store.name == usage.name && store.container == usage.is_container)
        {
            Some(store) => store.bytes = usage.size_bytes,
            None => stores.push(StoreInfo {
                bytes: usage.size_bytes,
                ..info(&usage.name, usage.is_container, None, None)
            }),
        }
    }
    if stores.is_empty() {
        if uses.shared_store_names().is_empty() && uses.has_database(DatabaseKind::Postgres) {
            return Err(refused("keeps its data on a PostgreSQL server, which this command does not reach")
                .fix("use the server's own tools, such as `psql` and `pg_dump`"));
        }
        let fix = match uses.shared_store_names().first() {
            Some(shared) => format!("name the shared store that the workload uses: {shared}"),
            None => "see `orbweave store ls`".to_owned(),
        };
        return Err(refused("has no store or container of its own in the mesh").fix(fix));
    }
    Ok(stores)
}

/// Fails if this zone has no mirror of a workload's stores, not even an incomplete one, and is not their home.
fn check_mirror_is_here(node: &Node, workload: &WorkloadName) -> Result<(), ApiError> {
    let mirrors = node.mirror_reports().into_iter().filter(|mirror| mirror.workload == *workload);
    let zones: BTreeSet<String> = mirrors.map(|mirror| mirror.zone).collect();
    if zones.contains(node.zone()) || node.mirror_location(workload).is_some() {
        return Ok(());
    }
    let name = SharedStoreName::format_workload_or_store_name(workload);
    Err(ApiError::refused(format!("this zone has no mirror of {name}")).fix(match zones.first() {
        Some(zone) => format!("run the command in the zone {zone}"),
        None => "give the store `mirrorTo`, and wait until `orbweave sites` lists its mirror".to_owned(),
    }))
}

fn set_aside_stores(node: &Node, workload: &WorkloadName, id: u64) -> Result<Vec<StoreInfo>, ApiError> {
    let data = node.set_aside_data_of(workload).into_iter().find(|data| data.created_at.0 == id).ok_or_else(
        || {
            let name = SharedStoreName::format_workload_or_store_name(workload);
            ApiError::refused(format!("{name} has no data set aside under the ID {id}"))
                .fix("see `orbweave store ls`")
        },
    )?;
    let info = |usage: StoreUsage| StoreInfo {
        name: usage.name,
        container: usage.is_container,
        bytes_max: None,
        bytes: usage.size_bytes,
        ttl_ms: None,
    };
    Ok(data.stores.into_iter().map(info).collect())
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct CopyQuery {
    set_aside: Option<u64>,
    access: Option<StoreAccess>,
}

/// An extractor for the workload that a request's path names, together with that workload's stores, and the suffix
/// of their names that selects another copy than the one in use.
struct WorkloadWithStores(WorkloadName, Vec<StoreInfo>, String);

impl FromRequestParts<StoreRoutesState> for WorkloadWithStores {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, handle: &StoreRoutesState) -> Result<Self, ApiError> {
        let path = Path::<WorkloadName>::from_request_parts(parts, handle).await;
        let Path(workload) = path.map_err(|e| ApiError::bad_request(e.body_text()))?;
        let query = Query::try_from_uri(&parts.uri).map_err(|e| ApiError::bad_request(e.body_text()))?;
        let Query(CopyQuery { set_aside, access }) = query;
        let suffix = match (set_aside, access) {
            (Some(id), _) => format!("@{id}"),
            (None, Some(StoreAccess::Mirror)) => MIRROR_SUFFIX.to_owned(),
            (None, Some(StoreAccess::Restore)) => RESTORE_SUFFIX.to_owned(),
            (None, None) => String::new(),
        };
        let owner = handle.actor.query_node(move |node| {
            let stores = match set_aside {
                Some(id) => set_aside_stores(node, &workload, id)?,
                None => workload_stores(node, &workload)?,
            };
            if access == Some(StoreAccess::Mirror) {
                check_mirror_is_here(node, &workload)?;
            }
            Ok(Self(workload, stores, suffix))
        });
        owner.await.ok_or_else(|| ApiError::unavailable("the node is stopping"))?
    }
}

#[derive(Deserialize)]
struct StoreDataQuery {
    store: String,
    #[serde(default)]
    container: bool,
    key: Option<String>,
    after: Option<String>,
}

enum OpenedStore {
    Store(SharedStore),
    Container(MeshContainer),
}

/// The existing store or container that a request addresses.
struct TargetStore {
    opened_store: OpenedStore,
    key: Option<String>,
    after_key: Option<String>,
}

impl FromRequestParts<StoreRoutesState> for TargetStore {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, handle: &StoreRoutesState) -> Result<Self, ApiError> {
        let query = Query::try_from_uri(&parts.uri).map_err(|e| ApiError::bad_request(e.body_text()))?;
        let Query(StoreDataQuery { store, container, key, after }) = query;
        if key.iter().chain(&after).any(|key| key.len() > KEY_BYTES_MAX) {
            return Err(ApiError::bad_request(format!(
                "the key is too long: the limit is {KEY_BYTES_MAX} bytes"
            )));
        }
        let WorkloadWithStores(workload, stores, suffix) =
            WorkloadWithStores::from_request_parts(parts, handle).await?;
        if !stores.iter().any(|info| info.name == store && info.container == container) {
            let owner = SharedStoreName::format_workload_or_store_name(&workload);
            return Err(
                ApiError::refused(format!("{owner} has no such store")).fix("see `orbweave store ls`")
            );
        }
        if databases::is_database(&store) {
            let name = format!("{}/{store}", SharedStoreName::format_workload_or_store_name(&workload));
            return Err(ApiError::refused("it is an SQLite database, which has no keys to read or write")
                .fix(format!(
                    "use `orbweave sql {name}`, or `store export` and `store import` of this release"
                )));
        }
        let store = store + &suffix;
        let opened = match container {
            true => OpenedStore::Container(MeshContainer::new(&handle.store_driver, workload, store)),
            false => OpenedStore::Store(SharedStore::new(&handle.store_driver, workload, store)),
        };
        Ok(Self { opened_store: opened, key, after_key: after })
    }
}

impl TargetStore {
    fn require_key(&self) -> Result<String, ApiError> {
        self.key.clone().ok_or_else(|| ApiError::bad_request("the query has no `key`"))
    }

    fn require_key_value_store(&self) -> Result<&SharedStore, ApiError> {
        match &self.opened_store {
            OpenedStore::Store(store) => Ok(store),
            OpenedStore::Container(_) => Err(ApiError::bad_request(
                "cannot read or write key-value entries in a container, which holds only objects",
            )),
        }
    }
}

async fn list_stores(WorkloadWithStores(_, stores, _): WorkloadWithStores) -> Json<Vec<StoreInfo>> {
    Json(stores)
}

async fn list_keys(
    TargetStore { opened_store: opened, after_key: after, .. }: TargetStore,
) -> Result<Json<KeyPage>, ApiError> {
    let (keys, next) = match opened {
        OpenedStore::Store(store) => {
            let (keys, next) = store.list(after, KEY_LOOKUP_TIMEOUT).await.map_err(to_read_error)?;
            (keys.into_iter().map(|key| KeyInfo { key, bytes: None }).collect(), next)
        }
        OpenedStore::Container(container) => {
            let (sizes, next) = container.list_sizes(after).await.map_err(to_read_error)?;
            (sizes.into_iter().map(|(key, size)| KeyInfo { key, bytes: Some(size) }).collect(), next)
        }
    };
    Ok(Json(KeyPage { keys, next }))
}

async fn get_value(target: TargetStore) -> Result<Body, ApiError> {
    let key = target.require_key()?;
    let body = match target.opened_store {
        OpenedStore::Store(store) => store
            .get_values(vec![key], KEY_LOOKUP_TIMEOUT)
            .await
            .map_err(to_read_error)?
            .pop()
            .flatten()
            .map(Body::from),
        OpenedStore::Container(container) => {
            let object = container.read(key, 0..u64::MAX).await.map_err(to_read_error)?;
            // A failed download aborts the response, which the client detects.
            object.map(|object| Body::from_stream(object.chunks))
        }
    };
    body.ok_or_else(|| ApiError::not_found("there is no such key"))
}

async fn read_entries(target: TargetStore) -> Result<Vec<u8>, ApiError> {
    Ok(target
        .require_key_value_store()?
        .read_page(target.after_key.clone(), OPERATION_TIMEOUT)
        .await
        .map_err(to_read_error)?
        .to_bytes())
}

async fn write_entries(target: TargetStore, body: Result<Bytes, BytesRejection>) -> Result<(), ApiError> {
    let body = body.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let page = Page::from_bytes(&body).map_err(|e| ApiError::bad_request(format!("invalid entries: {e}")))?;
    let changes = page.into_entries().map(|(key, value)| (key, Some(value))).collect();
    target.require_key_value_store()?.write(changes, OPERATION_TIMEOUT).await.map_err(to_api_error)
}

async fn write_object(target: TargetStore, body: Body) -> Result<(), ApiError> {
    let key = target.require_key()?;
    let OpenedStore::Container(container) = target.opened_store else {
        return Err(ApiError::bad_request(
            "cannot write an object to a key-value store, which holds only entries",
        ));
    };
    let body = Arc::new(Mutex::new(body.into_data_stream().map_err(|e| e.to_string()).fuse()));
    let chunks = stream::unfold(Arc::clone(&body), |body| async move {
        let chunk = body.lock().await.next().await?;
        Some((chunk, body))
    });
    let written = container.write(key, chunks.fuse().boxed()).await;
    // A client that is still sending would see a broken connection instead of the error.
    while let Some(Ok(_)) = body.lock().await.next().await {}
    written.map_err(to_api_error)
}

async fn delete_keys(
    target: TargetStore,
    keys: Result<Json<Vec<String>>, JsonRejection>,
) -> Result<Json<()>, ApiError> {
    let Json(keys) = keys.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let deleted = match target.opened_store {
        OpenedStore::Store(store) => {
            store.write(keys.into_iter().map(|key| (key, None)).collect(), OPERATION_TIMEOUT).await
        }
        OpenedStore::Container(container) => container.remove(keys).await,
    };
    deleted.map(Json).map_err(to_api_error)
}
