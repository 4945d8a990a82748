//! Implements the tracing and log interfaces of `wasi:otel`.

use crate::component::interfaces::import_name;
use crate::component::interfaces::otel::{METRICS_INTERFACE, OTEL_VERSION};
use crate::instance::state::InstanceState;
use crate::providers::otel::generated::wasi::otel::logs::{self, LogRecord};
use crate::providers::otel::generated::wasi::otel::tracing::{self, SpanContext, SpanData, TraceFlags};
use crate::trace::TraceContext;
use wasmtime::Result;
use wasmtime::component::{HasSelf, Linker, Val};

/// Maximum number of a guest's open spans that can be parents of the node's spans.
const OPEN_SPANS_MAX: usize = 64;

/// Adds `wasi:otel` to `linker`. Every component may import it.
pub(crate) fn add_to_linker(linker: &mut Linker<InstanceState>) -> Result<()> {
    tracing::add_to_linker::<_, HasSelf<InstanceState>>(linker, |state| state)?;
    logs::add_to_linker::<_, HasSelf<InstanceState>>(linker, |state| state)?;
    // SDKs import this interface with the others.
    linker.instance(&import_name(METRICS_INTERFACE, OTEL_VERSION))?.func_new("export", |_, _, _, results| {
        let error =
            Val::String("Orbweave exports the spans and logs of guests, but not their metrics".to_owned());
        results.fill(Val::Result(Err(Some(Box::new(error)))));
        Ok(())
    })
}

impl tracing::Host for InstanceState {
    fn on_start(&mut self, context: SpanContext) {
        let Some(mut span) = parse_context(&context) else { return };
        let (current, telemetry) = (TraceContext::current(), self.service().providers.otel.as_ref());
        span.is_sampled = match current {
            Some(current) if current.trace_id == span.trace_id => current.is_sampled,
            // A guest that ignores the call's trace must not take the node's spans out of it.
            Some(_) => return,
            None => span.is_sampled && telemetry.is_some_and(|telemetry| telemetry.should_sample(span)),
        };
        let spans = self.open_spans();
        if spans.is_empty() {
            spans.push(current);
        }
        if spans.len() <= OPEN_SPANS_MAX {
            spans.push(Some(span));
            TraceContext::replace_current(Some(span));
        }
    }

    fn on_end(&mut self, span: SpanData) {
        let Some(ended) = parse_context(&span.span_context) else { return };
        let is_sampled = TraceContext::current().is_some_and(|current| current.is_sampled);
        let spans = self.open_spans();
        let position = spans.iter().rposition(|open| open.is_some_and(|open| open.span_id == ended.span_id));
        if let Some(index @ 1..) = position {
            spans.remove(index);
            TraceContext::replace_current(spans.last().copied().flatten());
        }
        if is_sampled && let Some(telemetry) = &self.service().providers.otel {
            telemetry.export_span(span);
        }
    }

    fn outer_span_context(&mut self) -> SpanContext {
        let outer = self.open_spans().first().copied().unwrap_or_else(TraceContext::current);
        let is_sampled = outer.is_some_and(|outer| outer.is_sampled);
        SpanContext {
            trace_id: format!("{:032x}", outer.map_or(0, |outer| outer.trace_id.get())),
            span_id: format!("{:016x}", outer.map_or(0, |outer| outer.span_id.get())),
            trace_flags: if is_sampled { TraceFlags::SAMPLED } else { TraceFlags::empty() },
            is_remote: true,
            trace_state: Vec::new(),
        }
    }
}

impl logs::Host for InstanceState {
    fn on_emit(&mut self, record: LogRecord) {
        if let Some(telemetry) = &self.service().providers.otel {
            telemetry.export_log(record);
        }
    }
}

fn parse_context(context: &SpanContext) -> Option<TraceContext> {
    TraceContext::from_hex(
        &context.trace_id,
        &context.span_id,
        context.trace_flags.contains(TraceFlags::SAMPLED),
    )
}
