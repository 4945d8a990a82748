//! Components that have data of their own, and those that have none.

use crate::support::{LIMITS, SECOND, bench, guest};
use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt, Full};
use orbweave_wasm::{Data, Later, Service, StartError, Surroundings};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// Keeps it in memory.
#[derive(Default)]
struct Memory(Mutex<BTreeMap<String, Vec<u8>>>);

fn now<T: Send + 'static>(value: T) -> Later<T> {
    Box::pin(std::future::ready(Ok(value)))
}

impl Data for Memory {
    fn get(&self, keys: Vec<String>) -> Later<Vec<Option<Vec<u8>>>> {
        let entries = self.0.lock().unwrap();
        now(keys.iter().map(|key| entries.get(key).cloned()).collect())
    }

    fn set(&self, changes: Vec<(String, Option<Vec<u8>>)>) -> Later<()> {
        let mut entries = self.0.lock().unwrap();
        for (key, value) in changes {
            match value {
                Some(value) => drop(entries.insert(key, value)),
                None => drop(entries.remove(&key)),
            }
        }
        now(())
    }

    fn add(&self, key: String, delta: u64) -> Later<u64> {
        let mut entries = self.0.lock().unwrap();
        let before = entries.get(&key).map_or(0, |digits| String::from_utf8_lossy(digits).parse().unwrap());
        entries.insert(key, (before + delta).to_string().into_bytes());
        now(before + delta)
    }

    fn keys(&self) -> Later<Vec<String>> {
        now(self.0.lock().unwrap().keys().cloned().collect())
    }
}

async fn ask(service: &Service, path: &str) -> Bytes {
    let request =
        Request::builder().uri(format!("http://counter{path}")).body(Full::new(Bytes::new())).unwrap();
    let answer = service.http(request, SECOND).await.unwrap();
    answer.into_body().collect().await.unwrap().to_bytes()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_component_counts_in_the_data_that_it_is_given_and_does_not_start_without() {
    let bench = bench();
    let loaded = bench.runtime.load(&guest("counter")).await.unwrap();
    let start =
        |surroundings| bench.runtime.start_in(&loaded, LIMITS, Vec::new(), Arc::new(|_| {}), surroundings);
    let data: Arc<dyn Data> = Arc::new(Memory::default());
    let service = start(Surroundings { data: Some(data), ..Surroundings::default() }).unwrap();
    assert_eq!(ask(&service, "/now").await, "0\n");
    assert_eq!(ask(&service, "/").await, "1\n");
    assert_eq!(ask(&service, "/").await, "2\n");
    assert_eq!(ask(&service, "/now").await, "2\n");
    let refused = start(Surroundings::default());
    let Err(StartError::MissingImports { missing, .. }) = refused else { panic!("it started without") };
    assert!(missing.iter().all(|import| import.contains("the manifest names no store")), "{missing:?}");
}

/// Answers after many epochs, with the name of the thread that asked.
struct Slow;

impl Data for Slow {
    fn get(&self, _: Vec<String>) -> Later<Vec<Option<Vec<u8>>>> {
        let thread = std::thread::current().name().map(|name| name.as_bytes().to_vec());
        Box::pin(async move {
            tokio::time::sleep(SECOND / 50).await;
            Ok(vec![thread])
        })
    }

    fn set(&self, _: Vec<(String, Option<Vec<u8>>)>) -> Later<()> {
        now(())
    }

    fn add(&self, _: String, delta: u64) -> Later<u64> {
        now(delta)
    }

    fn keys(&self) -> Later<Vec<String>> {
        now(Vec::new())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_for_data_does_not_move_a_service_to_the_threads_of_low_priority() {
    let bench = bench();
    let loaded = bench.runtime.load(&guest("counter")).await.unwrap();
    // A first call on cold memory may really use its slice up.
    for _ in 0..50 {
        let surroundings = Surroundings { data: Some(Arc::new(Slow)), ..Surroundings::default() };
        let service =
            bench.runtime.start_in(&loaded, LIMITS, Vec::new(), Arc::new(|_| {}), surroundings).unwrap();
        ask(&service, "/now").await;
        if !ask(&service, "/now").await.starts_with(b"orbweave-guest") {
            return;
        }
    }
    panic!("every second call began on the pool");
}
