//! The contents of stores. All routes are below `/v1/store-data/{workload}` and need the full token.
//!
//! | route | query | body |
//! |---|---|---|
//! | `GET` | | responds with a [`StoreInfo`] for each store and container |
//! | `GET /keys` | `store`, `container`, `after` | responds with a [`KeyPage`] |
//! | `GET /value` | `store`, `container`, `key` | responds with a value or an object; 404 if there is none |
//! | `GET /entries` | `store`, `after` | responds with an `orbweave_data::Page` |
//! | `POST /entries` | `store` | an `orbweave_data::Page` to write |
//! | `POST /object` | `store`, `key` | the bytes of an object to write |
//! | `POST /deletions` | `store`, `container` | a JSON list of keys to delete |
//!
//! With `setAside=ID`, the `GET` routes read data that was set aside.
//!
//! Every request is idempotent. After a 503 it can be retried; a write may or may not have been applied.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A key-value store or a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StoreInfo {
    /// The store's name in the manifest.
    pub name: String,
    /// Whether this is a container of objects.
    pub container: bool,
    /// The size limit in bytes. `None` if the store has been removed from the manifest, which makes it
    /// read-only.
    pub bytes_max: Option<u64>,
    /// The store's approximate size in bytes, as counted towards its size limit.
    pub bytes: u64,
    /// The TTL of the store's values, in milliseconds.
    pub ttl_ms: Option<u64>,
}

/// A page of keys in ascending order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeyPage {
    /// The keys on this page. The list may be empty even if more pages follow.
    pub keys: Vec<KeyInfo>,
    /// The value to pass as the `after` query parameter to get the next page. `None` on the last page.
    pub next: Option<String>,
}

/// A key, or the name of an object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeyInfo {
    /// The key, or the name of the object.
    pub key: String,
    /// The size of the object in bytes. Absent for the keys of a key-value store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
}

/// The value of the query parameter `access`.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum StoreAccess {
    /// Reads the mirror in this node's zone.
    Mirror,
    /// Fills a store that is being restored.
    Restore,
}
