//! Findings about workloads that fail their requests, and about the export of telemetry.

use orbweave_api::activity::Degraded;
use orbweave_api::finding::Finding;
use orbweave_model::WorkloadName;
use orbweave_telemetry::{Signal, Sink};

pub const DEGRADED_FINDING_CODE: &str = "workload-degraded";
/// The findings that a node can have as soon as it starts.
pub const SETTINGS_FINDING_CODES: [&str; 2] = ["telemetry-config", "access-log"];

pub fn degraded_finding((name, evidence): (WorkloadName, Degraded)) -> Finding {
    let fix = match evidence.error.starts_with("no capacity") {
        true => format!(
            "it is overloaded: run more replicas with `orbweave scale {name} COUNT`, or with `autoscale`"
        ),
        false => {
            format!("see `orbweave logs {name}`; if an update caused this: orbweave rollout undo {name}")
        }
    };
    Finding::warning(DEGRADED_FINDING_CODE, format!("{name} is degraded: {evidence}"), fix)
}

pub fn export_findings(sink: &Sink) -> Vec<Finding> {
    let fix = "correct or unset the variable, and restart the node";
    let settings =
        sink.config().problems.iter().map(|problem| Finding::warning("telemetry-config", problem, fix));
    let export = [Signal::Traces, Signal::Metrics, Signal::Logs].into_iter().find_map(|signal| {
        let error = sink.export_error(signal)?;
        let fix = export_advice(&error);
        Some(Finding::warning("telemetry-export", format!("telemetry is not being exported: {error}"), fix))
    });
    let access_log = sink.export_error(Signal::AccessLog).map(|error| {
        let fix =
            "check that the directory exists, that the node may write to it, and that the disk has space";
        Finding::warning("access-log", format!("the access log is not being written: {error}"), fix)
    });
    let urls = sink.config().urls().join(", ");
    let working =
        (!urls.is_empty()).then(|| Finding::ok("telemetry-export", format!("telemetry goes to {urls}")));
    settings.chain(export.or(working)).chain(access_log).collect()
}

fn export_advice(error: &str) -> &'static str {
    if error.contains("CaUsedAsEndEntity") {
        "the collector's own certificate is marked as a CA: create it with `openssl req -x509 -addext \
         basicConstraints=critical,CA:FALSE …`"
    } else if error.contains("certificate") {
        "set OTEL_EXPORTER_OTLP_CERTIFICATE to the PEM file of the collector's CA, and use the name in its certificate"
    } else if error.contains("Unauthorized") || error.contains("Forbidden") {
        "check the credentials in OTEL_EXPORTER_OTLP_HEADERS, and restart the node"
    } else {
        "check that the collector accepts OTLP over HTTP at exactly this URL: http or https, usually port 4318, and \
         a path such as /v1/traces"
    }
}
