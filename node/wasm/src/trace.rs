//! The trace context and the caller of the code that is running.
//!
//! The context is a thread-local value that [`Traced`] sets while it polls a future. It thus reaches providers
//! and log sinks without being an argument of their traits.

use std::cell::Cell;
use std::fmt;
use std::num::{NonZeroU64, NonZeroU128};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

thread_local! {
    static CURRENT: Cell<Option<TraceContext>> = const { Cell::new(None) };
    static CALLER: Cell<Option<Arc<str>>> = const { Cell::new(None) };
}

/// Returns the workload whose call, request or message the running code handles.
pub fn current_caller() -> Option<Arc<str>> {
    let caller = replace_caller(None);
    replace_caller(caller.clone());
    caller
}

#[inline(never)]
fn replace_caller(caller: Option<Arc<str>>) -> Option<Arc<str>> {
    CALLER.replace(caller)
}

/// Restores the thread's values when it is dropped, so that a panic cannot leave them to another task.
struct Swapped<'a>(&'a mut Option<TraceContext>, &'a mut Option<Arc<str>>);

impl Swapped<'_> {
    fn swap(&mut self) {
        (*self.0, *self.1) = (TraceContext::replace_current(*self.0), replace_caller(self.1.take()));
    }
}

impl Drop for Swapped<'_> {
    fn drop(&mut self) {
        self.swap();
    }
}

/// The position of a span in a trace. It is displayed as a W3C `traceparent`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceContext {
    /// The trace.
    pub trace_id: NonZeroU128,
    /// The span.
    pub span_id: NonZeroU64,
    /// Whether the trace is recorded.
    pub is_sampled: bool,
}

impl TraceContext {
    /// Returns the context of the future that is being polled.
    // A guest's fiber can resume on another thread, so callers must not cache the thread-local's address.
    #[inline(never)]
    pub fn current() -> Option<Self> {
        CURRENT.get()
    }

    /// Sets the context of the future that is being polled, and returns the previous one.
    #[inline(never)]
    pub(crate) fn replace_current(context: Option<Self>) -> Option<Self> {
        CURRENT.replace(context)
    }

    /// Calls `function` with `context` as the current context.
    pub fn scope<T>(context: Option<Self>, function: impl FnOnce() -> T) -> T {
        let outer = Self::replace_current(context);
        let result = function();
        Self::replace_current(outer);
        result
    }

    /// Parses a W3C `traceparent`.
    pub fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split('-');
        let (version, trace_id, span_id) = (parse_hex(fields.next()?, 2)?, fields.next()?, fields.next()?);
        let flags = parse_hex(fields.next()?, 2)?;
        // Only later versions may have more fields.
        let is_valid = version != 0xff && (version > 0 || fields.next().is_none());
        Self::from_hex(trace_id, span_id, flags & 1 == 1).filter(|_| is_valid)
    }

    /// Creates a context from IDs in hexadecimal.
    pub fn from_hex(trace_id: &str, span_id: &str, is_sampled: bool) -> Option<Self> {
        let span_id = NonZeroU64::new(parse_hex(span_id, 16)?.try_into().ok()?)?;
        Some(Self { trace_id: NonZeroU128::new(parse_hex(trace_id, 32)?)?, span_id, is_sampled })
    }
}

impl fmt::Display for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{:032x}-{:016x}-{:02x}", self.trace_id, self.span_id, u8::from(self.is_sampled))
    }
}

fn parse_hex(text: &str, digits: usize) -> Option<u128> {
    let is_valid = text.len() == digits && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_valid.then(|| u128::from_str_radix(text, 16).ok())?
}

/// A future that has a trace context of its own.
pub struct Traced<F> {
    context: Option<TraceContext>,
    caller: Option<Arc<str>>,
    future: F,
}

impl<F: Future + Unpin> Traced<F> {
    /// Runs `future` in `context`.
    pub fn new(context: Option<TraceContext>, future: F) -> Self {
        Self { context, caller: current_caller(), future }
    }

    /// Sets the [caller](current_caller), which is otherwise inherited.
    #[must_use]
    pub fn with_caller(self, caller: Option<Arc<str>>) -> Self {
        Self { caller, ..self }
    }

    /// Keeps the current context for a future that may continue in another task.
    pub fn inherit(future: F) -> Self {
        Self::new(TraceContext::current(), future)
    }
}

impl<F: Future + Unpin> Future for Traced<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let Self { context, caller, future } = &mut *self;
        let mut swapped = Swapped(context, caller);
        swapped.swap();
        Pin::new(future).poll(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_well_formed_traceparent_is_accepted() {
        let (trace, span) = ("0af7651916cd43dd8448eb211c80319c", "00f067aa0ba902b7");
        for valid in [format!("00-{trace}-{span}-01"), format!("00-{trace}-{span}-00")] {
            assert_eq!(TraceContext::parse(&valid).unwrap().to_string(), valid);
        }
        assert!(TraceContext::parse(&format!("01-{trace}-{span}-03-more")).unwrap().is_sampled);
        for invalid in [
            format!("00-{trace}-{span}-01-more"),
            format!("ff-{trace}-{span}-01"),
            format!("00-{trace}-{span}"),
            format!("00-{trace}-+{}-01", &span[1..]),
            format!("00-{:032}-{span}-01", 0),
            format!("00-{trace}-{:016}-01", 0),
        ] {
            assert_eq!(TraceContext::parse(&invalid), None, "{invalid}");
        }
    }
}
