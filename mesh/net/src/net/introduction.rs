//! Introductions: joining a mesh through another member, when the joining node cannot reach the issuer of its
//! ticket.
//!
//! The joining node sends the member the hash of its token. If the issuer recognises that hash, the member
//! connects the two for one exchange of limited size and duration. TLS between the joining node and the
//! issuer hides the token from the member.

use super::SharedNetState;
use crate::hello::{self, JoinRelayRequest, PendingAdmissionReply};
use crate::limit::{HELLO_DEADLINE, JOIN_DEADLINE, RELAYED_JOIN_BYTES_MAX};
use crate::stream::RELAYED_JOIN_STREAM_KIND;
use crate::{NetError, tls};
use orbweave_model::Hash;
use quinn::{Connection, RecvStream, SendStream};
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

/// The byte with which a ticket's issuer responds to a token hash that it does not recognise.
const REPLY_TICKET_TOKEN_UNKNOWN: u8 = 0;
const REPLY_TICKET_TOKEN_KNOWN: u8 = 1;

/// Relays the join exchange between a joining node and the issuer of its ticket. Runs on the member that the
/// joining node connected to.
pub(crate) async fn relay_join(
    shared: &SharedNetState,
    connection: &Connection,
    request: JoinRelayRequest,
    (verdict, from_joiner): (PendingAdmissionReply, RecvStream),
) -> Result<(), NetError> {
    let opened = timeout(HELLO_DEADLINE, open_issuer_stream(shared, request)).await;
    let opened = opened
        .unwrap_or(Err("the member that relays the join request got no response from the ticket's issuer"));
    let (to_issuer, from_issuer) = opened.map_err(|reason| hello::refuse_connection(connection, reason))?;
    let to_joiner = verdict.send_and_keep_stream().await?;
    let exchange = async {
        tokio::join!(
            copy_relayed_join_bytes(from_joiner, to_issuer),
            copy_relayed_join_bytes(from_issuer, to_joiner)
        );
        // The joining node closes the connection once it has the response.
        connection.closed().await;
    };
    let _ = timeout(JOIN_DEADLINE + 2 * HELLO_DEADLINE, exchange).await;
    Ok(())
}

async fn open_issuer_stream(
    shared: &SharedNetState,
    request: JoinRelayRequest,
) -> Result<(SendStream, RecvStream), &'static str> {
    const NO_LINK_MESSAGE: &str = "the relaying member has no link to the ticket's issuer";
    shared.options.relay_bytes_per_s.ok_or("the contacted member does not relay (--no-relay)")?;
    let link = shared
        .links
        .get(&request.ticket_issuer)
        .filter(|link| link.features.is_some())
        .ok_or(NO_LINK_MESSAGE)?;
    let (mut send, mut recv) = link.connection.open_bi().await.map_err(|_| NO_LINK_MESSAGE)?;
    let query = [&[RELAYED_JOIN_STREAM_KIND][..], request.token_hash.as_bytes()].concat();
    send.write_all(&query).await.map_err(|_| NO_LINK_MESSAGE)?;
    match recv.read_u8().await {
        Ok(REPLY_TICKET_TOKEN_KNOWN) => Ok((send, recv)),
        Ok(_) => Err("the issuer does not recognise this ticket, or the ticket has expired"),
        Err(_) => Err("the ticket's issuer is busy; try again"),
    }
}

async fn copy_relayed_join_bytes(from: RecvStream, mut to: SendStream) {
    // Ignore errors: both sides observe them as the end of the stream.
    let _ = tokio::io::copy(&mut from.take(RELAYED_JOIN_BYTES_MAX), &mut to).await;
}

/// Serves a join request that a member relays to this node, the issuer of the ticket.
pub(crate) async fn accept_relayed_join(
    shared: &SharedNetState,
    mut send: SendStream,
    mut recv: RecvStream,
) -> io::Result<()> {
    let handshake = async {
        let mut token_hash = [0; 32];
        AsyncReadExt::read_exact(&mut recv, &mut token_hash).await?;
        if !shared.authorizer.has_ticket(Hash(token_hash)).await {
            send.write_u8(REPLY_TICKET_TOKEN_UNKNOWN).await?;
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        send.write_u8(REPLY_TICKET_TOKEN_KNOWN).await?;
        shared.tls.accept(tokio::io::join(recv, send)).await
    };
    let mut stream = timeout(2 * HELLO_DEADLINE, handshake).await??;
    let joiner = tls::stream_peer_id(stream.get_ref().1).ok_or(io::ErrorKind::InvalidData)?;
    let exchange = async {
        hello::serve_relayed_join(&mut stream, joiner, shared.local_hello_info, &*shared.authorizer)
            .await
            .map_err(io::Error::other)?;
        stream.shutdown().await
    };
    timeout(JOIN_DEADLINE + HELLO_DEADLINE, exchange).await?
}
