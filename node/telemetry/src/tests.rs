//! Tests of the limits, the health rule, the settings and the export.

use crate::health::failing_window;
use crate::metric::{Metrics, Samples};
use crate::*;
use futures::FutureExt;
use orbweave_wasm::CallError;
use orbweave_wasm::otel::{GuestTelemetry, LogRecord};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::watch;

const MS: Duration = Duration::from_millis(1);
const ENDPOINT: (&str, &str) = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://127.0.0.1:1/base/");

fn configured(flags: Flags, variables: &[(&str, &str)]) -> Telemetry {
    let config =
        Config::new(flags, &|name| Some(variables.iter().find(|(key, _)| *key == name)?.1.to_owned()));
    Telemetry::new(Sink::new(config, |_, text| text.replace("sesame", "***")))
}

/// Returns the seconds in which a workload is degraded. `traffic` gives each second's successes and failures.
fn degraded_seconds(traffic: impl Fn(u64) -> (u32, u32)) -> Vec<u64> {
    let shop = Telemetry::default().workload("shop");
    let is_degraded = |second: &u64| {
        let (successes, failures) = traffic(*second);
        (0..successes + failures)
            .for_each(|n| shop.record_request(Trigger::Call, MS, (n < failures).then_some("x")));
        shop.end_interval(*second, second / 60);
        failing_window(&shop.health()).is_some()
    };
    (0..1_000).filter(is_degraded).collect()
}

#[test]
fn health_follows_a_busy_workload_within_seconds_and_a_quiet_one_within_minutes() {
    let busy = degraded_seconds(|s| if (100..200).contains(&s) { (0, 20) } else { (20, 0) });
    assert_eq!(busy, Vec::from_iter(100..204));
    assert_eq!(degraded_seconds(|s| (0, u32::from(s % 60 == 0))), Vec::from_iter(120..1_000));
    assert_eq!(degraded_seconds(|s| (0, if s == 0 { 74 } else { 0 })), Vec::from_iter(0..300));
}

#[test]
fn a_workload_that_has_recovered_stays_healthy_when_its_requests_stop() {
    let burst = |second| match second {
        0..10 => (5, 70),
        30 => (9, 0),
        _ => (0, 0),
    };
    assert_eq!(degraded_seconds(burst), Vec::from_iter(0..30));
}

#[test]
fn a_workload_is_degraded_if_more_than_a_tenth_of_its_requests_keep_failing() {
    assert_eq!(degraded_seconds(|_| (6, 4)), Vec::from_iter(2..1_000));
    assert_eq!(degraded_seconds(|s| (8, if s < 100 { 2 } else { 0 })), Vec::from_iter(4..104));
    assert!(degraded_seconds(|_| (18, 2)).is_empty());
}

#[test]
fn the_most_frequent_error_survives_many_rare_ones_until_a_new_revision() {
    let telemetry = configured(Flags::default(), &[]);
    let shop = telemetry.workload("shop");
    telemetry.set_revisions(|_| Some(1));
    for n in 0..1_000 {
        let error =
            if n > 10 && n % 2 == 0 { "bad key sesame\n0: main".to_owned() } else { format!("rare {n}") };
        shop.record_request(Trigger::Call, MS, Some(&error));
    }
    telemetry.end_interval(1, 0);
    assert_eq!(failing_window(&shop.health()).unwrap().0.most_frequent_error(), "bad key ***");
    telemetry.set_revisions(|_| Some(2));
    assert_eq!(failing_window(&shop.health()), None);
    drop(shop);
    telemetry.set_revisions(|_| None);
    assert!(telemetry.workloads().is_empty());
}

#[test]
fn series_and_history_are_limited_without_losing_counts() {
    let (telemetry, mut metrics) = (Telemetry::default(), Metrics::default());
    let shop = telemetry.workload("shop");
    for n in 100..600 {
        shop.record_http_request(["GET", &n.to_string(), ""], 3 * MS, None);
        shop.end_interval(60 * n, n);
    }
    telemetry.write_metrics([("shop", "default")].into(), &mut metrics);
    let Samples::Histogram(series) = &metrics.0[0].samples else { panic!() };
    assert_eq!(series.len(), series::SERIES_MAX + 1);
    assert_eq!(series.iter().map(|(_, histogram)| histogram.count()).sum::<u64>(), 500);
    assert_eq!(series[0].1.quantile_ms(0.5), Some(3.75));
    assert_eq!(shop.report(true).minutes.len(), 61);
}

#[test]
fn only_failures_of_the_guest_count_against_a_revision() {
    let replica = ReplicaTelemetry::new(Telemetry::default().workload("shop"));
    let start = |timeout| replica.start(Trigger::Http, None, "GET", timeout);
    let retry_after = [(http::header::RETRY_AFTER, 60.into())].into_iter().collect();
    start(MS).set_error(&CallError::NoCapacity);
    start(MS).set_response(http::StatusCode::SERVICE_UNAVAILABLE, &retry_after);
    start(MS).set_response(http::StatusCode::NOT_FOUND, &retry_after);
    drop(start(Duration::MAX));
    let outcomes = || {
        let taken = replica.take_outcomes();
        (taken.successes, taken.failures, taken.shed, taken.error)
    };
    assert_eq!(outcomes(), (1, 0, 1, String::new()));
    start(MS).set_response(http::StatusCode::BAD_GATEWAY, &retry_after);
    drop(start(Duration::ZERO));
    assert_eq!(outcomes(), (0, 2, 0, CallError::DeadlineExceeded.to_string()));
}

#[test]
fn variables_select_the_destinations_and_invalid_ones_are_named_without_their_value() {
    let variables = [
        ENDPOINT,
        ("OTEL_EXPORTER_OTLP_LOGS_ENDPOINT", "http://127.0.0.1:2/exact"),
        ("OTEL_METRICS_EXPORTER", "None"),
        ("OTEL_EXPORTER_OTLP_HEADERS", "Bearer sesame"),
    ];
    let telemetry = configured(Flags::default(), &variables);
    let config = telemetry.sink().config();
    assert_eq!(config.urls(), ["http://127.0.0.1:1/base/v1/traces", "http://127.0.0.1:2/exact"]);
    assert_eq!(
        config.problems,
        ["OTEL_EXPORTER_OTLP_HEADERS is ignored: expected NAME=VALUE pairs, separated by commas"]
    );
    assert!(
        !configured(Flags::default(), &[ENDPOINT, ("OTEL_SDK_DISABLED", "TRUE")])
            .sink()
            .is_enabled(Signal::Logs)
    );
}

#[test]
fn the_ratio_applies_unless_the_sampler_follows_a_parent() {
    fastrand::seed(1);
    let sampled = |sampler, parent| {
        let variables = [ENDPOINT, ("OTEL_TRACES_SAMPLER", sampler), ("OTEL_TRACES_SAMPLER_ARG", "0.1")];
        let telemetry = configured(Flags::default(), &variables);
        (0..10_000)
            .filter(|_| telemetry.sink().should_sample(fastrand::u128(1..).try_into().unwrap(), parent))
            .count()
    };
    assert!((900..1_100).contains(&sampled("parentbased_traceidratio", None)));
    assert!((900..1_100).contains(&sampled("traceidratio", Some(true))));
    assert_eq!(sampled("parentbased_always_off", Some(true)), 10_000);
    assert_eq!(sampled("parentbased_always_on", Some(false)), 0);
}

#[test]
fn a_guest_record_that_is_too_large_is_counted_as_dropped() {
    let telemetry = configured(Flags::default(), &[ENDPOINT]);
    let exporter = GuestExporter::new(telemetry.workload("shop"), false, drop);
    for bytes in [60_000, 70_000] {
        exporter.export_log(LogRecord {
            body: Some("[".repeat(bytes)),
            timestamp: None,
            observed_timestamp: None,
            severity_text: None,
            severity_number: None,
            attributes: None,
            event_name: None,
            resource: None,
            instrumentation_scope: None,
            trace_id: None,
            span_id: None,
            trace_flags: None,
        });
    }
    let queue = telemetry.sink().queue(Signal::Logs).unwrap();
    assert_eq!(queue.take_batch().len(), 1);
    assert_eq!(queue.lock().over_limit, 1);
}

#[test]
fn a_full_access_log_is_rotated() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("access.log");
    std::fs::File::create(&path).unwrap().set_len(access_log::FILE_BYTES_MAX).unwrap();
    access_log::append(&path, b"line\n").unwrap();
    assert_eq!(std::fs::read(path).unwrap(), b"line\n");
    assert!(dir.path().join("access.log.1").exists());
}

/// Queues one log record, flushes it to a collector that responds with `status`, and returns the numbers of
/// exported, rejected and waiting records.
async fn flush(status: u16, contact: Contact) -> (u64, u64, usize) {
    let _ = rustls::crypto::ring::default_provider().install_default();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let telemetry =
        configured(Flags::default(), &[(ENDPOINT.0, &format!("http://{}", listener.local_addr().unwrap()))]);
    tokio::spawn(async move {
        let (mut socket, _) = listener.accept().await.unwrap();
        socket.read_u8().await.unwrap();
        socket
            .write_all(format!("HTTP/1.1 {status} X\r\ncontent-length: 0\r\n\r\n").as_bytes())
            .await
            .unwrap();
        socket.read_to_end(&mut Vec::new()).await
    });
    let sink = telemetry.sink();
    sink.log("shop", Severity::Info, "text", &[]);
    run_exports(Arc::clone(sink), None, [].into(), watch::channel(contact).1, async {}.boxed()).await;
    let queue = sink.queue(Signal::Logs).unwrap();
    let (waiting, state) = (queue.take_batch().len(), queue.lock());
    (state.exported, state.rejected, waiting)
}

#[tokio::test]
async fn records_wait_for_a_busy_collector_or_a_pass_and_rejected_ones_are_dropped() {
    assert_eq!(flush(200, Contact::Pass(1)).await, (1, 0, 0));
    assert_eq!(flush(200, Contact::Dark).await, (0, 0, 1));
    assert_eq!(flush(503, Contact::Permanent).await, (0, 0, 1));
    assert_eq!(flush(400, Contact::Permanent).await, (0, 1, 0));
}
