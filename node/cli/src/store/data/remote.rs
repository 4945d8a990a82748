//! Resolves store names, and provides a client for the admin API routes that read and write a store's
//! contents.

use super::database::is_database;
use crate::args::store::StoreName;
use crate::client::{get_json_if_supported, percent_encode};
use crate::output;
use bytes::Bytes;
use futures::stream::BoxStream;
use http::StatusCode;
use orbweave_api::client::Pieces;
use orbweave_api::store_data::{KeyPage, StoreAccess, StoreInfo};
use orbweave_api::{Client, ClientError};
use orbweave_data::Page;
use orbweave_failure::Failure;
use orbweave_model::uses::DatabaseKind;
use orbweave_model::{NodeId, WorkloadName};
use serde::de::IgnoredAny;
use std::fmt;
use std::sync::Once;
use std::time::{Duration, Instant};

/// How long a request is retried while the store is unavailable.
pub const UNAVAILABLE_STORE_RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const UNAVAILABLE_STORE_RETRY_DELAY: Duration = Duration::from_millis(250);

/// Returns all stores and containers of a workload, including old copies.
pub async fn list_stores<'a>(
    client: &'a Client,
    owner: &WorkloadName,
) -> Result<Vec<StoreClient<'a>>, Failure> {
    let stores: Vec<StoreInfo> = client.get(&format!("/v1/store-data/{owner}")).await?;
    let open = |info| StoreClient {
        client,
        owner_workload: owner.clone(),
        set_aside_id: None,
        access: None,
        copy_of: None,
        info,
    };
    Ok(stores.into_iter().map(open).collect())
}

impl StoreName {
    /// Returns the stores and containers that this name selects. Fails if there are none.
    pub async fn resolve<'a>(&self, client: &'a Client) -> Result<Vec<StoreClient<'a>>, Failure> {
        self.resolve_among(client, |_| true).await
    }

    /// Like [`Self::resolve`], but selects a database even if a store has the same name.
    pub async fn resolve_databases<'a>(&self, client: &'a Client) -> Result<Vec<StoreClient<'a>>, Failure> {
        self.resolve_among(client, is_database).await
    }

    /// A name without `sqlite:` stands for a database unless a store that `is_candidate` accepts has it.
    async fn resolve_among<'a>(
        &self,
        client: &'a Client,
        is_candidate: fn(&str) -> bool,
    ) -> Result<Vec<StoreClient<'a>>, Failure> {
        // An earlier release would read the store itself.
        if self.access.is_some() && get_json_if_supported::<IgnoredAny>(client, "/v1/sites").await?.is_none()
        {
            return Err(Failure::new("this node runs an earlier release, which has no mirrors")
                .fix("use an upgraded node"));
        }
        let query = self.set_aside_id.map(|id| format!("?setAside={id}")).unwrap_or_default();
        let stores: Vec<StoreInfo> =
            client.get(&format!("/v1/store-data/{}{query}", self.owner_workload)).await?;
        // An earlier release ignores the query, and lists the data in use.
        if self.set_aside_id.is_some() && stores.iter().any(|store| store.bytes_max.is_some()) {
            return Err(Failure::new("this node runs an earlier release, which sets no data aside")
                .fix("use an upgraded node"));
        }
        let wanted = self.store.as_ref().map(|name| {
            let is_exact = is_candidate(name) && stores.iter().any(|store| store.name == *name);
            if is_exact { name.clone() } else { DatabaseKind::Sqlite.store_key(name) }
        });
        let stores = stores.into_iter().map(|info| StoreClient {
            client,
            owner_workload: self.owner_workload.clone(),
            set_aside_id: self.set_aside_id,
            access: self.access,
            copy_of: None,
            info,
        });
        let is_named = |store: &StoreClient| wanted.as_ref().is_none_or(|name| *name == store.info.name);
        let (selected, others): (Vec<_>, Vec<_>) = stores.partition(is_named);
        if selected.is_empty() {
            return Err(Failure::new(format!("there is no store {self}"))
                .fix(format!("name one of these stores: {}", format_store_names(&others))));
        }
        let candidates = selected.iter().filter(|store| is_candidate(&store.info.name));
        for store in candidates.filter(|store| store.info.bytes_max.is_none() && self.set_aside_id.is_none())
        {
            output::warn(&format!(
                "{store} is an old copy: the workload now uses another provider, or no longer has this store"
            ));
        }
        Ok(selected)
    }
}

/// Formats the stores' names as a comma-separated list.
pub fn format_store_names(stores: &[StoreClient]) -> String {
    stores.iter().map(StoreClient::to_string).collect::<Vec<_>>().join(", ")
}

/// A client for one store or container.
pub struct StoreClient<'a> {
    pub client: &'a Client,
    pub owner_workload: WorkloadName,
    set_aside_id: Option<u64>,
    access: Option<StoreAccess>,
    /// For the mirror of a database, the other node whose whole copy is read.
    pub copy_of: Option<NodeId>,
    pub info: StoreInfo,
}

impl StoreClient<'_> {
    /// Returns a client that reads this zone's mirror of the store.
    pub fn into_mirror(self) -> Self {
        Self { access: Some(StoreAccess::Mirror), ..self }
    }

    pub fn is_database(&self) -> bool {
        is_database(&self.info.name)
    }

    pub fn is_mirror(&self) -> bool {
        self.access == Some(StoreAccess::Mirror)
    }

    pub fn is_being_restored(&self) -> bool {
        self.access == Some(StoreAccess::Restore)
    }

    /// Returns false for a mirror, for data that was set aside, and for an old copy.
    pub fn is_writable(&self) -> bool {
        self.info.bytes_max.is_some() && !self.is_mirror()
    }
}

impl fmt::Display for StoreClient<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (owner_workload, store) = (self.owner_workload.clone(), Some(self.info.name.clone()));
        StoreName { owner_workload, set_aside_id: self.set_aside_id, access: self.access, store }.fmt(f)
    }
}

fn has_status(error: &ClientError, status: StatusCode) -> bool {
    matches!(error, ClientError::Refused(refusal) if refusal.status == status)
}

/// Returns whether a request failed because the store was unavailable. The operation then either had no
/// effect or has an unknown outcome.
pub fn is_unavailable(error: &ClientError) -> bool {
    has_status(error, StatusCode::SERVICE_UNAVAILABLE)
}

/// Retries an idempotent request while the store is unavailable, for up to `time` after the first failure.
pub async fn retry_while_unavailable<T>(
    time: Duration,
    request: impl AsyncFn() -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    let mut first_failure = None;
    loop {
        match request().await {
            Err(error)
                if is_unavailable(&error)
                    && first_failure.get_or_insert_with(Instant::now).elapsed() < time =>
            {
                static RETRY_NOTICE: Once = Once::new();
                if time == UNAVAILABLE_STORE_RETRY_TIMEOUT {
                    let seconds = time.as_secs();
                    RETRY_NOTICE.call_once(|| {
                        output::note(&format!("The store is unavailable; retrying for {seconds} s."))
                    });
                }
                tokio::time::sleep(UNAVAILABLE_STORE_RETRY_DELAY).await;
            }
            result => return result,
        }
    }
}

impl StoreClient<'_> {
    /// Returns the path of a route for this store, with one optional query parameter.
    pub fn build_request_path(&self, route: &str, parameter: &str, value: Option<&str>) -> String {
        let (Self { owner_workload: owner, info, .. }, store) = (self, percent_encode(&self.info.name));
        let parameter =
            value.map(|value| format!("&{parameter}={}", percent_encode(value))).unwrap_or_default();
        let set_aside = self.set_aside_id.map(|id| format!("&setAside={id}")).unwrap_or_default();
        let access = self.access.map_or("", |access| match access {
            StoreAccess::Mirror => "&access=mirror",
            StoreAccess::Restore => "&access=restore",
        });
        let copy = self.copy_of.map(|node| format!("&copyOf={node}")).unwrap_or_default();
        format!(
            "/v1/store-data/{owner}/{route}?store={store}&container={}{set_aside}{access}{copy}{parameter}",
            info.container
        )
    }

    /// Converts a client error to a failure that names the store.
    pub fn to_failure(&self, error: ClientError) -> Failure {
        let is_unavailable = is_unavailable(&error);
        let failure = Failure::from(error).about(self);
        if is_unavailable { failure.fix("see the store's health in `orbweave store ls`") } else { failure }
    }

    /// Fetches the page of keys after a cursor.
    pub async fn fetch_keys(&self, after: Option<&str>) -> Result<KeyPage, Failure> {
        let path = self.build_request_path("keys", "after", after);
        retry_while_unavailable(UNAVAILABLE_STORE_RETRY_TIMEOUT, async || self.client.get(&path).await)
            .await
            .map_err(|e| self.to_failure(e))
    }

    /// Fetches the page of keys and values after a cursor.
    pub async fn fetch_entries(&self, after: Option<&str>) -> Result<Page, Failure> {
        let path = self.build_request_path("entries", "after", after);
        let bytes = retry_while_unavailable(UNAVAILABLE_STORE_RETRY_TIMEOUT, async || {
            self.client.get_bytes(&path).await
        })
        .await;
        let page = Page::from_bytes(&bytes.map_err(|e| self.to_failure(e))?);
        page.map_err(|e| self.to_failure(ClientError::Malformed(e.to_string())))
    }

    /// Streams a value or an object. Returns `None` if it does not exist.
    pub async fn fetch_value(&self, key: &str, retry_for: Duration) -> Result<Option<Pieces>, ClientError> {
        let path = self.build_request_path("value", "key", Some(key));
        match retry_while_unavailable(retry_for, async || self.client.get_pieces(&path).await).await {
            Err(error) if has_status(&error, StatusCode::NOT_FOUND) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Writes a page of keys and values.
    pub async fn write_entries(&self, page: &Page) -> Result<(), Failure> {
        let (path, body) = (self.build_request_path("entries", "", None), Bytes::from(page.to_bytes()));
        let written = retry_while_unavailable(UNAVAILABLE_STORE_RETRY_TIMEOUT, async || {
            self.client.post_bytes(&path, body.clone()).await
        })
        .await;
        written.map(drop).map_err(|e| self.to_failure(e))
    }

    /// Writes an object. `body` provides its bytes for each attempt.
    pub async fn write_object(
        &self,
        name: &str,
        body: impl Fn() -> BoxStream<'static, std::io::Result<Bytes>>,
    ) -> Result<(), Failure> {
        let path = self.build_request_path("object", "key", Some(name));
        retry_while_unavailable(UNAVAILABLE_STORE_RETRY_TIMEOUT, async || {
            self.client.post_stream(&path, body()).await
        })
        .await
        .map_err(|e| self.to_failure(e))
    }

    /// Deletes keys or objects.
    pub async fn delete(&self, keys: &[String]) -> Result<(), Failure> {
        let path = self.build_request_path("deletions", "", None);
        retry_while_unavailable(UNAVAILABLE_STORE_RETRY_TIMEOUT, async || {
            self.client.post(&path, &keys).await
        })
        .await
        .map_err(|e| self.to_failure(e))
    }
}
