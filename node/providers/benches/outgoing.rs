//! Compares the latency of an outgoing HTTP request and a Redis `GET` with that of the plain clients, using
//! servers on loopback. Run with `cargo bench --workspace --bench outgoing` (requires `redis-server`).

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Empty, Full};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioIo};
use orbweave_model::uses::StoreUse;
use orbweave_providers::{NodeProviders, Options, Uses};
use orbweave_wasm::Timeouts;
use std::convert::Infallible;
use std::process::Stdio;
use std::time::{Duration, Instant};

/// The allocator of a node.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const ROUNDS: usize = 200;
const CALLS: usize = 200;
const TIMEOUT: Duration = Duration::from_secs(5);

async fn start_http_server() -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            stream.set_nodelay(true).unwrap();
            let service =
                service_fn(|_| async { Ok::<_, Infallible>(Response::new(Full::<Bytes>::from("hello"))) });
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    });
    address
}

/// Prints the median latency of `plain` and `provider`. They run in alternating rounds, so that both see the
/// same machine load.
async fn compare(label: &str, mut plain: impl AsyncFnMut(), mut provider: impl AsyncFnMut()) {
    let mut times = [Vec::new(), Vec::new()];
    for side in (0..2 * ROUNDS * CALLS).map(|call| call / CALLS % 2) {
        let started = Instant::now();
        if side == 0 {
            plain().await
        } else {
            provider().await
        }
        times[side].push(started.elapsed());
    }
    let [plain, provider] = times.map(|mut times| *times.select_nth_unstable(ROUNDS * CALLS / 2).1);
    println!(
        "{label}: {provider:.1?}, plain client {plain:.1?}, ratio {:.2}",
        provider.div_duration_f64(plain)
    );
}

#[tokio::main(worker_threads = 2)]
async fn main() {
    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port().to_string();
    let mut redis = tokio::process::Command::new("redis-server");
    redis.args(["--bind", "127.0.0.1", "--save", "", "--port", &port]).stdout(Stdio::null());
    let _redis = redis.kill_on_drop(true).spawn().expect("redis-server is installed");
    let (address, redis_url) = (start_http_server().await, format!("redis://127.0.0.1:{port}"));
    let (mut uses, mut store, mut options) = (Uses::default(), StoreUse::default(), Options::default());
    store.url = Some(redis_url.clone());
    (uses.http, uses.stores) = (vec![address.parse().unwrap()], [("default".to_owned(), store)].into());
    options.policy.allowed = vec!["127.0.0.0/8".parse().unwrap()];
    let providers = NodeProviders::new(options).grant("shop", &uses);

    let (url, http) = (format!("http://{address}/a"), providers.http.unwrap());
    let client = Client::builder(TokioExecutor::new()).build_http();
    let request =
        || Request::get(&url).body(Empty::<Bytes>::new().map_err(|e| match e {}).boxed_unsync()).unwrap();
    let plain = async || drop(client.request(request()).await.unwrap().collect().await.unwrap());
    let provider =
        async || drop(http.send(request(), Timeouts::each(TIMEOUT)).await.unwrap().collect().await.unwrap());
    compare("an outgoing request", plain, provider).await;

    let (store, value) = (providers.stores.unwrap().open("default").unwrap(), Some(vec![7; 256]));
    store.set(vec![("key".into(), value.clone())], TIMEOUT).await.unwrap();
    let mut client =
        redis::Client::open(redis_url).unwrap().get_multiplexed_async_connection().await.unwrap();
    let plain = async || {
        assert_eq!(
            redis::cmd("GET").arg("key").query_async::<Option<Vec<u8>>>(&mut client).await.unwrap(),
            value
        );
    };
    let provider = async || assert_eq!(store.get(vec!["key".into()], TIMEOUT).await.unwrap()[0], value);
    compare("a Redis GET", plain, provider).await;
}
