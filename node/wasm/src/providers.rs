//! What guests may use of the world outside the mesh, each behind a narrow trait. Who provides it is
//! the driver's business; what is not provided is absent or denied.

pub(crate) mod blobstore;
pub(crate) mod config;
pub(crate) mod data;
pub(crate) mod http;
pub(crate) mod keyvalue;
pub(crate) mod messaging;
pub(crate) mod network;

use crate::files::Files;
use blobstore::{Container, Containers};
use config::Config;
use futures::future::BoxFuture;
use http::HttpClient;
use keyvalue::{Store, Stores};
use network::Network;
use std::sync::Arc;

/// The providers of one workload. Begin with the default, which has none.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct Providers {
    /// What `wasi:config` answers.
    pub config: Option<Arc<dyn Config>>,
    /// Who sends its HTTP requests.
    pub http: Option<Arc<dyn HttpClient>>,
    /// Where it may connect over TCP.
    pub network: Option<Arc<dyn Network>>,
    /// Its key-value stores.
    pub stores: Option<Arc<dyn Stores>>,
    /// Its containers of objects.
    pub containers: Option<Arc<dyn Containers>>,
    /// Its files.
    pub files: Option<Arc<dyn Files>>,
}

/// The stores and containers that one call has opened. It keeps them though their providers are swapped meanwhile.
#[derive(Default)]
pub(crate) struct Opened {
    stores: Vec<(String, Arc<dyn Store>)>,
    containers: Vec<(String, Arc<dyn Container>)>,
}

impl Opened {
    pub fn store(&mut self, providers: &Providers, name: &str) -> Option<Arc<dyn Store>> {
        once(&mut self.stores, name, || providers.stores.as_ref()?.open(name))
    }

    pub fn container(&mut self, providers: &Providers, name: &str) -> Option<Arc<dyn Container>> {
        once(&mut self.containers, name, || providers.containers.as_ref()?.open(name))
    }
}

fn once<T: Clone>(opened: &mut Vec<(String, T)>, name: &str, open: impl FnOnce() -> Option<T>) -> Option<T> {
    if let Some((_, known)) = opened.iter().find(|(known, _)| known == name) {
        return Some(known.clone());
    }
    open().inspect(|new| opened.push((name.to_owned(), new.clone())))
}

/// An answer that comes later, or why there is none, in words.
pub type Later<T> = BoxFuture<'static, std::result::Result<T, String>>;
