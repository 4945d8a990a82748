use super::*;

const MS: Duration = Duration::from_millis(1);
const TIMEOUT: Duration = Duration::from_secs(10);

fn after_calls(count: u32, response_ms: u32, hold_ms: u32) -> LoadShedder {
    let mut shedder = LoadShedder::default();
    for _ in 0..count {
        shedder.record_response_time(MS * response_ms);
        shedder.record_hold_time(MS * hold_ms);
    }
    shedder
}

fn load(waiting_calls: u32, ready_calls: u32, cost_ms: u32) -> Load {
    let cpu = CpuBacklog { ready_calls, threads: 2, busy_services: 1, call_cost: MS * cost_ms };
    Load { waiting_calls, running_calls: ready_calls + 2, concurrency: 8, call_time: TIMEOUT, cpu }
}

#[test]
fn the_queue_holds_only_calls_that_can_finish() {
    let (shedder, now) = (after_calls(16, 500, 500), Instant::now());
    // The service completes 16 calls per second.
    let is_too_long = |waiting| shedder.is_queue_too_long(now, TIMEOUT, &load(waiting, 0, 0));
    assert_eq!([0, 7 * 16, 9 * 16].map(is_too_long), [false, false, true]);
    assert!((8_000 * MS..9_500 * MS).contains(&shedder.queue_time_max(now, TIMEOUT)));
    assert_eq!(shedder.queue_time_max(now, 400 * MS), 50 * MS);
}

#[test]
fn a_few_calls_that_hung_do_not_shorten_the_queue() {
    let (shedder, now) = (after_calls(4, 10_000, 10_000), Instant::now());
    assert!(!shedder.is_queue_too_long(now, TIMEOUT, &load(1_000, 0, 0)));
    let streams = after_calls(5, 10_000, 3_600_000);
    assert_eq!(
        [7, 8].map(|waiting| streams.is_queue_too_long(now, TIMEOUT, &load(waiting, 0, 0))),
        [false, true]
    );
}

#[test]
fn calls_wait_for_the_cpu_only_if_sharing_it_would_make_them_late() {
    let (shedder, now) = (after_calls(16, 500, 500), Instant::now());
    let is_saturated = |load: Load| shedder.is_cpu_saturated(now, TIMEOUT, &load);
    assert_eq!([0, 8, 9].map(|ready| is_saturated(load(0, ready, 500))), [false, false, true]);
    assert!(!is_saturated(load(0, 0, 9_000)), "a thread is free");
    assert!(is_saturated(load(0, 1, 9_000)));
    assert!(!is_saturated(Load { running_calls: 1, ..load(0, 1, 9_000) }), "fewer calls than threads");
    assert!(!is_saturated(load(0, 1_000, 1)), "the calls are cheap");
    let mut beside_a_neighbour = load(0, 4, 500);
    beside_a_neighbour.cpu.busy_services = 2;
    assert!(is_saturated(beside_a_neighbour));
    // Two threads complete four calls per second, although the permits would allow 16.
    assert!(shedder.is_queue_too_long(now, TIMEOUT, &load(9 * 4, 9, 500)));
}

#[test]
fn a_stream_that_computes_after_its_head_is_limited_only_by_the_call_time() {
    let (shedder, now) = (after_calls(16, 1, 60_000), Instant::now());
    let streams = |call_time| Load { call_time, ..load(0, 20, 5_000) };
    assert!(!shedder.is_cpu_saturated(now, TIMEOUT, &streams(360 * TIMEOUT)));
    assert!(shedder.is_cpu_saturated(now, TIMEOUT, &streams(6 * TIMEOUT)));
}

#[test]
fn the_queue_follows_callers_that_keep_leaving_early_until_that_expires() {
    let start = Instant::now();
    let queue_time = |interval_ms: u32, some_are_served: bool, later: Duration| {
        let (mut shedder, mut now) = (after_calls(16, 100, 100), start);
        for n in 0..20 {
            now += MS * interval_ms;
            shedder.record_abandoned_call(now, 2_000 * MS);
            shedder.record_response(now, some_are_served && n % 4 == 0);
        }
        shedder.queue_time_max(now + later, TIMEOUT).as_secs()
    };
    assert_eq!(queue_time(100, false, MS), 1);
    assert_eq!(queue_time(100, false, OVERLOAD_END_DELAY), 9);
    assert_eq!(queue_time(100, true, MS), 9, "other queued calls succeed");
    assert_eq!(queue_time(1, false, MS), 9, "one client has exited");
}
