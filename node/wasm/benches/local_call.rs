//! Benchmarks a local call against raw wasmtime with an `InstancePre`, using the same component, code and
//! engine configuration in the same run.
//!
//! The synchronous raw call is the lower bound. The asynchronous raw call runs on a fiber, as do calls to
//! components that have imports.
//!
//! Run manually with `cargo bench -p orbweave-wasm`. Results are in docs/reference/PERFORMANCE.md.

#[path = "../tests/runtime/support.rs"]
#[allow(dead_code)]
mod support;

use criterion::Criterion;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use support::{LIMITS, bench, guest};
use tokio::runtime::Builder;
use wasmtime::component::{Component, ComponentExportIndex, InstancePre, Linker};
use wasmtime::{Config, Enabled, Engine, InstanceAllocationStrategy, PoolingAllocationConfig, Store};

/// The allocator of a node.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const ROUNDS: usize = 50_000;
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// The checked-in component to benchmark. Its function takes and returns a string.
const COMPONENT: &str = "greeter";
const INTERFACE: &str = "orbweave:examples/greeter";
const FUNCTION: &str = "greet";
const TEXT: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

fn raw_engine() -> Engine {
    let mut pool = PoolingAllocationConfig::new();
    pool.pagemap_scan(Enabled::Auto).linear_memory_keep_resident(512 << 10).table_keep_resident(64 << 10);
    let mut config = Config::new();
    config.concurrency_support(false);
    config.epoch_interruption(true);
    config.allocation_strategy(InstanceAllocationStrategy::Pooling(pool));
    Engine::new(&config).unwrap()
}

fn raw_sync(pre: &InstancePre<()>, greet: ComponentExportIndex) -> String {
    let mut store = Store::new(pre.engine(), ());
    store.set_epoch_deadline(1_000_000);
    let instance = pre.instantiate(&mut store).unwrap();
    let greet = instance.get_typed_func::<(&str,), (String,)>(&mut store, greet).unwrap();
    greet.call(&mut store, (TEXT,)).unwrap().0
}

async fn raw_async(pre: &InstancePre<()>, greet: ComponentExportIndex) -> String {
    let mut store = Store::new(pre.engine(), ());
    store.set_epoch_deadline(1_000_000);
    let instance = pre.instantiate_async(&mut store).await.unwrap();
    let greet = instance.get_typed_func::<(&str,), (String,)>(&mut store, greet).unwrap();
    greet.call_async(&mut store, (TEXT,)).await.unwrap().0
}

/// Returns the median durations of `baseline` and `ours`. Their calls are interleaved, so that noise affects
/// both equally.
async fn compare_medians(
    rounds: usize,
    mut baseline: impl AsyncFnMut() -> String,
    mut ours: impl AsyncFnMut() -> usize,
) -> (Duration, Duration) {
    let (mut baseline_times, mut our_times) = (Vec::with_capacity(rounds), Vec::with_capacity(rounds));
    for _ in 0..rounds {
        let started = Instant::now();
        drop(baseline().await);
        baseline_times.push(started.elapsed());
        let started = Instant::now();
        ours().await;
        our_times.push(started.elapsed());
    }
    baseline_times.sort();
    our_times.sort();
    (baseline_times[rounds / 2], our_times[rounds / 2])
}

fn main() -> ExitCode {
    if std::env::args().nth(1).as_deref() == Some(orbweave_wasm::COMPILE_ARGUMENT) {
        return orbweave_wasm::compile_child_main();
    }
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let bench = bench();
    let service = runtime.block_on(bench.serve(&guest(COMPONENT), LIMITS));
    let id = service.resolve(FUNCTION).unwrap();
    let mut params = vec![64];
    params.extend(TEXT.as_bytes());
    let wave = format!("\"{TEXT}\"");

    let engine = raw_engine();
    let component = Component::new(&engine, guest(COMPONENT).bytes()).unwrap();
    let interface = component.get_export_index(None, INTERFACE).unwrap();
    let greet = component.get_export_index(Some(&interface), FUNCTION).unwrap();
    let pre = Linker::<()>::new(&engine).instantiate_pre(&component).unwrap();

    let encoded = async || service.call_encoded(id, &params, CALL_TIMEOUT).await.unwrap().len();
    let in_wave = async || service.call(FUNCTION, &wave, CALL_TIMEOUT).await.unwrap().len();
    let sync = async || raw_sync(&pre, greet);
    let fiber = async || raw_async(&pre, greet).await;
    let mut criterion = Criterion::default().configure_from_args();
    criterion.bench_function("raw wasmtime, synchronous", |b| b.to_async(&runtime).iter(sync));
    criterion.bench_function("raw wasmtime, asynchronous", |b| b.to_async(&runtime).iter(fiber));
    criterion.bench_function("service, encoded", |b| b.to_async(&runtime).iter(encoded));
    criterion.bench_function("service, WAVE", |b| b.to_async(&runtime).iter(in_wave));
    // Measure inside the tokio runtime, as on a node, so that the cost of entering the runtime is excluded.
    let ratios = runtime.block_on(async {
        [
            ("encoded against synchronous", compare_medians(ROUNDS, sync, encoded).await),
            ("encoded against asynchronous", compare_medians(ROUNDS, fiber, encoded).await),
            ("WAVE against synchronous", compare_medians(ROUNDS, sync, in_wave).await),
        ]
    });
    for (name, (baseline, ours)) in ratios {
        let times = ours.as_secs_f64() / baseline.as_secs_f64();
        println!("{name}: {ours:?} / {baseline:?} = {times:.3}");
    }
    ExitCode::SUCCESS
}
