//! The telemetry settings, from a node's flags and the standard `OTEL_*` variables. Flags take precedence.

use crate::queue::Signal;
use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::percent_decode_str;
use reqwest::Url;
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

const BUFFER_BYTES_DEFAULT: usize = 24 << 20;
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
const METRICS_INTERVAL_DEFAULT: Duration = Duration::from_secs(60);

/// The values of a node's telemetry flags.
#[derive(Debug, Clone, Default)]
pub struct Flags {
    pub endpoint: Option<Endpoint>,
    pub sample_ratio: Option<SampleRatio>,
    pub buffer_bytes: Option<usize>,
    /// A file, or `-` for standard output.
    pub access_log: Option<PathBuf>,
}

/// The complete settings. The default exports nothing.
#[derive(Default)]
pub struct Config {
    pub metrics_interval: Duration,
    /// Descriptions of the variables that cannot be used. They do not prevent a start, because a platform may set
    /// the variables for all of its programs.
    pub problems: Vec<String>,
    pub(crate) collectors: Vec<Collector>,
    pub(crate) sample_ratio: f64,
    /// Whether a client's `traceparent` decides on sampling.
    pub(crate) follows_parent: bool,
    pub(crate) buffer_bytes: usize,
    pub(crate) resource: BTreeMap<String, String>,
    pub(crate) access_log: Option<PathBuf>,
}

/// The destination of one signal.
pub(crate) struct Collector {
    pub signal: Signal,
    pub url: Url,
    pub headers: HeaderMap,
    pub timeout: Duration,
    pub certificate: Option<PathBuf>,
}

impl Config {
    pub fn new(flags: Flags, variable: &dyn Fn(&str) -> Option<String>) -> Self {
        let mut env = Environment { variable, problems: Vec::new() };
        let is_disabled = env.text("SDK_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true"));
        let signals = [Signal::Traces, Signal::Metrics, Signal::Logs].into_iter().filter(|_| !is_disabled);
        let collectors: Vec<_> =
            signals.filter_map(|signal| env.collector(signal, flags.endpoint.as_ref())).collect();
        let mut config = Self { access_log: flags.access_log, ..Self::default() };
        if !collectors.is_empty() {
            let (follows_parent, fixed) = env.parse("TRACES_SAMPLER", parse_sampler).unwrap_or((true, None));
            let ratio = flags.sample_ratio.or(fixed).or_else(|| env.parse("TRACES_SAMPLER_ARG", str::parse));
            (config.follows_parent, config.sample_ratio) =
                (follows_parent, ratio.map_or(1.0, |ratio| ratio.0));
            config.metrics_interval =
                env.parse("METRIC_EXPORT_INTERVAL", parse_ms).unwrap_or(METRICS_INTERVAL_DEFAULT);
            config.resource = env.parse("RESOURCE_ATTRIBUTES", parse_pairs).unwrap_or_default();
            config.resource.extend(env.text("SERVICE_NAME").map(|name| ("service.name".to_owned(), name)));
            config.buffer_bytes = flags.buffer_bytes.unwrap_or(BUFFER_BYTES_DEFAULT);
        }
        env.problems.sort();
        env.problems.dedup();
        Self { collectors, problems: env.problems, ..config }
    }

    /// Returns the URLs to which signals are exported.
    pub fn urls(&self) -> Vec<&str> {
        self.collectors.iter().map(|collector| collector.url.as_str()).collect()
    }

    pub(crate) fn collector(&self, signal: Signal) -> Option<&Collector> {
        self.collectors.iter().find(|collector| collector.signal == signal)
    }
}

/// The `OTEL_*` variables, by their names without that prefix.
struct Environment<'a> {
    variable: &'a dyn Fn(&str) -> Option<String>,
    problems: Vec<String>,
}

/// A value, or a description of the expected form. It never repeats the input, which may be a credential.
type Parsed<T> = Result<T, &'static str>;

impl Environment<'_> {
    fn text(&self, name: &str) -> Option<String> {
        let value = (self.variable)(&format!("OTEL_{name}"))?;
        Some(value.trim().to_owned()).filter(|value| !value.is_empty())
    }

    fn parse<T>(&mut self, name: &str, parse: impl Fn(&str) -> Parsed<T>) -> Option<T> {
        let parsed = parse(&self.text(name)?);
        parsed.map_err(|expected| self.problems.push(format!("OTEL_{name} is ignored: {expected}"))).ok()
    }

    /// Reads a setting of the exporter for one signal, or else for all.
    fn setting<T>(&mut self, signal: &str, name: &str, parse: fn(&str) -> Parsed<T>) -> Option<T> {
        self.parse(&format!("EXPORTER_OTLP_{signal}_{name}"), parse)
            .or_else(|| self.parse(&format!("EXPORTER_OTLP_{name}"), parse))
    }

    fn collector(&mut self, signal: Signal, flag: Option<&Endpoint>) -> Option<Collector> {
        let name = signal.label().to_uppercase();
        if self
            .text(&format!("{name}_EXPORTER"))
            .is_some_and(|exporters| !exporters.to_lowercase().contains("otlp"))
        {
            return None;
        }
        let url = flag
            .map(|base| base.for_signal(signal))
            .or_else(|| Some(self.parse(&format!("EXPORTER_OTLP_{name}_ENDPOINT"), Endpoint::from_str)?.0))
            .or_else(|| Some(self.parse("EXPORTER_OTLP_ENDPOINT", Endpoint::from_str)?.for_signal(signal)))?;
        self.setting(&name, "PROTOCOL", |protocol| {
            let is_supported = protocol.eq_ignore_ascii_case("http/protobuf");
            is_supported
                .then_some(())
                .ok_or("nodes send only http/protobuf, which collectors accept on port 4318")
        });
        self.setting(&name, "CLIENT_CERTIFICATE", |_| {
            Parsed::<()>::Err("client certificates are not supported")
        });
        Some(Collector {
            signal,
            url,
            headers: self.setting(&name, "HEADERS", parse_headers).unwrap_or_default(),
            timeout: self.setting(&name, "TIMEOUT", parse_ms).unwrap_or(TIMEOUT_DEFAULT),
            certificate: self.setting(&name, "CERTIFICATE", |path| Ok(path.into())),
        })
    }
}

/// Returns whether a sampler follows the parent, and its ratio if that is fixed.
fn parse_sampler(text: &str) -> Parsed<(bool, Option<SampleRatio>)> {
    let text = text.to_lowercase();
    let root = text.strip_prefix("parentbased_");
    let ratio = match root.unwrap_or(&text) {
        "always_on" => Some(SampleRatio(1.0)),
        "always_off" => Some(SampleRatio(0.0)),
        "traceidratio" => None,
        _ => return Err("expected always_on, always_off or traceidratio, optionally after parentbased_"),
    };
    Ok((root.is_some(), ratio))
}

fn parse_ms(text: &str) -> Parsed<Duration> {
    let ms = text.parse().ok().filter(|ms| (100..=86_400_000).contains(ms));
    ms.map(Duration::from_millis).ok_or("expected milliseconds, from 100 to 86400000")
}

fn parse_pairs(text: &str) -> Parsed<BTreeMap<String, String>> {
    let decode = |part: &str| percent_decode_str(part.trim()).decode_utf8_lossy().into_owned();
    let pair = |pair: &str| pair.split_once('=').map(|(key, value)| (decode(key), decode(value)));
    let pairs: Option<_> = text.split(',').filter(|pair| !pair.trim().is_empty()).map(pair).collect();
    pairs.ok_or("expected NAME=VALUE pairs, separated by commas")
}

fn parse_headers(text: &str) -> Parsed<HeaderMap> {
    let header = |(name, value): (String, String)| {
        let mut value = HeaderValue::try_from(value).ok()?;
        value.set_sensitive(true);
        Some((HeaderName::try_from(name).ok()?, value))
    };
    parse_pairs(text)?.into_iter().map(header).collect::<Option<_>>().ok_or("expected valid HTTP headers")
}

/// The URL of an OTLP/HTTP collector.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint(Url);

impl Endpoint {
    fn for_signal(&self, signal: Signal) -> Url {
        let mut url = self.0.clone();
        // The guides of many collectors give the URL for traces.
        let base = self.0.path().trim_end_matches('/').trim_end_matches("/v1/traces");
        url.set_path(&format!("{base}/v1/{}", signal.label()));
        url
    }
}

impl FromStr for Endpoint {
    type Err = &'static str;

    fn from_str(text: &str) -> Parsed<Self> {
        let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        let url = url.ok_or("expected a URL with http:// or https://, such as http://localhost:4318")?;
        if !url.username().is_empty() || url.password().is_some() || url.query().or(url.fragment()).is_some()
        {
            return Err(
                "expected a URL without a login or query; put credentials in OTEL_EXPORTER_OTLP_HEADERS",
            );
        }
        Ok(Self(url))
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The share of traces that is recorded, written as `0.01` or `1%`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct SampleRatio(f64);

// Parsing admits no NaN.
impl Eq for SampleRatio {}

impl FromStr for SampleRatio {
    type Err = &'static str;

    fn from_str(text: &str) -> Parsed<Self> {
        let (number, scale) = text.strip_suffix('%').map_or((text, 1.0), |percent| (percent, 100.0));
        let ratio = number.trim().parse::<f64>().ok().map(|number| number / scale);
        ratio
            .filter(|ratio| (0.0..=1.0).contains(ratio))
            .map(Self)
            .ok_or("expected 0 to 1, such as 0.01, or a percentage")
    }
}

impl fmt::Display for SampleRatio {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
