//! Compares a remote call of 64 bytes, in the same run, with a baseline: a quinn server whose handler makes
//! the same call directly in wasmtime.
//!
//! Run manually with `cargo bench -p orbweave --bench remote_call`; results are in docs/reference/PERFORMANCE.md.
//!
//! The Orbweave case uses the network stacks of two linked nodes and the node's own call path: routing,
//! replica selection, stream, framing and service. Both pairs run in this process, on loopback. All clients
//! share one single-worker runtime, and all servers share another. A fourth measurement, a plain quinn echo,
//! shows the cost of the link alone.

mod baseline;
mod ours;

use orbweave_node::ingress::invoke::Values;
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Runtime};

/// The allocator of a node.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const ROUNDS: usize = 20;
const CALLS_PER_ROUND: usize = 500;
/// The 64-byte argument. The component's response is a few bytes longer.
const TEXT: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

fn single_worker_runtime(name: &str) -> Runtime {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(1).thread_name(name).enable_all().build().expect("a runtime")
}

fn median_micros(mut times: Vec<Duration>) -> f64 {
    times.sort_unstable();
    times[times.len() / 2].as_secs_f64() * 1e6
}

async fn timed(times: &mut Vec<Duration>, call: impl Future<Output = ()>) {
    let started = Instant::now();
    call.await;
    times.push(started.elapsed());
}

fn main() {
    orbweave_net::install_crypto_provider();
    let (clients, servers) = (single_worker_runtime("clients"), single_worker_runtime("servers"));
    let service = servers.block_on(ours::start_service());
    let caller = ours::connect_caller(&clients, &servers, service);
    let call = baseline::connect(&clients, &servers, baseline::handler());
    let echo = baseline::connect(&clients, &servers, |text: String| text);

    let (encoded, wave) = (ours::encode_args(TEXT), Values::Wave(format!("\"{TEXT}\"")));
    let response = clients.block_on(call.request(TEXT));
    assert_eq!(clients.block_on(caller.call(&encoded)), ours::encode_args(&response));
    let measured = async move {
        let mut times: [Vec<Duration>; 5] = Default::default();
        let name = "team4--web".into();
        for round in 0..=ROUNDS {
            // The first round warms up.
            if round == 1 {
                times.iter_mut().for_each(Vec::clear);
            }
            let [encoded_times, authorised_times, wave_times, baseline_times, echo_times] = &mut times;
            for _ in 0..CALLS_PER_ROUND {
                timed(baseline_times, async { drop(call.request(TEXT).await) }).await;
                timed(encoded_times, async { drop(caller.call(&encoded).await) }).await;
                timed(baseline_times, async { drop(call.request(TEXT).await) }).await;
                timed(authorised_times, async { drop(caller.call_as(&name, &encoded).await) }).await;
                timed(echo_times, async { drop(echo.request(TEXT).await) }).await;
                timed(wave_times, async { drop(caller.call(&wave).await) }).await;
            }
        }
        times.map(median_micros)
    };
    // Spawn a task, because a future driven by `block_on` would wake another thread for each response.
    let [encoded, authorised, wave, baseline_micros, echo] =
        clients.block_on(clients.spawn(measured)).expect("the measurement ends");
    println!("quinn alone, an echo         {echo:7.1} µs");
    println!("quinn and raw wasmtime       {baseline_micros:7.1} µs   1.00x");
    println!("ours, encoded                {encoded:7.1} µs   {:.2}x", encoded / baseline_micros);
    println!("ours, WAVE                   {wave:7.1} µs   {:.2}x", wave / baseline_micros);
    println!("ours, from another namespace {authorised:7.1} µs   {:.3}x of encoded", authorised / encoded);
    clients.shutdown_background();
    servers.shutdown_background();
}
