//! The health checks of the ingress: its certificates, its limit on connections, and the replicas that it uses.

use orbweave_api::finding::{Finding, format_names};
use orbweave_ingress::tls::CertificateReport;
use orbweave_model::{NodeId, WorkloadName};
use std::time::SystemTime;

const CERTIFICATE_FINDING_CODE: &str = "tls-certificate";

/// Evaluates a certificate that the ingress serves.
pub fn certificate_finding(report: &CertificateReport, now: SystemTime) -> Finding {
    let CertificateReport { path, dns_names: names, validity, reload_error } = report;
    let (path, end) = (path.display(), validity.ends.date());
    let subject = format!("the TLS certificate in {path} (DNS names: {})", format_names(names));
    let renew = format!("renew {path}; the node reloads the file");
    let (what, fix) = match reload_error {
        Some(error) => (error.clone(), format!("correct {path} or its key; the node reloads the files")),
        None if validity.is_over(now) => (format!("{subject} expired on {end}"), renew),
        None if validity.begins_after(now) => (
            format!("{subject} is not valid before {}", validity.begins.date()),
            "check this machine's clock".to_owned(),
        ),
        None if validity.expires_soon(now) => (format!("{subject} expires on {end}"), renew),
        None => return Finding::ok(CERTIFICATE_FINDING_CODE, format!("{subject} is valid until {end}")),
    };
    Finding::warning(CERTIFICATE_FINDING_CODE, what, fix)
}

/// Reports that the ingress has reached its limit on connections.
pub fn connection_limit_finding(connections_max: usize) -> Finding {
    Finding::warning(
        "ingress-connections",
        format!(
            "the ingress is at or near its limit of {connections_max} connections, so new ones may wait or be refused"
        ),
        "spread the clients over more nodes, and name a load balancer with --trusted-proxy; if the node's hard limit \
         on open files is below 16384, raise it (ulimit -Hn, or LimitNOFILE in a systemd unit)",
    )
}

/// Reports a workload whose replica on this node has fallen back from reuse to fresh instances.
pub fn failed_reuse_finding(workload: &WorkloadName) -> Finding {
    Finding::warning(
        "reuse-failed",
        format!("{workload} does not survive reuse, so on this node every call gets a fresh instance"),
        format!(
            "find the cause with `orbweave logs {workload}` and deploy a fixed component, or remove `reuse` \
             from the manifest"
        ),
    )
}

/// Reports a replica that this node has ejected from load balancing.
pub fn ejection_finding((workload, node): &(WorkloadName, NodeId)) -> Finding {
    Finding::warning(
        "replica-ejected",
        format!(
            "the replica of {workload} on node {} keeps failing, so this node sends its requests to the others",
            node.short()
        ),
        format!(
            "see `orbweave ps {workload}` and `orbweave logs {workload}`; the replica returns after one successful request"
        ),
    )
}
