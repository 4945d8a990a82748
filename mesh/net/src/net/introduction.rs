//! Joining through another member, when the joining node cannot reach the issuer of its ticket.
//!
//! The joining node sends the member the hash of its token. If the issuer recognises that hash, the member
//! connects the two for one exchange of limited size and duration. TLS between the joining node and the
//! issuer hides the token from the member.

use super::Shared;
use crate::hello::{self, Introduction, PendingVerdict};
use crate::limit::{HELLO_DEADLINE, INTRODUCTION_BYTES_MAX, JOIN_DEADLINE};
use crate::stream::INTRODUCTION_KIND;
use crate::{NetError, tls};
use orbweave_model::Hash;
use quinn::{Connection, RecvStream, SendStream};
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

/// The issuer's response to a token hash that it does not recognise.
const TOKEN_UNKNOWN: u8 = 0;
const TOKEN_KNOWN: u8 = 1;

/// Runs the member's side of an introduction: relays the exchange between the joining node and the issuer.
pub(crate) async fn relay(
    shared: &Shared,
    connection: &Connection,
    request: Introduction,
    (verdict, from_joiner): (PendingVerdict, RecvStream),
) -> Result<(), NetError> {
    let opened = timeout(HELLO_DEADLINE, open_issuer_stream(shared, request)).await;
    let opened = opened.unwrap_or(Err("it got no response from the ticket's issuer"));
    let (to_issuer, from_issuer) = opened.map_err(|reason| hello::refuse(connection, reason))?;
    let to_joiner = verdict.send_and_continue().await?;
    let exchange = async {
        tokio::join!(copy_limited(from_joiner, to_issuer), copy_limited(from_issuer, to_joiner));
        // The joining node closes the connection once it has the response.
        connection.closed().await;
    };
    let _ = timeout(JOIN_DEADLINE + 2 * HELLO_DEADLINE, exchange).await;
    Ok(())
}

async fn open_issuer_stream(
    shared: &Shared,
    request: Introduction,
) -> Result<(SendStream, RecvStream), &'static str> {
    const NO_LINK: &str = "it has no link to the ticket's issuer";
    shared.options.relay_bytes_per_s.ok_or("it does not relay (--no-relay)")?;
    let link = shared.links.get(&request.issuer).filter(|link| link.features.is_some()).ok_or(NO_LINK)?;
    let (mut send, mut recv) = link.connection.open_bi().await.map_err(|_| NO_LINK)?;
    let query = [&[INTRODUCTION_KIND][..], request.token_hash.as_bytes()].concat();
    send.write_all(&query).await.map_err(|_| NO_LINK)?;
    match recv.read_u8().await {
        Ok(TOKEN_KNOWN) => Ok((send, recv)),
        Ok(_) => Err("the issuer does not know this ticket, or it has expired"),
        Err(_) => Err("the ticket's issuer is busy"),
    }
}

async fn copy_limited(from: RecvStream, mut to: SendStream) {
    // Ignore errors: both sides observe them as the end of the stream.
    let _ = tokio::io::copy(&mut from.take(INTRODUCTION_BYTES_MAX), &mut to).await;
}

/// Runs the issuer's side of an introduction.
pub(crate) async fn serve(shared: &Shared, mut send: SendStream, mut recv: RecvStream) -> io::Result<()> {
    let handshake = async {
        let mut token_hash = [0; 32];
        AsyncReadExt::read_exact(&mut recv, &mut token_hash).await?;
        if !shared.gate.has_ticket(Hash(token_hash)).await {
            send.write_u8(TOKEN_UNKNOWN).await?;
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        send.write_u8(TOKEN_KNOWN).await?;
        shared.tls.accept(tokio::io::join(recv, send)).await
    };
    let mut stream = timeout(2 * HELLO_DEADLINE, handshake).await??;
    let joiner = tls::stream_peer(stream.get_ref().1).ok_or(io::ErrorKind::InvalidData)?;
    let exchange = async {
        hello::serve_introduced(&mut stream, joiner, shared.local_info, &*shared.gate)
            .await
            .map_err(io::Error::other)?;
        stream.shutdown().await
    };
    timeout(JOIN_DEADLINE + HELLO_DEADLINE, exchange).await?
}
