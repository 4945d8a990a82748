//! Encodes metrics in the text formats of Prometheus.

use orbweave_telemetry::metric::{Labels, Metric, Metrics, Samples};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use std::fmt;

/// Returns the content type and the text, in OpenMetrics if the `Accept` header names it.
pub fn encode(metrics: Metrics, accepts: &str) -> Result<(&'static str, String), fmt::Error> {
    let counters = metrics.0.iter().filter(|metric| matches!(metric.samples, Samples::Counter(_)));
    let counters: Vec<&str> = counters.map(|metric| metric.name).collect();
    let (mut registry, mut text) = (Registry::default(), String::new());
    registry.register_collector(Box::new(Snapshot(metrics)));
    text::encode(&mut text, &registry)?;
    if accepts.contains("application/openmetrics-text") {
        return Ok(("application/openmetrics-text; version=1.0.0; charset=utf-8", text));
    }
    // In the older format, a counter's metadata uses the `_total` name of its samples.
    let line = |line: &str| match line.splitn(4, ' ').collect::<Vec<_>>()[..] {
        ["#", keyword, name, rest] if counters.contains(&name) => {
            format!("# {keyword} {name}_total {rest}\n")
        }
        _ => format!("{line}\n"),
    };
    Ok((
        "text/plain; version=0.0.4; charset=utf-8",
        text.lines().filter(|line| *line != "# EOF").map(line).collect(),
    ))
}

#[derive(Debug)]
struct Snapshot(Metrics);

impl Collector for Snapshot {
    fn encode(&self, mut out: DescriptorEncoder<'_>) -> fmt::Result {
        self.0.0.iter().try_for_each(|metric| match &metric.samples {
            Samples::Gauge(samples) => write(&mut out, metric, MetricType::Gauge, samples, |value, out| {
                ConstGauge::new(*value).encode(out)
            }),
            Samples::Counter(samples) => {
                write(&mut out, metric, MetricType::Counter, samples, |value, out| {
                    if value.fract() == 0.0 {
                        ConstCounter::new(*value as u64).encode(out)
                    } else {
                        ConstCounter::new(*value).encode(out)
                    }
                })
            }
            Samples::Histogram(samples) => {
                write(&mut out, metric, MetricType::Histogram, samples, |value, mut out| {
                    out.encode_histogram::<NoLabelSet>(
                        value.sum_seconds(),
                        value.count(),
                        &value.buckets(),
                        None,
                    )
                })
            }
        })
    }
}

fn write<T>(
    out: &mut DescriptorEncoder<'_>,
    metric: &Metric,
    kind: MetricType,
    samples: &[(Labels, T)],
    encode: fn(&T, MetricEncoder<'_>) -> fmt::Result,
) -> fmt::Result {
    let mut family = out.encode_descriptor(metric.name, metric.help, None, kind)?;
    for (labels, value) in samples {
        if labels.is_empty() {
            return encode(value, family);
        }
        let labels: Vec<_> =
            labels.iter().map(|(name, value)| (name.replace('.', "_"), value.as_str())).collect();
        encode(value, family.encode_family(&labels)?)?;
    }
    Ok(())
}
