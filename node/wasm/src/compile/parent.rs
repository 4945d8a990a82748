//! The parent's side of the compile child.

use super::child::COMPILE_ARGUMENT;
use super::progress;
use super::request::Order;
use crate::config::RuntimeConfig;
use crate::error::{LoadError, shortened};
use crate::limit;
use orbweave_model::Hash;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};

const SIGABRT: i32 = 6;
const SIGKILL: i32 = 9;
const SIGXCPU: i32 = 24;

/// Machine code for a component, made by a child within the limits.
pub(crate) async fn compile(
    config: &RuntimeConfig,
    component: Hash,
    wasm: &[u8],
) -> Result<Vec<u8>, LoadError> {
    let failed = |why: String| LoadError::Compiler { component, why };
    let mut child = Command::new(&config.compiler)
        .arg(COMPILE_ARGUMENT)
        .env_clear()
        .current_dir("/")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|e| failed(format!("{} cannot be started: {e}", config.compiler.display())))?;
    let Some(pid) = child.id() else { return Err(failed("it has no process id".into())) };
    let talked = tokio::select! {
        talked = talk(&mut child, config, wasm) => talked,
        () = progress::stalled(pid) => {
            let _ = child.kill().await;
            let why = format!("it took no processor time for {} s and was stopped", progress::IDLE_LOOKS_MAX);
            return Err(failed(why));
        }
    };
    let Talk { code, complaint, status } = talked.map_err(|e| failed(e.to_string()))?;
    if code.len() as u64 > limit::ARTEFACT_BYTES_MAX {
        return Err(LoadError::TooLarge { component });
    }
    if status.success() {
        return Ok(code);
    }
    Err(blame(config, component, status, &complaint))
}

struct Talk {
    code: Vec<u8>,
    complaint: String,
    status: ExitStatus,
}

async fn talk(child: &mut Child, config: &RuntimeConfig, wasm: &[u8]) -> std::io::Result<Talk> {
    let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let order = Order {
        memory_bytes: config.compile_memory_bytes,
        // The kernel counts whole seconds.
        cpu_seconds: config.compile_time.as_millis().div_ceil(1_000).try_into().unwrap_or(u64::MAX),
    };
    let write = async move {
        if let Some(mut stdin) = stdin {
            // A child that died early says why on standard error; a broken pipe says nothing more.
            let _ = async {
                stdin.write_all(order.to_line().as_bytes()).await?;
                stdin.write_all(wasm).await?;
                stdin.shutdown().await
            }
            .await;
        }
    };
    let ((), code, complaint) = tokio::join!(
        write,
        read(stdout, limit::ARTEFACT_BYTES_MAX),
        read(stderr, limit::COMPILE_ERROR_BYTES_MAX)
    );
    let (code, complaint) = (code?, complaint?);
    if code.len() as u64 > limit::ARTEFACT_BYTES_MAX {
        child.kill().await?;
    }
    let status = child.wait().await?;
    Ok(Talk { code, complaint: String::from_utf8_lossy(&complaint).trim().to_owned(), status })
}

/// Reads to the end or one byte past the bound.
async fn read(pipe: Option<impl AsyncRead + Unpin>, bytes_max: u64) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        pipe.take(bytes_max + 1).read_to_end(&mut bytes).await?;
    }
    Ok(bytes)
}

fn blame(config: &RuntimeConfig, component: Hash, status: ExitStatus, complaint: &str) -> LoadError {
    let why = shortened(complaint, limit::TRAP_TEXT_BYTES_MAX);
    let starved = ["memory allocation of", "out of memory", "os error 12", "Cannot allocate memory"]
        .iter()
        .any(|sign| complaint.contains(sign));
    match status.signal() {
        Some(SIGABRT) if complaint.contains("overflowed its stack") => {
            LoadError::Invalid { component, why: "it nests too deeply for the compiler's stack".into() }
        }
        Some(SIGXCPU) => LoadError::TooSlow { component, limit: config.compile_time },
        // An allocation that fails aborts.
        Some(SIGABRT) | None if starved => {
            LoadError::TooMuchMemory { component, limit_bytes: config.compile_memory_bytes }
        }
        // Not ours, so most often the kernel's, which has chosen the largest process.
        Some(SIGKILL) => LoadError::Compiler {
            component,
            why: "it was killed from outside: most likely the machine, or the container that the node runs in, \
                  has too little memory"
                .into(),
        },
        None if status.code() == Some(1) => LoadError::Invalid { component, why },
        _ => LoadError::Compiler { component, why: format!("{status}; {why}") },
    }
}
