use super::*;
use std::time::Instant;
use wasmtime::{Config, Instance, Module, Store, Trap};

/// Starts a ticker, and returns its engine too.
fn start(slow_interval: Duration) -> (EpochTicker, Engine) {
    let engine = Engine::new(Config::new().epoch_interruption(true)).unwrap();
    (EpochTicker::start_with_slow_interval(&engine, slow_interval).unwrap(), engine)
}

/// Returns a function that reports whether the epoch has advanced by three from now.
fn watch_epoch(engine: &Engine) -> impl FnMut() -> bool + use<> {
    let module = Module::new(engine, wat::parse_str("(module (func $f) (start $f))").unwrap()).unwrap();
    let mut store = Store::new(engine, ());
    store.set_epoch_deadline(3);
    move || Instance::new(&mut store, &module, &[]).is_err_and(|e| e.downcast_ref() == Some(&Trap::Interrupt))
}

fn wait_until(mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(8);
    while !condition() {
        assert!(Instant::now() < deadline, "the ticker did not reach the expected state");
        thread::sleep(limit::EPOCH_STEP);
    }
}

fn assert_epoch_stands_still(engine: &Engine) {
    let mut has_advanced = watch_epoch(engine);
    thread::sleep(limit::EPOCH_STEP * 20);
    assert!(!has_advanced());
}

#[test]
fn a_request_ends_the_wait_for_a_slow_tick_and_then_expires() {
    let (ticker, engine) = start(Duration::from_secs(3_600));
    ticker.record_guest_start();
    for _ in 0..2 {
        wait_until(|| ticker.ticker_state.is_slow.load(SeqCst));
        assert_epoch_stands_still(&engine);
        let has_advanced = watch_epoch(&engine);
        ticker.request_fast_ticks();
        wait_until(has_advanced);
    }
    // Dropping the ticker must end that wait too.
    wait_until(|| ticker.ticker_state.is_slow.load(SeqCst));
}

#[test]
fn without_requests_the_epoch_advances_exactly_while_a_guest_runs() {
    let (ticker, engine) = start(limit::EPOCH_STEP);
    for _ in 0..2 {
        wait_until(|| ticker.ticker_state.is_parked.load(SeqCst));
        assert_epoch_stands_still(&engine);
        let has_advanced = watch_epoch(&engine);
        ticker.record_guest_start();
        wait_until(has_advanced);
        ticker.record_guest_exit();
    }
}
