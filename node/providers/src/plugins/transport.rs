//! One wRPC invocation on a connection to a plugin.

use orbweave_wasm::ImportedFunction;
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, BufReader};
use wrpc_transport::frame::{ConnHandler, InvokeBuilder};

/// Maximum size of the encoded results of a call.
const RESPONSE_BYTES_MAX: u64 = 4 << 20;
/// Maximum number of bytes that are read from a connection, including wRPC's frame headers.
const FRAMED_BYTES_MAX: u64 = 4 * RESPONSE_BYTES_MAX;
/// The paths of streams and futures in the results. Linked interfaces have none.
const ASYNC_PATHS: [[Option<usize>; 0]; 0] = [];

/// Sends a call, and returns the encoded results. Dropping the future closes the connection.
pub(super) async fn invoke(
    stream: impl AsyncRead + AsyncWrite + Send + 'static,
    function: &ImportedFunction,
    params: &[u8],
) -> Result<Vec<u8>, String> {
    let ImportedFunction { import, name, has_results } = function;
    let (reader, writer) = tokio::io::split(stream);
    let reader = BufReader::new(reader.take(FRAMED_BYTES_MAX));
    let (outgoing, incoming) = InvokeBuilder::<CloseOnDrop>::default()
        .invoke(writer, reader, import, name, params, ASYNC_PATHS)
        .await
        .map_err(|error| format!("cannot send the call to the plugin: {}", error.root_cause()))?;
    drop(outgoing);
    let mut response = Vec::new();
    let outcome = incoming.take(RESPONSE_BYTES_MAX + 1).read_to_end(&mut response).await;
    let is_reset = outcome.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::ConnectionReset);
    match outcome {
        _ if response.len() as u64 > RESPONSE_BYTES_MAX => {
            Err(format!("the plugin's response is larger than {} MiB", RESPONSE_BYTES_MAX >> 20))
        }
        Err(error) if !is_reset => Err(format!("cannot read the plugin's response: {error}")),
        _ if response.is_empty() && (*has_results || is_reset) => Err(format!(
            "the plugin closed the connection without a result: it failed, or does not serve {name} of {import}"
        )),
        // A server that leaves input unread resets the connection. The decoder rejects a truncated response.
        _ => Ok(response),
    }
}

/// Closes the connection when the caller gives up. By default wRPC reads on until the server closes it, and logs
/// the errors that [`invoke`] returns.
struct CloseOnDrop;

impl<Rx, Tx> ConnHandler<Rx, Tx> for CloseOnDrop {
    const DRAIN: bool = false;

    fn on_ingress(_: Rx, _: io::Result<()>) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }

    fn on_egress(_: Tx, _: io::Result<()>) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }
}
