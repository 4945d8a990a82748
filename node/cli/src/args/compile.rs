//! Flags for compilation limits and the cache of compiled components.

use clap::Args;
use orbweave_input::manifest::quantity::{Memory, QuantityError, Span};
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

/// Lowest allowed value of `--compile-time`. The kernel enforces the CPU time limit in whole seconds.
const COMPILE_TIME_MIN: Duration = Duration::from_secs(1);
const COMPILE_TIME_MAX: Duration = Duration::from_secs(24 * 3_600);
/// Lowest allowed value of `--compile-memory`, in bytes. The compiler cannot start with less.
const COMPILE_MEMORY_BYTES_MIN: u64 = 64 << 20;
const COMPILE_MEMORY_BYTES_MAX: u64 = 1 << 40;

/// The compilation flags of `up` and `join`.
#[derive(Debug, Clone, PartialEq, Args)]
pub struct CompileArgs {
    /// CPU time limit for compiling one component, summed over all cores [default: 5m]
    #[arg(long, value_name = "TIME")]
    pub compile_time: Option<CompileTime>,
    /// Memory limit for compiling one component [default: half of the memory, from 256Mi to 2Gi]
    #[arg(long, value_name = "MEMORY")]
    pub compile_memory: Option<CompileMemory>,
    /// Cache directory for compiled components; nodes of the same user can share it [default:
    /// $XDG_CACHE_HOME/orbweave/compiled or ~/.cache/orbweave/compiled; for root, /var/cache/orbweave/compiled]
    #[arg(long, value_name = "DIR")]
    pub cache: Option<PathBuf>,
}

/// The CPU time limit for compiling one component.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompileTime(pub Span);

impl FromStr for CompileTime {
    type Err = QuantityError;

    fn from_str(text: &str) -> Result<Self, QuantityError> {
        text.parse::<Span>()?.bounded(COMPILE_TIME_MIN, COMPILE_TIME_MAX).map(Self)
    }
}

impl fmt::Display for CompileTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The memory limit for compiling one component.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompileMemory(pub Memory);

impl FromStr for CompileMemory {
    type Err = QuantityError;

    fn from_str(text: &str) -> Result<Self, QuantityError> {
        let memory = Memory::any(text)?;
        if (COMPILE_MEMORY_BYTES_MIN..=COMPILE_MEMORY_BYTES_MAX).contains(&memory.0) {
            return Ok(Self(memory));
        }
        let [min, max] =
            [COMPILE_MEMORY_BYTES_MIN, COMPILE_MEMORY_BYTES_MAX].map(|bytes| Memory(bytes).to_string());
        Err(QuantityError::Bounds { given: memory.to_string(), min, max })
    }
}

impl fmt::Display for CompileMemory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
