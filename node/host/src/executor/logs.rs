//! Passes a replica's output to the node's log buffer and to the collector.

use super::ReplicaContext;
use crate::clock::wall_now;
use orbweave_api::log::LogEntry;
use orbweave_api::types::{self, LogLine};
use orbweave_core::io::Start;
use orbweave_telemetry::Severity;
use orbweave_wasm::{LogChunkSink, LogStream};
use std::sync::Arc;

/// Maximum length of the line that shows a structured log record. The collector gets the whole record.
const RECORD_LINE_BYTES_MAX: usize = 4_096;

/// Creates the sink for a replica's log output, which redacts secrets. The sink holds the guards in `pins`,
/// which keep those secrets in memory for as long as the replica runs.
pub fn create_log_sink(
    handle: &Arc<ReplicaContext>,
    start: &Start,
    pins: impl Send + Sync + 'static,
) -> LogChunkSink {
    let (handle, workload, new_line) = (handle.clone(), start.workload.clone(), line_factory(handle, start));
    Arc::new(move |mut chunk| {
        let _pins = &pins;
        let secrets = handle.providers.readable_secrets(workload.as_str());
        chunk.bytes = handle.secrets.keyring.hide(secrets.iter(), chunk.bytes);
        let (stream, name, severity) = match chunk.stream {
            LogStream::Stdout => (types::LogStream::Stdout, "stdout", Severity::Unspecified),
            LogStream::Stderr => (types::LogStream::Stderr, "stderr", Severity::Unspecified),
            LogStream::Host => (types::LogStream::Host, "host", Severity::Warn),
        };
        let (line, sink) = (new_line(stream, chunk.text()), handle.local_replicas.telemetry().sink());
        sink.log(workload.as_str(), severity, &line.text, &[("log.iostream", name)]);
        handle.logs.push(LogEntry::new(line, &chunk.bytes, chunk.line, chunk.continues));
    })
}

/// Creates the function that shows the redacted text of a `wasi:otel` record in the replica's log.
pub fn create_line_writer(handle: &ReplicaContext, start: &Start) -> impl Fn(String) + use<> {
    let (logs, new_line) = (Arc::clone(&handle.logs), line_factory(handle, start));
    move |text| {
        let text = text[..text.floor_char_boundary(RECORD_LINE_BYTES_MAX)].replace('\n', " ");
        logs.push(new_line(types::LogStream::Stderr, text).into());
    }
}

/// Creates the function that adds one of the node's own lines to the replica's log.
pub fn create_host_line_writer(handle: &ReplicaContext, start: &Start) -> impl Fn(String) + use<> {
    let (logs, new_line) = (Arc::clone(&handle.logs), line_factory(handle, start));
    move |text| logs.push(new_line(types::LogStream::Host, text).into())
}

fn line_factory(
    handle: &ReplicaContext,
    start: &Start,
) -> impl Fn(types::LogStream, String) -> LogLine + use<> {
    let (node, workload, instance) = (handle.actor.id(), start.workload.clone(), start.instance);
    move |stream, text| LogLine {
        at_ms: wall_now().0,
        node,
        workload: workload.clone(),
        instance,
        stream,
        text,
    }
}
