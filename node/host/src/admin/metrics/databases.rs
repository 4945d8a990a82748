//! Metrics of the SQLite databases that this node uses or mirrors.

use super::WORKLOAD_SERIES_MAX;
use orbweave_api::databases::DatabaseMetrics;
use orbweave_telemetry::metric::Metrics;

pub fn write_database_metrics(databases: &[DatabaseMetrics], out: &mut Metrics) {
    let mut gauge = |name, help, value: fn(&DatabaseMetrics) -> Option<u64>| {
        let sample = |of: &DatabaseMetrics| {
            Some((
                vec![
                    ("namespace", of.namespace.clone()),
                    ("workload", of.workload.to_string()),
                    ("database", of.name.clone()),
                ],
                value(of)? as f64,
            ))
        };
        out.gauge(name, help, databases.iter().filter_map(sample).take(WORKLOAD_SERIES_MAX));
    };
    gauge("orbweave_database_bytes", "Size of a database's pages in use", |of| of.used_bytes);
    gauge("orbweave_database_limit_bytes", "Size to which a database can grow", |of| of.limit_bytes);
    gauge("orbweave_database_damaged", "Whether a part of a database is missing", |of| {
        of.is_damaged.map(u64::from)
    });
    gauge(
        "orbweave_database_mirror_timestamp_seconds",
        "Time up to which this node's copy of a mirrored database has all transactions",
        |of| Some(of.mirror_as_of_ms? / 1_000),
    );
}
