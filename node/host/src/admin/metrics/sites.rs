//! Metrics of sites and mirrors.

use super::WORKLOAD_SERIES_MAX;
use orbweave_api::sites::Sites;
use orbweave_telemetry::metric::{Labels, Metrics};

pub fn write_site_metrics(Sites { sites, workloads, mirrors }: &Sites, out: &mut Metrics) {
    let seconds = |ms: u64| (ms / 1_000) as f64;
    let contacts =
        sites.iter().filter_map(|of| Some((vec![("site", of.name.clone())], seconds(of.last_contact_ms?))));
    out.gauge(
        "orbweave_site_last_contact_timestamp_seconds",
        "Time of the last contact with a site",
        contacts.take(WORKLOAD_SERIES_MAX),
    );
    let versions = workloads.iter().filter(|of| !of.data_only).filter_map(|of| {
        let labels = vec![
            ("site", of.site.clone()),
            ("workload", of.template.to_string()),
            ("version", of.version.clone()?),
        ];
        Some((labels, f64::from(u8::from(of.current))))
    });
    out.gauge(
        "orbweave_site_workload_current",
        "Whether a site has run the current generation of a service",
        versions.take(WORKLOAD_SERIES_MAX),
    );
    let mirrors = || {
        mirrors.iter().filter(|of| of.current).take(WORKLOAD_SERIES_MAX).map(|of| {
            let labels: Labels = vec![
                ("site", of.site.clone()),
                ("node", of.node_name.clone()),
                ("workload", of.name.clone()),
            ];
            (labels, of)
        })
    };
    out.gauge(
        "orbweave_mirror_timestamp_seconds",
        "Time up to which a mirror is known to have all writes",
        mirrors().filter_map(|(labels, of)| Some((labels, seconds(of.as_of_ms?)))),
    );
    out.gauge(
        "orbweave_mirror_in_sync",
        "Whether a mirror follows its home",
        mirrors().map(|(labels, of)| (labels, f64::from(u8::from(of.in_sync)))),
    );
}
