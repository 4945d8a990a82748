//! The routes of SQLite databases, which [`orbweave_api::sql`] describes.

use super::migrations::{DeployedMigrations, ImportPlan};
use super::{StoreRoutesState, WorkloadWithStores};
use crate::admin::scope::Rights;
use crate::disk::check_free_space_for_upload;
use crate::queries::database_copies::{self, Search};
use axum::Json;
use axum::body::{Body, BodyDataStream};
use axum::extract::{FromRequestParts, Query};
use axum::response::{IntoResponse, Response};
use axum::{Extension, extract::State};
use futures::StreamExt;
use http::StatusCode;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::request::Parts;
use orbweave_api::ApiError;
use orbweave_api::sql::{
    AppliedMigration, CopyHolder, DatabaseInfo, FILE_EXCESS_BYTES_MAX, ImportResult, MissingMigrations,
};
use orbweave_data::DatabaseId;
use orbweave_model::NodeId;
use orbweave_model::uses::{DatabaseKind, MIRROR_SUFFIX, RESTORE_SUFFIX, SharedStoreName};
use orbweave_sql::sqlite::Error;
use orbweave_sqlite::{FileError, FileOrigin, Limits, MigrationRecord, is_empty};
use orbweave_trust::access::Role;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio_util::io::ReaderStream;

/// Maximum number of connections, transfers and checks of one namespace's databases.
const REQUESTS_PER_NAMESPACE_MAX: usize = 8;
/// The time limit of an export, an import or a check is this, and the time for its bytes at the minimum rate.
const TRANSFER_TIME_BASE: Duration = Duration::from_secs(600);
const TRANSFER_BYTES_PER_SECOND_MIN: u64 = 100_000;
const MIGRATIONS_READ_TIMEOUT: Duration = Duration::from_secs(5);
const DOWNLOAD_CHUNK_BYTES: usize = 256 << 10;

static REQUESTS_BY_NAMESPACE: Mutex<BTreeMap<String, usize>> = Mutex::new(BTreeMap::new());

/// The database that a request addresses, and the request's options.
pub(super) struct TargetDatabase {
    pub id: DatabaseId,
    /// The name of its store, without the suffix that `id` may have.
    pub store: String,
    pub namespace: String,
    file_bytes_max: u64,
    verify: bool,
    replace: bool,
    migrations: Option<MissingMigrations>,
    restore: bool,
    applied: bool,
    newest: bool,
    copy_of: Option<NodeId>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct DatabaseQuery {
    store: String,
    #[serde(default)]
    read_only: bool,
    #[serde(default)]
    verify: bool,
    #[serde(default)]
    replace: bool,
    migrations: Option<MissingMigrations>,
    #[serde(default)]
    restore: bool,
    #[serde(default)]
    applied: bool,
    #[serde(default)]
    newest: bool,
    copy_of: Option<NodeId>,
}

impl FromRequestParts<StoreRoutesState> for TargetDatabase {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &StoreRoutesState) -> Result<Self, ApiError> {
        let query = Query::try_from_uri(&parts.uri).map_err(|e| ApiError::bad_request(e.body_text()))?;
        let Query(DatabaseQuery {
            store,
            read_only,
            verify,
            replace,
            migrations,
            restore,
            applied,
            newest,
            copy_of,
        }) = query;
        let WorkloadWithStores(workload, stores, suffix) =
            WorkloadWithStores::from_request_parts(parts, state).await?;
        let Some(info) = stores.iter().find(|info| info.name == store && is_database(&store)) else {
            let owner = SharedStoreName::format_workload_or_store_name(&workload);
            return Err(
                ApiError::refused(format!("{owner} has no such database")).fix("see `orbweave store ls`")
            );
        };
        let namespaces =
            parts.extensions.get::<Rights>().map(|rights| rights.authority.access().namespaces());
        let is_writable = info.bytes_max.is_some() && ["", RESTORE_SUFFIX].contains(&suffix.as_str());
        Ok(Self {
            namespace: namespaces.map(|all| all.owner(workload.as_str())).unwrap_or_default().to_owned(),
            file_bytes_max: info.bytes_max.map_or(0, |bytes| Limits::for_store(bytes).database_bytes),
            id: DatabaseId {
                workload,
                store: store.clone() + &suffix,
                is_read_only: read_only || !is_writable,
            },
            store,
            verify,
            replace,
            migrations,
            restore,
            applied,
            newest,
            copy_of,
        })
    }
}

impl TargetDatabase {
    pub fn is_mirror(&self) -> bool {
        self.id.store.ends_with(MIRROR_SUFFIX)
    }

    /// Finds the whole copy on another node that the request selects, if any.
    async fn find_copy(&self, state: &StoreRoutesState) -> Result<Search, ApiError> {
        if !self.newest && self.copy_of.is_none() {
            return Ok(Search::default());
        }
        let Some((_, name)) =
            DatabaseKind::of_store_key(&self.store).filter(|_| self.is_mirror() && !self.verify)
        else {
            return Err(ApiError::bad_request(
                "`newest` and `copyOf` need `access=mirror`, and exclude `verify`",
            ));
        };
        let (_permit, handles) = (self.take_permit()?, (&state.zones, &state.databases));
        let search = database_copies::find_newest(handles, (&self.id.workload, name), self.copy_of).await;
        match self.copy_of.filter(|node| search.newest.is_none() && *node != state.actor.id()) {
            Some(node) => {
                Err(ApiError::unavailable(format!("the node {} offers no whole copy", node.short())))
            }
            None => Ok(search),
        }
    }

    pub fn take_permit(&self) -> Result<Permit, ApiError> {
        let mut all = REQUESTS_BY_NAMESPACE.lock().unwrap_or_else(PoisonError::into_inner);
        let count = all.entry(self.namespace.clone()).or_default();
        if *count >= REQUESTS_PER_NAMESPACE_MAX {
            let error = format!(
                "this node already serves {count} connections and transfers for the databases of the namespace {}",
                self.namespace
            );
            return Err(ApiError::new(StatusCode::TOO_MANY_REQUESTS, error)
                .fix("close a shell of `orbweave sql`, or use another node"));
        }
        *count += 1;
        Ok(Permit(self.namespace.clone()))
    }
}

/// One of a namespace's concurrent requests.
pub(super) struct Permit(String);

impl Drop for Permit {
    fn drop(&mut self) {
        let mut all = REQUESTS_BY_NAMESPACE.lock().unwrap_or_else(PoisonError::into_inner);
        all.get_mut(&self.0).into_iter().for_each(|count| *count -= 1);
    }
}

pub(super) fn is_database(store: &str) -> bool {
    matches!(DatabaseKind::of_store_key(store), Some((DatabaseKind::Sqlite, _)))
}

pub(super) async fn get_info(
    State(state): State<StoreRoutesState>,
    Extension(rights): Extension<Rights>,
    target: TargetDatabase,
) -> Result<Json<DatabaseInfo>, ApiError> {
    if target.verify || target.newest || target.copy_of.is_some() {
        rights.require(Role::Deployer, Some(&target.namespace))?;
    }
    let (databases, search) = (&state.databases, target.find_copy(&state).await?);
    let (file_bytes_max, unreached_nodes) = (target.file_bytes_max, search.unreached);
    let mut info = DatabaseInfo { file_bytes_max, unreached_nodes, ..DatabaseInfo::default() };
    if let Some((copy, version)) = search.newest {
        info.mirror_age_ms = Some(crate::clock::wall_now().0.saturating_sub(version.as_of.0));
        info.copy_of = Some(CopyHolder { id: copy.holder.node, name: copy.holder.name });
        (info.file_bytes, info.empty) = (version.file_bytes, is_empty(version.file_bytes));
        return Ok(Json(info));
    }
    info.mirror_age_ms = databases.mirror_age_ms(&target.id).await.map_err(to_api_error)?;
    info.file_bytes = databases.database_file_bytes(&target.id).await.map_err(to_api_error)?;
    info.empty = is_empty(info.file_bytes);
    if target.verify || (target.applied && !info.empty) {
        let (_permit, open) =
            (target.take_permit()?, databases.open_database(&target.id).await.map_err(to_api_error)?);
        if target.verify {
            let timeout = transfer_timeout(info.file_bytes);
            info.lost_key = open.database.find_lost_key(timeout).await.map_err(to_api_error)?;
        }
        if target.applied {
            let applied =
                open.database.applied_migrations(MIGRATIONS_READ_TIMEOUT).await.map_err(to_api_error)?;
            let view = |MigrationRecord { name, checksum }| AppliedMigration { name, checksum };
            info.migrations = applied.into_iter().map(view).collect();
        }
    }
    Ok(Json(info))
}

pub(super) async fn export_file(
    State(state): State<StoreRoutesState>,
    target: TargetDatabase,
) -> Result<Response, ApiError> {
    let (databases, copy) = (&state.databases, target.find_copy(&state).await?.newest);
    let permit = target.take_permit()?;
    let (open, bytes) = match copy {
        Some((copy, version)) => {
            (databases.open_copy(&target.id, Arc::new(copy)).await, Ok(version.file_bytes))
        }
        None => (databases.open_database(&target.id).await, databases.database_file_bytes(&target.id).await),
    };
    let (open, bytes) = (open.map_err(to_api_error)?, bytes.map_err(to_api_error)?);
    let (file, permit) = run_to_end(async move {
        check_free_space_for_upload(&open.database.temporary_file().map_err(disk_error)?, bytes)?;
        let path = open.database.snapshot(transfer_timeout(bytes)).await.map_err(file_error)?;
        Ok((tokio::fs::File::open(&path).await.map_err(disk_error)?, permit))
    })
    .await?;
    // Send the length, so that the client can detect truncation.
    let length = file.metadata().await.map_err(disk_error)?.len().to_string();
    let chunks = ReaderStream::with_capacity(file, DOWNLOAD_CHUNK_BYTES).inspect(move |_| _ = &permit.0);
    let headers = [(CONTENT_TYPE, "application/octet-stream".to_owned()), (CONTENT_LENGTH, length)];
    Ok((headers, Body::from_stream(chunks)).into_response())
}

pub(super) async fn import_file(
    State(state): State<StoreRoutesState>,
    target: Result<TargetDatabase, ApiError>,
    body: Body,
) -> Result<Json<ImportResult>, ApiError> {
    let mut chunks = body.into_data_stream();
    let imported = async { import(&state, target?, &mut chunks).await }.await;
    // A client that is still sending would see a broken connection instead of the error.
    while let Some(Ok(_)) = chunks.next().await {}
    imported.map(Json)
}

async fn import(
    state: &StoreRoutesState,
    target: TargetDatabase,
    chunks: &mut BodyDataStream,
) -> Result<ImportResult, ApiError> {
    if target.id.is_read_only {
        return Err(ApiError::refused("the database is read-only"));
    }
    let databases = &state.databases;
    let (permit, open) =
        (target.take_permit()?, databases.open_database(&target.id).await.map_err(to_api_error)?);
    let path = open.database.temporary_file().map_err(disk_error)?;
    let bytes = receive_file(chunks, &path, target.file_bytes_max + FILE_EXCESS_BYTES_MAX).await?;
    // The import makes a normalised copy.
    check_free_space_for_upload(&path, bytes)?;
    let old_bytes = databases.database_file_bytes(&target.id).await.map_err(to_api_error)?;
    if !target.replace && !is_empty(old_bytes) {
        return Err(file_error(FileError::NotEmpty));
    }
    let deployed = DeployedMigrations::read(state, &target.id.workload, &target.store).await?;
    run_to_end(async move {
        // The file is in the database's directory, so it is dropped first.
        let (_permit, open) = (permit, open);
        let (path, database, timeout) = (path, &open.database, transfer_timeout(bytes));
        let plan = match target.restore {
            true => ImportPlan::for_restore(deployed, target.migrations),
            false => ImportPlan::check(database, &path, deployed, target.migrations, timeout)
                .await
                .map_err(file_error)??,
        };
        let origin = if target.restore { FileOrigin::Restore } else { FileOrigin::User };
        let imported = match target.replace {
            true => database.replace(&path, origin, timeout).await,
            false => database.import_if_empty(&path, origin, timeout).await,
        };
        imported.map_err(file_error)?;
        Ok(plan.finish(database).await)
    })
    .await
}

async fn receive_file(chunks: &mut BodyDataStream, path: &Path, bytes_max: u64) -> Result<u64, ApiError> {
    let (mut file, mut bytes) = (tokio::fs::File::create(path).await.map_err(disk_error)?, 0);
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(|e| ApiError::bad_request(format!("the upload was interrupted: {e}")))?;
        bytes += chunk.len() as u64;
        if bytes > bytes_max {
            return Err(ApiError::new(
                StatusCode::PAYLOAD_TOO_LARGE,
                "the file exceeds the database's limit",
            )
            .fix("raise the database's size in the manifest"));
        }
        check_free_space_for_upload(path, chunk.len() as u64)?;
        file.write_all(&chunk).await.map_err(disk_error)?;
    }
    // SQLite takes an empty file for an empty database.
    if bytes < 2 {
        return Err(ApiError::refused("the file is not an SQLite database"));
    }
    file.flush().await.map(|()| bytes).map_err(disk_error)
}

/// Runs work whose threads would continue if the client left, so that it keeps its permit and its files.
async fn run_to_end<T: Send + 'static>(
    work: impl Future<Output = Result<T, ApiError>> + Send + 'static,
) -> Result<T, ApiError> {
    let stopped = |_| to_api_error(Error::Indeterminate("the node is stopping".to_owned()));
    tokio::spawn(work).await.map_err(stopped)?
}

fn transfer_timeout(bytes: u64) -> Duration {
    TRANSFER_TIME_BASE + Duration::from_secs(bytes / TRANSFER_BYTES_PER_SECOND_MIN)
}

pub(super) fn to_api_error(error: Error) -> ApiError {
    match error {
        Error::NotApplied(reason) => ApiError::unavailable(reason.trim_end_matches(". Nothing was written")),
        Error::Indeterminate(reason) => ApiError::new(StatusCode::GATEWAY_TIMEOUT, reason),
        Error::Statement(_, reason) | Error::Full(reason) => ApiError::refused(reason),
    }
}

fn file_error(error: FileError) -> ApiError {
    match error {
        FileError::Io(error) => disk_error(error),
        FileError::Database(error) => to_api_error(error),
        invalid @ FileError::Invalid(_) => ApiError::refused(invalid.to_string()),
        error @ FileError::NotEmpty => ApiError::refused(error.to_string()).fix("add --replace"),
    }
}

fn disk_error(error: std::io::Error) -> ApiError {
    ApiError::internal(format!("cannot buffer the database on the node's disk: {error}"))
}
