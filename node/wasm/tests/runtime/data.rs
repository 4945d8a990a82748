//! Tests components with and without a slot store.

use crate::reuse::{Policy, REUSE, until};
use crate::support::{LIMITS, SECOND, bench, config, guest};
use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt, Full};
use orbweave_platform::thread_cpu_time;
use orbweave_wasm::{
    Data, HostBindings, InstanceLimits, Later, Runtime, RuntimeConfig, Service, StartError, Surroundings,
};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// An in-memory slot store.
#[derive(Default)]
struct MemoryData(Mutex<BTreeMap<String, Vec<u8>>>);

fn ready_ok<T: Send + 'static>(value: T) -> Later<T> {
    Box::pin(std::future::ready(Ok(value)))
}

impl Data for MemoryData {
    fn get(&self, keys: Vec<String>) -> Later<Vec<Option<Vec<u8>>>> {
        let entries = self.0.lock().unwrap();
        ready_ok(keys.iter().map(|key| entries.get(key).cloned()).collect())
    }

    fn set(&self, changes: Vec<(String, Option<Vec<u8>>)>) -> Later<()> {
        let mut entries = self.0.lock().unwrap();
        for (key, value) in changes {
            match value {
                Some(value) => drop(entries.insert(key, value)),
                None => drop(entries.remove(&key)),
            }
        }
        ready_ok(())
    }

    fn add(&self, key: String, delta: u64) -> Later<u64> {
        let mut entries = self.0.lock().unwrap();
        let before = entries.get(&key).map_or(0, |digits| String::from_utf8_lossy(digits).parse().unwrap());
        entries.insert(key, (before + delta).to_string().into_bytes());
        ready_ok(before + delta)
    }

    fn keys(&self) -> Later<Vec<String>> {
        ready_ok(self.0.lock().unwrap().keys().cloned().collect())
    }
}

async fn http_get(service: &Service, path: &str) -> Bytes {
    let request =
        Request::builder().uri(format!("http://counter{path}")).body(Full::new(Bytes::new())).unwrap();
    let response = service.http(request, 60 * SECOND).await.unwrap();
    response.into_body().collect().await.unwrap().to_bytes()
}

#[tokio::test(flavor = "multi_thread")]
async fn counter_uses_its_slot_store_and_does_not_start_without_one() {
    let bench = bench();
    let loaded = bench.runtime.load(&guest("counter")).await.unwrap();
    let start =
        |surroundings| bench.runtime.start_in(&loaded, LIMITS, Vec::new(), Arc::new(|_| {}), surroundings);
    let data: Arc<dyn Data> = Arc::new(MemoryData::default());
    let service = start(Surroundings { data: Some(data), ..Surroundings::default() }).unwrap();
    assert_eq!(http_get(&service, "/now").await, "0\n");
    assert_eq!(http_get(&service, "/").await, "1\n");
    assert_eq!(http_get(&service, "/").await, "2\n");
    assert_eq!(http_get(&service, "/now").await, "2\n");
    let refused = start(Surroundings::default());
    let Err(StartError::MissingImports { missing, .. }) = refused else {
        panic!("the component started without a store")
    };
    assert!(missing.iter().all(|import| import.contains("the manifest names no store")), "{missing:?}");
}

/// A slot store whose reads take many epochs and return the name of the calling thread. Its additions
/// never complete.
#[derive(Default)]
struct SlowData {
    cpu_time_per_read: Duration,
}

impl Data for SlowData {
    fn get(&self, _: Vec<String>) -> Later<Vec<Option<Vec<u8>>>> {
        let end = thread_cpu_time() + self.cpu_time_per_read;
        while thread_cpu_time() < end {}
        let thread = std::thread::current().name().map(|name| name.as_bytes().to_vec());
        Box::pin(async move {
            tokio::time::sleep(SECOND / 50).await;
            Ok(vec![thread])
        })
    }

    fn set(&self, _: Vec<(String, Option<Vec<u8>>)>) -> Later<()> {
        ready_ok(())
    }

    fn add(&self, _: String, _: u64) -> Later<u64> {
        Box::pin(std::future::pending())
    }

    fn keys(&self) -> Later<Vec<String>> {
        ready_ok(Vec::new())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_for_data_does_not_move_a_service_to_the_low_priority_pool() {
    let bench = bench();
    let loaded = bench.runtime.load(&guest("counter")).await.unwrap();
    // Retry, because a first call with cold memory may really exhaust its slice.
    for _ in 0..50 {
        let surroundings =
            Surroundings { data: Some(Arc::new(SlowData::default())), ..Surroundings::default() };
        let service =
            bench.runtime.start_in(&loaded, LIMITS, Vec::new(), Arc::new(|_| {}), surroundings).unwrap();
        http_get(&service, "/now").await;
        if !http_get(&service, "/now").await.starts_with(b"orbweave-guest") {
            return;
        }
    }
    panic!("the second call started on the pool in every attempt");
}

#[tokio::test(flavor = "multi_thread")]
async fn heavy_calls_in_reused_instances_start_on_the_pool_while_calls_outnumber_cores() {
    let cores = u32::try_from(std::thread::available_parallelism().unwrap().get()).unwrap();
    let cache = tempfile::tempdir().unwrap();
    let runtime = Runtime::new(RuntimeConfig { instances_max: cores + 8, ..config(cache.path()) }).unwrap();
    let loaded = runtime.load(&guest("counter")).await.unwrap();
    let mut bindings = HostBindings::default();
    bindings.data = Some(Arc::new(SlowData { cpu_time_per_read: Duration::from_micros(500) }));
    bindings.providers.reuse = Some(Policy::new(REUSE));
    let limits = InstanceLimits { concurrent: cores + 2, call_time: 600 * SECOND, ..LIMITS };
    let service =
        Arc::new(runtime.start_with(&loaded, limits, Vec::new(), Arc::new(|_| {}), bindings).unwrap());
    // Exceeds the 64 calls that are offloaded after an overrun.
    let count_inline_calls = async || {
        let mut count = 0;
        for _ in 0..70 {
            count += usize::from(!http_get(&service, "/now").await.starts_with(b"orbweave-guest"));
        }
        count
    };
    count_inline_calls().await;

    let mut backlog = tokio::task::JoinSet::new();
    for _ in 0..cores {
        let service = Arc::clone(&service);
        let request = Request::get("http://h/").body(Full::new(Bytes::new())).unwrap();
        backlog.spawn(async move { service.http(request, 600 * SECOND).await.is_ok() });
    }
    until(|| service.outstanding() == cores).await;
    assert_eq!(count_inline_calls().await, 0);
    backlog.shutdown().await;
    assert_ne!(count_inline_calls().await, 0);
}
