//! Encodes OTLP requests.

use crate::metric::{Labels, Metric, Samples};
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, InstrumentationScope, KeyValue};
use opentelemetry_proto::tonic::metrics::v1::{self as metrics, metric::Data, number_data_point};
use opentelemetry_proto::tonic::resource::v1::Resource;
use orbweave_wasm::TraceContext;
use prost::Message;
use prost::encoding::{bytes as bytes_field, message as message_field};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

/// Maximum number of data points in one queued record, so that a large metric spreads over several requests.
const POINTS_PER_RECORD_MAX: usize = 100;

/// The origin of a span, log record or metric.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Source {
    /// The workload, or an empty name for the node.
    pub service: Arc<str>,
    /// The name and version of a guest's instrumentation scope.
    pub scope: Option<Box<(String, String)>>,
}

/// Wraps encoded records in an export request. The requests of all three signals have the same layout: resources
/// (field 1), each with scopes (field 2), each with records (field 2).
pub(crate) fn encode_request(node: &BTreeMap<String, String>, records: &[(Source, Vec<u8>)]) -> Vec<u8> {
    let mut scopes = BTreeMap::<&Source, Vec<u8>>::new();
    for (source, record) in records {
        bytes_field::encode(2, record, scopes.entry(source).or_default());
    }
    let mut request = Vec::new();
    for (source, mut scope) in scopes {
        let own = || ("orbweave".to_owned(), env!("CARGO_PKG_VERSION").to_owned());
        let (name, version) = source.scope.as_deref().cloned().unwrap_or_else(own);
        message_field::encode(1, &InstrumentationScope { name, version, ..Default::default() }, &mut scope);
        let mut attributes = node.clone();
        attributes.extend(
            (!source.service.is_empty()).then(|| ("service.name".into(), source.service.to_string())),
        );
        let attributes = attributes.into_iter().map(|(key, value)| text(&key, value)).collect();
        let mut resource = Vec::new();
        message_field::encode(1, &Resource { attributes, ..Default::default() }, &mut resource);
        bytes_field::encode(2, &scope, &mut resource);
        bytes_field::encode(1, &resource, &mut request);
    }
    request
}

/// Encodes a metric under the name that OpenTelemetry's rules translate to its name in Prometheus.
pub(crate) fn encode_metric(metric: &Metric, start_time_unix_nano: u64, time_unix_nano: u64) -> Vec<Vec<u8>> {
    let with_unit = |(suffix, unit)| Some((metric.name.strip_suffix(suffix)?, unit));
    let (name, unit) =
        [("_seconds", "s"), ("_bytes", "By")].into_iter().find_map(with_unit).unwrap_or((metric.name, ""));
    let aggregation_temporality = metrics::AggregationTemporality::Cumulative.into();
    let number = |(labels, value): &(Labels, f64)| metrics::NumberDataPoint {
        attributes: label_attributes(labels),
        start_time_unix_nano,
        time_unix_nano,
        value: Some(number_data_point::Value::AsDouble(*value)),
        ..Default::default()
    };
    let parts = match &metric.samples {
        Samples::Gauge(samples) => {
            in_parts(samples, number, |data_points| Data::Gauge(metrics::Gauge { data_points }))
        }
        Samples::Counter(samples) => in_parts(samples, number, |data_points| {
            Data::Sum(metrics::Sum { data_points, aggregation_temporality, is_monotonic: true })
        }),
        Samples::Histogram(samples) => in_parts(
            samples,
            |(labels, histogram)| {
                let (mut explicit_bounds, bucket_counts): (Vec<_>, _) =
                    histogram.buckets().into_iter().unzip();
                explicit_bounds.pop();
                metrics::HistogramDataPoint {
                    attributes: label_attributes(labels),
                    start_time_unix_nano,
                    time_unix_nano,
                    count: histogram.count(),
                    sum: Some(histogram.sum_seconds()),
                    bucket_counts,
                    explicit_bounds,
                    ..Default::default()
                }
            },
            |data_points| Data::Histogram(metrics::Histogram { data_points, aggregation_temporality }),
        ),
    };
    let encode = |data| {
        let (name, description, unit) = (name.replace('_', "."), metric.help.to_owned(), unit.to_owned());
        metrics::Metric { name, description, unit, data: Some(data), ..Default::default() }.encode_to_vec()
    };
    parts.into_iter().map(encode).collect()
}

fn in_parts<S, P>(samples: &[S], point: impl Fn(&S) -> P, data: impl Fn(Vec<P>) -> Data) -> Vec<Data> {
    samples.chunks(POINTS_PER_RECORD_MAX).map(|part| data(part.iter().map(&point).collect())).collect()
}

fn label_attributes(labels: &Labels) -> Vec<KeyValue> {
    let convert = |(key, value): &(&str, String)| match value.parse() {
        Ok(status) if *key == "http.response.status_code" => attribute(key, Value::IntValue(status)),
        _ => text(key, value.clone()),
    };
    labels.iter().map(convert).collect()
}

pub(crate) fn attribute(key: &str, value: Value) -> KeyValue {
    KeyValue { key: key.to_owned(), value: Some(AnyValue { value: Some(value) }), ..Default::default() }
}

pub(crate) fn text(key: &str, value: String) -> KeyValue {
    attribute(key, Value::StringValue(value))
}

/// Returns the IDs of the trace and the span, which are empty without a context.
pub(crate) fn ids(context: Option<TraceContext>) -> (Vec<u8>, Vec<u8>) {
    context
        .map(|c| (c.trace_id.get().to_be_bytes().into(), c.span_id.get().to_be_bytes().into()))
        .unwrap_or_default()
}

pub(crate) fn now_ns() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() as u64
}
