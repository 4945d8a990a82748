//! Serves `acme:sensor/thermometer` on a Unix socket. Each sensor is a directory with a file `temp` that holds
//! thousandths of a degree Celsius, as in Linux's `/sys/class/thermal`.

mod bindings {
    wit_bindgen_wrpc::generate!({ path: "../wit", world: "plugin" });
}

use anyhow::{Context, Result, bail};
use bindings::exports::acme::sensor::thermometer::{Error, Handler, Reading, Unit};
use futures::StreamExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tokio::io::BufReader;
use tokio::net::UnixListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;

/// After SIGTERM, the process exits once it has been idle for this long.
const IDLE_TIME_BEFORE_EXIT: Duration = Duration::from_millis(500);

#[derive(Clone)]
struct Thermometer {
    directory: PathBuf,
}

impl Handler<()> for Thermometer {
    async fn read(&self, (): (), sensor: String, unit: Unit) -> Result<Result<Reading, Error>> {
        // Arguments come from guests, and this process is not sandboxed.
        if !sensor.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
            return Ok(Err(Error::UnknownSensor));
        }
        let Ok(text) = tokio::fs::read_to_string(self.directory.join(sensor).join("temp")).await else {
            return Ok(Err(Error::UnknownSensor));
        };
        let celsius = match text.trim().parse::<i32>() {
            Ok(thousandths) => f64::from(thousandths) / 1000.0,
            Err(error) => return Ok(Err(Error::Faulty(error.to_string()))),
        };
        let degrees = match unit {
            Unit::Celsius => celsius,
            Unit::Fahrenheit => celsius * 1.8 + 32.0,
        };
        Ok(Ok(Reading { degrees, unit, taken_at_ms: UNIX_EPOCH.elapsed()?.as_millis().try_into()? }))
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments: Vec<PathBuf> = std::env::args_os().skip(1).map(PathBuf::from).collect();
    let [socket, directory] = &arguments[..] else { bail!("usage: sensor-plugin SOCKET DIRECTORY") };

    let server = Arc::new(wrpc_transport::Server::default());
    let functions = bindings::serve(server.as_ref(), Thermometer { directory: directory.clone() }).await?;
    let mut invocations = futures::stream::select_all(functions.into_iter().map(|(_, _, calls)| calls));

    let mut terminate = signal(SignalKind::terminate())?;
    let (listener, inode) = take_over(socket).with_context(|| format!("cannot listen on {socket:?}"))?;
    println!("listening on {}", socket.display());

    let (mut tasks, mut is_stopping) = (JoinSet::new(), false);
    loop {
        tokio::select! {
            connection = listener.accept() => {
                let (server, (reader, writer)) = (Arc::clone(&server), connection?.0.into_split());
                // The node's health check sends no call, so an error here must not stop the process.
                tasks.spawn(async move { drop(server.accept((), writer, BufReader::new(reader)).await) });
            }
            Some(invocation) = invocations.next() => {
                tasks.spawn(async move {
                    if let Err(error) = async { invocation?.await }.await {
                        eprintln!("a call failed: {error:#}");
                    }
                });
            }
            Some(_) = tasks.join_next() => {}
            _ = terminate.recv() => {
                // New calls now wait for the next process. Connections that are already queued are still served.
                if std::fs::metadata(socket).is_ok_and(|file| file.ino() == inode) {
                    std::fs::remove_file(socket)?;
                }
                is_stopping = true;
            }
            () = tokio::time::sleep(IDLE_TIME_BEFORE_EXIT), if is_stopping && tasks.is_empty() => return Ok(()),
        }
    }
}

/// Listens on `socket`, and returns the listener and the socket's inode. The rename replaces the socket of an
/// earlier process in one step.
fn take_over(socket: &Path) -> Result<(UnixListener, u64)> {
    let temporary = socket.with_extension(std::process::id().to_string());
    let listener = UnixListener::bind(&temporary)?;
    let inode = std::fs::metadata(&temporary)?.ino();
    std::fs::rename(&temporary, socket)?;
    Ok((listener, inode))
}
