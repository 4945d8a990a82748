//! The provider trait for the spans and log records of `wasi:otel`.

use crate::trace::TraceContext;
pub use generated::wasi::otel::logs::LogRecord;
pub use generated::wasi::otel::tracing::{Datetime, SpanData, SpanKind, Status};
pub use generated::wasi::otel::types::{InstrumentationScope, KeyValue};

#[allow(missing_docs)]
pub(crate) mod generated {
    wasmtime::component::bindgen!({
        path: ["wit/deps/io.wit", "wit/deps/clocks.wit", "wit/deps/otel.wit"],
        inline: "
            package orbweave:host;
            world telemetry {
                import wasi:otel/tracing@0.2.0-rc.2;
                import wasi:otel/logs@0.2.0-rc.2;
            }
        ",
        world: "orbweave:host/telemetry",
    });
}

/// Receives a guest's telemetry. The methods must not block, and must limit the size and rate of the data.
pub trait GuestTelemetry: Send + Sync {
    /// Returns whether to record a trace that the guest starts outside of any other.
    fn should_sample(&self, root: TraceContext) -> bool;
    /// Exports a span of a sampled trace.
    fn export_span(&self, span: SpanData);
    /// Exports a log record.
    fn export_log(&self, record: LogRecord);
}
