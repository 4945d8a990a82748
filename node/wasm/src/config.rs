//! Runtime configuration and fixed limits.

use std::path::PathBuf;
use std::time::Duration;

/// Configuration of the runtime that runs a node's components.
#[derive(Clone)]
pub struct RuntimeConfig {
    /// Directory in which compiled components are cached. Created if it does not exist.
    pub cache_dir: PathBuf,
    /// Key that authenticates cached components, derived from the node's own key. A cache directory shared
    /// between nodes has its own key.
    pub mac_key: [u8; 32],
    /// Executable that is spawned as `<compiler> __compile`. Normally `/proc/self/exe`, whose `main` must
    /// then call [`crate::compile_child_main`] first.
    pub compiler: PathBuf,
    /// Maximum memory for compiling one component.
    pub compile_memory_bytes: u64,
    /// Maximum CPU time for compiling one component, summed over all threads and rounded up to whole seconds.
    /// The elapsed time depends on the machine's load.
    pub compile_time: Duration,
    /// Maximum number of concurrent instances across all services. At most [`limit::INSTANCES_MAX`], and
    /// fewer if the address space is short.
    pub instances_max: u32,
}

/// Resource limits for the instances of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InstanceLimits {
    /// Maximum linear memory of an instance, summed over all its memories.
    pub memory_bytes: u64,
    /// Maximum duration of one call, including time spent waiting. A caller may request a shorter timeout.
    pub call_time: Duration,
    /// Maximum number of concurrent calls. Further calls wait for a permit while they could still finish.
    pub concurrent: u32,
}

/// Fixed limits that cannot be raised by configuration.
pub mod limit {
    use std::time::Duration;

    /// Maximum number of concurrent instances. Limits the address space that the pool reserves.
    pub const INSTANCES_MAX: u32 = 1_024;
    /// Maximum number of core instances in one component.
    pub const CORE_INSTANCES_PER_COMPONENT_MAX: u32 = 128;
    /// Average number of stacks per instance that wasmtime's pool reserves for components with concurrent
    /// tasks. A single instance may use more.
    pub const STACKS_PER_CONCURRENT_INSTANCE: u32 = 4;
    /// Maximum number of tasks, streams and futures that one instance may have at a time.
    pub const TASKS_MAX: usize = 1_024;
    /// Maximum number of linear memories in one component.
    pub const MEMORIES_PER_COMPONENT_MAX: u32 = 4;
    /// Maximum number of tables in one component.
    pub const TABLES_PER_COMPONENT_MAX: u32 = 32;
    /// Maximum number of elements in one table.
    pub const TABLE_ELEMENTS_MAX: usize = 20_000;
    /// Maximum number of calls to one service that may wait for a free instance. Further calls are rejected
    /// immediately.
    pub const WAITING_MAX: u32 = 1_024;
    /// Maximum number of bytes that one host call may copy out of a guest.
    pub const HOST_CALL_BYTES_MAX: usize = 32 * 1024 * 1024;
    /// Maximum number of host resources (streams, requests, timers, etc.) that one instance may hold.
    pub const RESOURCES_MAX: usize = 4_096;
    /// Maximum number of response body bytes that the host buffers before a guest has called
    /// `response-outparam.set`.
    pub const EARLY_BODY_BYTES_MAX: usize = 16 * 1024 * 1024;
    /// Maximum number of message bodies that the host buffers for one instance. Further messages wait to be
    /// read.
    pub const MESSAGES_AT_ONCE_MAX: usize = 16;
    /// Maximum number of sockets across all guests. Each uses a file descriptor.
    pub const SOCKETS_MAX: usize = 256;
    /// Maximum number of sockets that one call may hold.
    pub const SOCKETS_PER_CALL_MAX: usize = 64;
    /// Maximum number of recent senders to which a listening UDP socket may reply.
    #[doc(hidden)]
    pub const UDP_SENDERS_MAX: usize = 1_024;
    /// Maximum total size of the values that one instance holds for pending compare-and-swap operations.
    pub const SWAPS_BYTES_MAX: usize = 16 * 1024 * 1024;
    /// Maximum number of bytes that one instance may write to `wasi:blobstore` outgoing values before
    /// starting their upload to a container.
    pub const EARLY_OBJECT_BYTES_MAX: usize = 16 * 1024 * 1024;
    /// Maximum number of bytes that the host buffers for an object being streamed to a container. This is
    /// also the maximum size of a single write.
    pub const WRITTEN_AT_ONCE_MAX: usize = 64 * 1024;
    /// Maximum number of objects that one instance may write concurrently.
    pub const UPLOADS_AT_ONCE_MAX: usize = 16;
    /// Maximum size of an object that is read in one call rather than as a stream.
    pub const OBJECT_BYTES_AT_ONCE_MAX: usize = 16 * 1024 * 1024;
    /// Maximum in-memory size of the object names returned by one listing call.
    pub const NAMES_BYTES_AT_ONCE_MAX: usize = 16 * 1024 * 1024;
    /// Maximum length of an object name.
    pub const OBJECT_NAME_BYTES_MAX: usize = 1_024;
    /// Number of objects deleted per batch when a container is cleared.
    pub const DELETED_AT_ONCE_MAX: u64 = 1_000;
    /// Maximum number of open files across all guests. Further capped at a quarter of the process's open file
    /// limit.
    pub const FILES_OPEN_MAX: usize = 4_096;
    /// Maximum number of open file read streams per instance. The same limit applies separately to write
    /// streams. The host buffers 64 KiB for each stream.
    pub const FILE_STREAMS_MAX: usize = 64;
    /// Maximum number of directories that one instance may list concurrently. The host holds all entry names
    /// of each such directory in memory.
    pub const FILE_LISTS_MAX: usize = 16;
    /// Maximum number of files, directories and links in the scratch directories of one replica.
    pub const SCRATCH_FILES_MAX: u64 = 10_000;
    /// Maximum number of files and empty directories that can be bundled with a component.
    pub const ASSETS_MAX: usize = 10_000;
    /// Maximum number of imports of one component.
    pub const IMPORTS_MAX: usize = 1_000;
    /// Maximum number of missing imports listed in an error.
    pub const MISSING_IMPORTS_NAMED: usize = 32;
    /// Maximum number of random bytes returned by one host call.
    pub const RANDOM_BYTES_MAX: u64 = 64 * 1024;
    /// Maximum in-memory size of the headers of one request or response.
    pub const HEADER_BYTES_MAX: usize = 64 * 1024;
    /// Maximum size of one chunk of a guest's log. Longer lines are split into several chunks.
    pub const LOG_LINE_BYTES_MAX: usize = 4 * 1024;
    /// Maximum sustained rate at which the guests of one service may write to its log.
    pub const LOG_BYTES_PER_SECOND_MAX: u64 = 4 * 1024 * 1024;
    /// Maximum burst of log output that the guests of one service may write after being idle for a few
    /// seconds.
    pub const LOG_BURST_BYTES_MAX: u64 = 16 * 1024 * 1024;
    /// Fixed overhead, in bytes, that each log line counts against the log rate limit in addition to its
    /// length.
    pub const LOG_LINE_COST_BYTES: u64 = 64;
    /// Maximum number of log lines that one service can write per second. It follows from the byte rate
    /// limit, and is reached only if all lines are empty.
    pub const LOG_LINES_PER_SECOND_MAX: u32 = (LOG_BYTES_PER_SECOND_MAX / LOG_LINE_COST_BYTES) as u32;
    /// Minimum free disk space. Below this, a node stops storing data that programs write.
    pub const DISK_LEFT_BYTES_MIN: u64 = 512 * 1024 * 1024;
    /// Maximum number of components compiled concurrently.
    pub const COMPILES_MAX: usize = 2;
    /// Maximum size of the machine code that the compiler child process may return for one component.
    pub const ARTEFACT_BYTES_MAX: u64 = 1024 * 1024 * 1024;
    /// Maximum total size of the compiled components in a cache directory, across all nodes that share it.
    /// The least recently used are evicted first.
    pub const CACHE_BYTES_MAX: u64 = 4 * 1024 * 1024 * 1024;
    /// Maximum length of a compile error message.
    pub const COMPILE_ERROR_BYTES_MAX: u64 = 16 * 1024;
    /// Maximum length of a trap message.
    pub const TRAP_TEXT_BYTES_MAX: usize = 2 * 1024;
    /// Maximum length of arguments in WAVE syntax.
    pub const WAVE_BYTES_MAX: usize = 1024 * 1024;
    /// Maximum number of values (elements, fields, etc.) in one encoded argument list.
    pub const VALUES_MAX: usize = 1 << 18;
    /// Maximum nesting depth of encoded values.
    pub const VALUE_DEPTH_MAX: usize = 64;
    /// Interval at which wasmtime's epoch is advanced to interrupt guests. A guest runs uninterrupted for one
    /// to two intervals. The intervals are longer while only queued calls of reused instances run.
    pub const EPOCH_STEP: Duration = Duration::from_millis(1);
}
