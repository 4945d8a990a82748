//! Key-value stores in NATS JetStream buckets. Every change to a key has a revision, which increments and
//! compare-and-swap use to avoid overwriting other clients' changes.

mod bucket;
mod connection;
mod keys;

use super::link::ReconnectingStoreClient;
use super::servers::StoreServers;
use crate::connect::WorkloadEgress;
use crate::login::CredentialsRef;
use crate::runtime_context::with_runtime_context;
use crate::tls::TlsClient;
use bucket::BucketOperation;
use connection::Dialer;
use keys::KeyListingState;
use orbweave_model::provider_url::NatsAddress;
use orbweave_wasm::{KeyPage, Later, Store};
use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// A key-value store backed by a NATS JetStream bucket.
pub(crate) struct NatsStore {
    client: Arc<ReconnectingStoreClient<Dialer>>,
    key_listings: Arc<Mutex<KeyListingState>>,
    runtime: Handle,
}

impl NatsStore {
    /// Creates a store that connects on first use. Must be called within a tokio runtime.
    pub fn new(
        names: (&str, &str),
        NatsAddress { servers, bucket }: NatsAddress,
        secret: Option<CredentialsRef>,
        (egress, tls): (&Arc<WorkloadEgress>, &Arc<TlsClient>),
    ) -> Self {
        let dialer = Dialer {
            servers: Arc::new(StoreServers::new(servers, secret, (egress, tls))),
            bucket_name: bucket,
        };
        Self {
            client: ReconnectingStoreClient::new(dialer, names, egress),
            key_listings: Arc::default(),
            runtime: Handle::current(),
        }
    }

    fn run_operation<T: Send + 'static, F: Future<Output = Result<T, String>> + Send + 'static>(
        &self,
        time_limit: Duration,
        operation: impl FnOnce(BucketOperation) -> F,
    ) -> Later<T> {
        with_runtime_context(
            &self.runtime,
            operation(BucketOperation {
                client: Arc::clone(&self.client),
                deadline: Instant::now() + time_limit,
            }),
        )
    }
}

impl Store for NatsStore {
    fn get(&self, keys: Vec<String>, time_limit: Duration) -> Later<Vec<Option<Vec<u8>>>> {
        self.run_operation(time_limit, move |bucket| async move { bucket.get_values(&keys).await })
    }

    fn set(&self, changes: Vec<(String, Option<Vec<u8>>)>, time_limit: Duration) -> Later<()> {
        self.run_operation(time_limit, move |bucket| async move { bucket.apply_changes(changes).await })
    }

    fn add(&self, key: String, delta: i64, time_limit: Duration) -> Later<i64> {
        self.run_operation(time_limit, move |bucket| async move { bucket.increment(&key, delta).await })
    }

    fn swap(
        &self,
        key: String,
        expected: Option<Vec<u8>>,
        value: Vec<u8>,
        time_limit: Duration,
    ) -> Later<bool> {
        self.run_operation(time_limit, move |bucket| async move {
            bucket.compare_and_swap(&key, expected.as_deref(), value.into()).await
        })
    }

    fn keys(&self, cursor: Option<u64>, time_limit: Duration) -> Later<KeyPage> {
        let lists = Arc::clone(&self.key_listings);
        self.run_operation(
            time_limit,
            move |bucket| async move { keys::list_page(&bucket, &lists, cursor).await },
        )
    }
}
