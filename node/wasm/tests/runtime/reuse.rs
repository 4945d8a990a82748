//! Tests the reuse of instances: when one is kept, and when it is discarded.

use crate::support::{
    Bench, LIMITS, SECOND, bench, built_guest, capture_log, config, guest, verified, wat_component,
};
use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt, Full};
use orbweave_model::uses::InstanceReuse;
use orbweave_trust::Component;
use orbweave_wasm::{
    Body, CallError, HostBindings, InstanceLimits, LogLine, ReusePolicy, ReuseSettings, Runtime,
    RuntimeConfig, Service,
};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const MINUTE: Duration = Duration::from_secs(60);
pub const REUSE: InstanceReuse = InstanceReuse { instances_max: 4, requests_max: 1_000, idle_ms: 3_600_000 };

/// A component whose functions count the calls of their instance.
const COUNTER: &str = r#"
(component
  (core module $m
    (memory 1)
    (global $calls (mut i32) (i32.const 0))
    (func $next (export "next") (result i32)
      (global.set $calls (i32.add (global.get $calls) (i32.const 1)))
      (global.get $calls))
    (func (export "once") (result i32)
      (if (global.get $calls) (then (unreachable)))
      (call $next))
    (func (export "thrice") (result i32)
      (if (i32.eq (global.get $calls) (i32.const 3)) (then (unreachable)))
      (call $next))
    (func (export "leak") (result i32)
      (if (i32.eq (i32.const -1) (memory.grow (i32.const 128))) (then (unreachable)))
      (call $next))
    (func (export "spin") (loop (br 0)))
    (func (export "fail") (unreachable)))
  (core instance $i (instantiate $m))
  (func (export "next") (result u32) (canon lift (core func $i "next")))
  (func (export "once") (result u32) (canon lift (core func $i "once")))
  (func (export "thrice") (result u32) (canon lift (core func $i "thrice")))
  (func (export "leak") (result u32) (canon lift (core func $i "leak")))
  (func (export "spin") (canon lift (core func $i "spin")))
  (func (export "fail") (canon lift (core func $i "fail")))
)"#;

pub struct Policy(Mutex<Option<ReuseSettings>>);

impl Policy {
    pub fn new(limits: InstanceReuse) -> Arc<Self> {
        Arc::new(Self(Mutex::new(Some(ReuseSettings { limits, configuration_id: 0 }))))
    }
}

impl ReusePolicy for Policy {
    fn current(&self) -> Option<ReuseSettings> {
        *self.0.lock().unwrap()
    }
}

/// A service with reuse, its settings and its log.
struct Replica {
    service: Service,
    policy: Arc<Policy>,
    log: Arc<Mutex<Vec<LogLine>>>,
}

impl Replica {
    async fn start(bench: &Bench, component: &Component, limits: InstanceReuse) -> Self {
        let policy = Policy::new(limits);
        let mut bindings = HostBindings::default();
        bindings.providers.reuse = Some(Arc::clone(&policy) as Arc<dyn ReusePolicy>);
        let (loaded, (sink, log)) = (bench.runtime.load(component).await.unwrap(), capture_log());
        let limits = InstanceLimits { call_time: MINUTE, ..LIMITS };
        let service = bench.runtime.start_with(&loaded, limits, Vec::new(), sink, bindings).unwrap();
        Self { service, policy, log }
    }

    async fn counter(bench: &Bench, limits: InstanceReuse) -> Self {
        Self::start(bench, &wat_component("counter", COUNTER), limits).await
    }

    /// Calls `function` several times, and returns the results, with `x` for a failure.
    async fn call(&self, function: &str, times: usize) -> String {
        let mut results = Vec::new();
        for _ in 0..times {
            results.push(self.service.call(function, "", MINUTE).await.unwrap_or_else(|_| "x".to_owned()));
        }
        results.join(" ")
    }

    async fn send(&self, path: &str, body: &'static str) -> Body {
        let request = Request::post(path).header("host", "h").body(Full::new(Bytes::from(body))).unwrap();
        self.service.http(request, MINUTE).await.unwrap().into_body()
    }

    /// Sends a request, and waits until its guest has returned. Returns the body if it is complete.
    async fn post(&self, path: &str, body: &'static str) -> Option<Bytes> {
        let body = self.send(path, body).await.collect().await;
        until(|| self.service.outstanding() == 0).await;
        body.ok().map(|body| body.to_bytes())
    }

    fn count_log_lines(&self, part: &str) -> usize {
        self.log.lock().unwrap().iter().filter(|line| line.text.contains(part)).count()
    }
}

pub async fn until(condition: impl Fn() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < MINUTE, "the condition did not become true");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn instance_serves_a_bounded_number_of_calls_of_its_own_service() {
    let (bench, limits) = (bench(), InstanceReuse { requests_max: 3, ..REUSE });
    let (first, second) = (Replica::counter(&bench, limits).await, Replica::counter(&bench, limits).await);
    assert_eq!(first.call("next", 5).await, "1 2 3 1 2");
    assert_eq!(second.call("next", 1).await, "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn instance_is_discarded_after_a_trap_or_a_timeout() {
    let replica = Replica::counter(&bench(), REUSE).await;
    assert_eq!(replica.call("next", 4).await, "1 2 3 4");
    for _ in 0..5 {
        assert_eq!(replica.call("fail", 1).await, "x");
        assert_eq!(replica.call("next", 2).await, "1 2");
    }
    let spinning = replica.service.call("spin", "", SECOND);
    assert_eq!(spinning.await, Err(CallError::DeadlineExceeded));
    assert_eq!(replica.call("next", 2).await, "1 2");
    assert_eq!(replica.count_log_lines("does not survive reuse"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_call_has_its_own_deadline() {
    let replica = Replica::start(&bench(), &guest("sleep-then-answer"), REUSE).await;
    let start = Instant::now();
    let request = |path: &str| Request::get(path).header("host", "h").body(Full::new(Bytes::new())).unwrap();
    drop(replica.service.http(request("/?ms=0"), SECOND / 2).await);
    until(|| start.elapsed() > SECOND / 2).await;
    assert!(replica.post("/?ms=20", "").await.is_some());
    let late = replica.service.http(request("/?ms=50000"), SECOND / 10).await;
    assert_eq!(late.err(), Some(CallError::DeadlineExceeded));
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_settings_discard_instances_without_waiting_for_a_call() {
    let replica = Replica::counter(&bench(), REUSE).await;
    assert_eq!(replica.call("next", 2).await, "1 2");
    *replica.policy.0.lock().unwrap() = Some(ReuseSettings { limits: REUSE, configuration_id: 1 });
    assert_eq!(replica.call("next", 2).await, "1 2");
    *replica.policy.0.lock().unwrap() = None;
    assert_eq!(replica.call("next", 2).await, "1 1");
    until(|| replica.service.idle_instances() == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_instances_are_released_after_their_time_and_when_the_replica_stops() {
    let bench = bench();
    let brief = Replica::counter(&bench, InstanceReuse { idle_ms: 20, ..REUSE }).await;
    for _ in 0..2 {
        assert_eq!(brief.call("next", 1).await, "1");
        until(|| brief.service.idle_instances() == 0).await;
    }
    let ended = Replica::counter(&bench, REUSE).await;
    ended.call("next", 1).await;
    ended.service.end();
    assert_eq!(ended.service.idle_instances(), 0);

    let dropped = Replica::counter(&bench, REUSE).await;
    dropped.call("next", 1).await;
    let Replica { service, policy, .. } = dropped;
    drop(service);
    until(|| Arc::strong_count(&policy) == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_instances_give_way_to_other_services_and_to_shutdown() {
    let cache = tempfile::tempdir().unwrap();
    let runtime = Runtime::new(RuntimeConfig { instances_max: 2, ..config(cache.path()) }).unwrap();
    let bench = Bench { runtime, cache };
    let mut replicas = Vec::new();
    for _ in 0..3 {
        let replica = Replica::counter(&bench, REUSE).await;
        assert_eq!(replica.call("next", 1).await, "1");
        replicas.push(replica);
    }
    let idle = || replicas.iter().map(|replica| replica.service.idle_instances()).collect::<Vec<_>>();
    assert_eq!(idle(), [0, 1, 1]);
    let calls = replicas.iter().cycle().take(24).map(|replica| replica.call("next", 50));
    assert!(!futures::future::join_all(calls).await.concat().contains('x'));
    tokio::time::timeout(MINUTE, bench.runtime.finish()).await.unwrap();
    assert_eq!(idle(), [0, 0, 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn pool_keeps_no_more_than_its_limit() {
    let replica = Replica::start(&bench(), &guest("answer-as-asked"), REUSE).await;
    // Each guest waits until its body is read.
    let bodies = futures::future::join_all((0..8).map(|_| replica.send("/?bytes=1000000", ""))).await;
    for body in bodies {
        assert_eq!(body.collect().await.unwrap().to_bytes().len(), 1_000_000);
    }
    until(|| replica.service.outstanding() == 0).await;
    assert_eq!(replica.service.idle_instances(), 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn guest_that_leaks_memory_is_replaced_before_a_call_fails() {
    let replica = Replica::counter(&bench(), REUSE).await;
    assert_eq!(replica.call("leak", 11).await, "1 2 3 4 5 1 2 3 4 5 1");
    assert_eq!(replica.count_log_lines("its memory has grown"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn component_that_fails_in_a_reused_instance_falls_back_to_fresh_ones() {
    let bench = bench();
    let trapping = Replica::counter(&bench, REUSE).await;
    assert_eq!(trapping.call("once", 10).await, "1 x 1 x 1 x 1 1 1 1");
    assert_eq!(trapping.count_log_lines("does not survive reuse"), 1);

    let later = Replica::counter(&bench, REUSE).await;
    assert_eq!(later.call("thrice", 14).await, "1 2 3 x 1 2 3 x 1 2 3 x 1 1");

    let erring = Replica::start(&bench, &guest("answer-as-asked"), REUSE).await;
    for path in ["/", "/?status=500"].repeat(3) {
        erring.post(path, "").await;
    }
    assert_eq!(erring.count_log_lines("does not survive reuse"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn instances_that_fail_together_do_not_end_reuse() {
    let limits = InstanceReuse { instances_max: 8, ..REUSE };
    let replica = Replica::start(&bench(), &guest("answer-as-asked"), limits).await;
    for path in ["/", "/", "/?then=trap"] {
        replica.post(path, "").await;
    }
    // Eight instances reach the same number of calls, and then all of them trap.
    for end in ["", "", "", "&then=trap"] {
        let (path, mut bodies) = (format!("/?bytes=1000000{end}"), Vec::new());
        for _ in 0..8 {
            bodies.push(replica.send(&path, "").await);
        }
        futures::future::join_all(bodies.into_iter().map(BodyExt::collect)).await;
        until(|| replica.service.outstanding() == 0).await;
    }
    replica.post("/", "").await.unwrap();
    assert_eq!(replica.service.idle_instances(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn http_instances_of_both_wasi_versions_are_reused_until_a_request_goes_wrong() {
    let bench = bench();
    for component in [guest("answer-as-asked"), verified("serve-async", built_guest("serve-async"))] {
        let replica = Replica::start(&bench, &component, InstanceReuse { requests_max: 400, ..REUSE }).await;
        for number in 1..=400 {
            let path = ["/as-asked?bytes=9", "/as-asked?bytes=9&chunked"][number % 2];
            assert_eq!(replica.post(path, "unread").await.unwrap(), "xxxxxxxxx");
            assert_eq!(replica.service.idle_instances(), usize::from(number < 400), "request {number}");
        }
        for query in ["then=trap", "then=exit0", "body=half&then=trap"] {
            replica.post("/as-asked?bytes=9", "").await.unwrap();
            replica.post(&format!("/as-asked?bytes=9&{query}"), "").await;
            assert_eq!(replica.service.idle_instances(), 0, "{query}");
        }
        replica.post("/as-asked?bytes=9", "").await.unwrap();
        drop(replica.send("/as-asked?bytes=5000000", "").await);
        until(|| replica.service.outstanding() == 0).await;
        assert_eq!(replica.service.idle_instances(), 0, "a dropped client");
        assert_eq!(replica.count_log_lines("does not survive reuse"), 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forwarded_body_ends_normally_after_its_call_has_ended() {
    let replica = Replica::start(&bench(), &verified("serve-async", built_guest("serve-async")), REUSE).await;
    let mut body = replica.send("/pass", "all").await;
    assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "all");
    until(|| replica.service.outstanding() == 0).await;
    assert!(body.frame().await.is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn bodies_and_log_lines_stay_with_their_request() {
    let replica = Replica::start(&bench(), &verified("serve-async", built_guest("serve-async")), REUSE).await;
    for (path, body) in [("/echo", "one"), ("/pass", "two"), ("/pass", ""), ("/echo", "three")].repeat(2) {
        assert_eq!(replica.post(path, body).await.unwrap(), body);
    }
    for _ in 0..2 {
        replica.post("/print", "").await.unwrap();
    }
    let lines: Vec<_> = replica.log.lock().unwrap().iter().map(|line| line.text.clone()).collect();
    assert_eq!(lines, ["one", "two", "one", "two"]);
}
