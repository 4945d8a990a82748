//! Findings about workloads that fail their requests, and about the export of telemetry.

use orbweave_api::activity::Degraded;
use orbweave_api::finding::Finding;
use orbweave_model::WorkloadName;
use orbweave_telemetry::{Signal, Sink};

pub const DEGRADED_FINDING_CODE: &str = "workload-degraded";

pub fn degraded_finding((name, evidence): (WorkloadName, Degraded)) -> Finding {
    let fix = format!("see `orbweave logs {name}`; if an update caused this: orbweave rollout undo {name}");
    Finding::warning(DEGRADED_FINDING_CODE, format!("{name} is degraded: {evidence}"), fix)
}

pub fn export_findings(sink: &Sink) -> Vec<Finding> {
    let fix = "correct or unset the variable, and restart the node";
    let settings =
        sink.config().problems.iter().map(|problem| Finding::warning("telemetry-config", problem, fix));
    let export = [Signal::Traces, Signal::Metrics, Signal::Logs].into_iter().find_map(|signal| {
        let error = sink.export_error(signal)?;
        let fix = "check that the collector runs and accepts OTLP over HTTP, usually on port 4318; then check \
                   --otlp-endpoint and OTEL_EXPORTER_OTLP_HEADERS";
        Some(Finding::warning("telemetry-export", format!("telemetry is not being exported: {error}"), fix))
    });
    let access_log = sink.export_error(Signal::AccessLog).map(|error| {
        let fix =
            "check that the directory exists, that the node may write to it, and that the disk has space";
        Finding::warning("access-log", format!("the access log is not being written: {error}"), fix)
    });
    settings.chain(export).chain(access_log).collect()
}
