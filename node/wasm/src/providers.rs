//! Traits for the resources outside the mesh that guests may use. The node supplies an implementation (a
//! provider) of each; a resource without a provider is absent or denied.

pub(crate) mod blobstore;
pub(crate) mod config;
pub(crate) mod data;
pub(crate) mod http;
pub(crate) mod keyvalue;
pub(crate) mod messaging;
pub(crate) mod network;
pub mod otel;
pub(crate) mod reuse;
pub(crate) mod usage;

use crate::files::Files;
use blobstore::{Container, Containers};
use config::Config;
use futures::future::BoxFuture;
use http::HttpClient;
use keyvalue::{Store, Stores};
use network::Network;
use reuse::ReusePolicy;
use std::sync::Arc;

/// The providers of the external resources that one workload may use. Build a value from
/// `Providers::default()`, which has none.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct Providers {
    /// The configuration values for `wasi:config`.
    pub config: Option<Arc<dyn Config>>,
    /// The client for outgoing HTTP requests.
    pub http: Option<Arc<dyn HttpClient>>,
    /// The policy for sockets.
    pub network: Option<Arc<dyn Network>>,
    /// The workload's key-value stores.
    pub stores: Option<Arc<dyn Stores>>,
    /// The workload's object containers.
    pub containers: Option<Arc<dyn Containers>>,
    /// The workload's files.
    pub files: Option<Arc<dyn Files>>,
    /// The workload's SQLite databases.
    #[doc(hidden)]
    pub sqlite: Option<Arc<dyn orbweave_sql::sqlite::Databases>>,
    /// The workload's PostgreSQL databases.
    #[doc(hidden)]
    pub postgres: Option<Arc<dyn orbweave_sql::postgres::Databases>>,
    /// The settings for instance reuse. If `None`, every call gets a fresh instance.
    #[doc(hidden)]
    pub reuse: Option<Arc<dyn ReusePolicy>>,
    /// The receiver of the guests' spans and log records. If `None`, they are discarded.
    #[doc(hidden)]
    pub otel: Option<Arc<dyn otel::GuestTelemetry>>,
    /// The counters to which the guests' use of resources is added.
    #[doc(hidden)]
    pub usage: Arc<usage::ResourceUsage>,
}

/// The stores and containers that one call has opened. The call keeps them even if their providers are
/// replaced while it runs.
#[derive(Default)]
pub(crate) struct OpenedStoresAndContainers {
    stores: Vec<(String, Arc<dyn Store>)>,
    containers: Vec<(String, Arc<dyn Container>)>,
}

impl OpenedStoresAndContainers {
    pub fn get_or_open_store(&mut self, providers: &Providers, name: &str) -> Option<Arc<dyn Store>> {
        get_or_open(&mut self.stores, name, || providers.stores.as_ref()?.open(name))
    }

    pub fn get_or_open_container(&mut self, providers: &Providers, name: &str) -> Option<Arc<dyn Container>> {
        get_or_open(&mut self.containers, name, || providers.containers.as_ref()?.open(name))
    }
}

fn get_or_open<T: Clone>(
    opened: &mut Vec<(String, T)>,
    name: &str,
    open: impl FnOnce() -> Option<T>,
) -> Option<T> {
    if let Some((_, existing)) = opened.iter().find(|(existing, _)| existing == name) {
        return Some(existing.clone());
    }
    open().inspect(|new| opened.push((name.to_owned(), new.clone())))
}

/// A boxed future that resolves to a value or an error message.
pub type Later<T> = BoxFuture<'static, std::result::Result<T, String>>;
