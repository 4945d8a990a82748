//! Error types of the runtime.

mod backtrace;

use orbweave_model::Hash;
use std::path::PathBuf;
use std::time::Duration;

/// An error that prevents the runtime from starting.
#[derive(Debug, thiserror::Error)]
pub enum RuntimeError {
    /// The cache directory cannot be used.
    #[error("the cache of compiled components at {} cannot be used: {source}", path.display())]
    Cache {
        /// Path of the cache directory.
        path: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// wasmtime rejected its configuration, usually because there is too little address space.
    #[error("wasmtime cannot start: {0}")]
    Engine(String),
    /// The threads that run guests could not be started.
    #[error("a runtime thread cannot start: {0}")]
    Thread(std::io::Error),
}

/// An error that occurred while loading a component. No guest code has run.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LoadError {
    /// This version of wasmtime cannot compile the component.
    #[error("component {component} does not compile: {why}")]
    Invalid {
        /// Hash of the component.
        component: Hash,
        /// The compiler's error message.
        why: String,
    },
    /// The compiler exceeded its CPU time limit.
    #[error("compiling component {component} exceeded the limit of {} s of CPU time and was stopped", limit.as_secs_f32())]
    TooSlow {
        /// Hash of the component.
        component: Hash,
        /// The CPU time limit.
        limit: Duration,
    },
    /// The compiler exceeded its memory limit.
    #[error("component {component} needs more than {} MiB to compile and was stopped", limit_bytes >> 20)]
    TooMuchMemory {
        /// Hash of the component.
        component: Hash,
        /// The memory limit.
        limit_bytes: u64,
    },
    /// The component's machine code is larger than [`crate::limit::ARTEFACT_BYTES_MAX`].
    #[error("component {component} compiles to more than {} MiB", crate::limit::ARTEFACT_BYTES_MAX >> 20)]
    TooLarge {
        /// Hash of the component.
        component: Hash,
    },
    /// The compiler child process failed because of a problem with the node rather than the component.
    #[error("the compiler process failed on component {component}: {why}")]
    Compiler {
        /// Hash of the component.
        component: Hash,
        /// Description of the failure.
        why: String,
    },
}

/// An error that prevents a loaded component from being started. No guest code has run.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StartError {
    /// The component imports interfaces that the host does not grant.
    #[error("{component} imports interfaces that this node does not grant: {}; granted interfaces: {granted}", missing.join("; "))]
    MissingImports {
        /// Name of the component's release.
        component: String,
        /// The missing imports, each with a reason if one is known.
        missing: Vec<String>,
        /// The interfaces that the host grants to the component, formatted for display.
        granted: String,
    },
    /// An import has the right name but the wrong type.
    #[error("{component} cannot be linked: {why}")]
    Link {
        /// Name of the component's release.
        component: String,
        /// The linker's error message.
        why: String,
    },
    /// The component requires more resources than an instance may have.
    #[error("{component} cannot run within its limits: {why}")]
    Limits {
        /// Name of the component's release.
        component: String,
        /// Description of the exceeded limit.
        why: String,
    },
}

/// An error that prevented a call from returning a result.
///
/// The guest's instance has been dropped; other instances and the host are unaffected. An error defined by
/// the component's own interface is a normal result, not a `CallError`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The name matches no exported function, or more than one. No guest code has run.
    #[error("{0}")]
    NoSuchFunction(String),
    /// The arguments or the request are invalid. No guest code has run.
    #[error("{0}")]
    BadArguments(String),
    /// The guest trapped, or returned no usable result.
    #[error("the component trapped: {0}")]
    Trapped(String),
    /// The call exceeded its deadline and was stopped. It may have had side effects.
    #[error("the call exceeded its deadline and was stopped")]
    DeadlineExceeded,
    /// The guest requested more memory than its limit allows, and then failed.
    #[error("the component needs more than its {} MiB of memory", limit_bytes >> 20)]
    OutOfMemory {
        /// The instance's memory limit.
        limit_bytes: u64,
    },
    /// The call could not start early enough to finish before its deadline. No guest code has run.
    #[error(
        "no capacity: the service is too busy to respond before the deadline; try again, or run more replicas"
    )]
    NoCapacity,
    /// The component returned an error code instead of an HTTP response.
    #[error("the component refused the request: {0}")]
    Refused(String),
    /// An internal error occurred in the host.
    #[error("the host failed: {0}")]
    Host(String),
}

const NODE_OUT_OF_MEMORY: &str =
    "the guests on this node have used up its `--memory`; try again, or lower the workload's `concurrency`";

impl CallError {
    pub(crate) fn node_out_of_memory() -> Self {
        Self::Host(NODE_OUT_OF_MEMORY.to_owned())
    }

    /// Returns whether the guest failed because other calls had the node's memory.
    #[doc(hidden)]
    pub fn is_node_out_of_memory(&self) -> bool {
        matches!(self, Self::Host(text) if text == NODE_OUT_OF_MEMORY)
    }

    /// Returns an error code that is stable across versions, for logs, metrics and other nodes.
    pub fn code(&self) -> &'static str {
        match self {
            CallError::NoSuchFunction(_) => "no-such-function",
            CallError::BadArguments(_) => "bad-arguments",
            CallError::Trapped(_) => "trapped",
            CallError::DeadlineExceeded => "deadline-exceeded",
            CallError::OutOfMemory { .. } => "out-of-memory",
            CallError::NoCapacity => "no-capacity",
            CallError::Refused(_) => "refused",
            CallError::Host(_) => "host",
        }
    }

    /// Describes a trap. The cause comes first, because the backtrace is long and may be truncated.
    pub(crate) fn from_trap(error: &wasmtime::Error) -> Self {
        let (cause, context) = (error.root_cause().to_string(), error.to_string());
        let text =
            if cause == context { cause } else { format!("{cause}; {}", backtrace::shorten(&context)) };
        CallError::Trapped(truncate_text(&text, crate::limit::TRAP_TEXT_BYTES_MAX))
    }

    /// Returns the error for a call whose replica was stopped while the call was running.
    pub(crate) fn replica_stopped() -> Self {
        CallError::Trapped(REPLICA_STOPPED_MESSAGE.to_owned())
    }

    /// Returns whether the host stopped the guest, in which case the call may succeed on another replica.
    pub fn ended_by_host(&self) -> bool {
        matches!(self, CallError::Trapped(why) if why == REPLICA_STOPPED_MESSAGE)
    }

    /// Returns whether the guest definitely did not run, so that the call can safely be retried on another
    /// replica.
    pub fn nothing_ran(&self) -> bool {
        matches!(self, CallError::NoSuchFunction(_) | CallError::BadArguments(_) | CallError::NoCapacity)
    }
}

const REPLICA_STOPPED_MESSAGE: &str = "its replica was ended";

/// Truncates `text` to at most `bytes_max` bytes at a character boundary. Appends an ellipsis if anything was
/// removed.
pub(crate) fn truncate_text(text: &str, bytes_max: usize) -> String {
    let mut end = bytes_max.min(text.len());
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    if end == text.len() { text.to_owned() } else { format!("{}…", &text[..end]) }
}
