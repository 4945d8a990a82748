//! How a node compiles components, and where it keeps what came of it.

use orbweave_dir::StateDir;
use orbweave_trust::SecretKey;
use orbweave_wasm::{LoadError, Runtime, RuntimeConfig, RuntimeError};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// What compiling one component may take, and where the result is kept.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CompileOptions {
    /// Processor time, all threads together.
    pub time: Duration,
    /// Memory.
    pub memory_bytes: u64,
    /// The directory that this user's nodes share; with none, each keeps its own.
    pub cache: Option<PathBuf>,
}

impl Default for CompileOptions {
    /// Room for components of a hundred megabytes, or for small machines.
    fn default() -> Self {
        Self { time: Duration::from_secs(300), memory_bytes: 2 << 30, cache: shared_cache() }
    }
}

/// Where the nodes of this user share what they compiled, unless they are told: what the service
/// manager gives (systemd.exec(5), `CacheDirectory=`), the user's cache, or that of the system for root.
fn shared_cache() -> Option<PathBuf> {
    let variable = |name: &str| std::env::var_os(name);
    let absolute = |path: PathBuf| path.is_absolute().then_some(path);
    let of_service = variable("CACHE_DIRECTORY").and_then(|dirs| std::env::split_paths(&dirs).next());
    let of_user = || {
        let given = variable("XDG_CACHE_HOME").map(PathBuf::from).and_then(absolute);
        let home = || Some(PathBuf::from(variable("HOME")?).join(".cache"));
        let usual = || if rustix::process::geteuid().is_root() { Some("/var/cache".into()) } else { home() };
        Some(given.or_else(usual)?.join("orbweave"))
    };
    let dir = of_service.and_then(absolute).or_else(of_user).and_then(absolute)?;
    Some(dir.join("compiled"))
}

/// The runtime of the node in this directory.
pub(crate) fn runtime(
    dir: &StateDir,
    key: &SecretKey,
    options: CompileOptions,
) -> Result<Arc<Runtime>, RuntimeError> {
    let config = RuntimeConfig {
        cache_dir: dir.cache(),
        mac_key: key.derive("compiled cache"),
        compiler: "/proc/self/exe".into(),
        compile_memory_bytes: options.memory_bytes,
        compile_time: options.time,
        instances_max: orbweave_wasm::limit::INSTANCES_MAX,
    };
    Runtime::with_shared_cache(config, options.cache)
}

/// Why a component did not compile, with the flag that gives it more where that may help.
pub(super) fn explained(error: &LoadError) -> String {
    let flag = match error {
        LoadError::TooSlow { .. } => "--compile-time",
        LoadError::TooMuchMemory { .. } => "--compile-memory",
        _ => return error.to_string(),
    };
    format!("{error}; if it is a good one, start the node with a higher {flag}")
}
