//! Implements `wasi:logging`, which writes to the service's log or to a program's standard error.

use crate::component::interfaces::import_name;
use crate::component::interfaces::logging::{LOGGING_INTERFACE, LOGGING_VERSIONS};
use crate::instance::state::InstanceState;
use crate::stdio::log::{GuestOutput, LogStream};
use bytes::Bytes;
use wasmtime::Result;
use wasmtime::component::{ComponentType, Lift, Linker};
use wasmtime_wasi::cli::StdoutStream;

#[derive(ComponentType, Lift, Clone, Copy)]
#[component(enum)]
#[repr(u8)]
#[expect(dead_code, reason = "constructed by guests")]
enum LogLevel {
    #[component(name = "trace")]
    Trace,
    #[component(name = "debug")]
    Debug,
    #[component(name = "info")]
    Info,
    #[component(name = "warn")]
    Warn,
    #[component(name = "error")]
    Error,
    #[component(name = "critical")]
    Critical,
}

impl LogLevel {
    fn as_str(self) -> &'static str {
        match self {
            Self::Trace => "TRACE",
            Self::Debug => "DEBUG",
            Self::Info => "INFO",
            Self::Warn => "WARN",
            Self::Error => "ERROR",
            Self::Critical => "CRITICAL",
        }
    }
}

/// Adds `wasi:logging` to `linker`. Every component may import it.
pub(crate) fn add_to_linker(linker: &mut Linker<InstanceState>) -> Result<()> {
    for version in LOGGING_VERSIONS {
        let mut logging = linker.instance(&import_name(LOGGING_INTERFACE, version))?;
        logging.func_wrap("log", |store, (level, context, message): (LogLevel, String, String)| {
            let prefix = if context.is_empty() { String::new() } else { format!("{context}: ") };
            write_log_line(store.data(), format!("{} {prefix}{message}\n", level.as_str()).into());
            Ok(())
        })?;
    }
    Ok(())
}

fn write_log_line(state: &InstanceState, line: Bytes) {
    let mut output = match state.program_stderr() {
        Some(output) => output.p2_stream(),
        None => GuestOutput::new(LogStream::Stderr, &state.service().logs).p2_stream(),
    };
    // The error can be ignored: a program that exceeds its output limit is terminated.
    let _ = output.write(line);
}
