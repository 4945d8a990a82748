//! Join tickets, which are passed to a joining node out of band, for example by mail or QR code.

use data_encoding::BASE32_NOPAD;
use minicbor::{Decode, Encode};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{Hash, MeshId, NodeId, Wall, limit};
use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

/// Maximum length of a ticket's text form.
pub const TICKET_TEXT_BYTES_MAX: usize = 2_048;

const TICKET_PREFIX: &str = "ow1";
const CHECKSUM_BYTES: usize = 8;
const DOCUMENT_NAME_IN_ERRORS: &str = "the ticket";

/// The data needed to join a mesh: where to connect, the mesh ID, and a secret token.
///
/// The text form is `ow1` followed by the lower-case base32 of the CBOR encoding and a checksum, which
/// distinguishes a copying error from a rejected ticket. A ticket is not signed: the joining node
/// authenticates the issuer by its key on the link and the mesh by its ID, and reveals the token only to the
/// issuer. Other nodes receive a proof that it holds the token.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Ticket {
    /// The ID of the mesh to join.
    #[n(0)]
    pub mesh: MeshId,
    /// The node that issued the ticket.
    #[n(1)]
    pub issuer: NodeId,
    /// The addresses of the issuer, and of some other members.
    #[n(2)]
    pub addresses: Vec<SocketAddr>,
    /// The secret token. Any node that has it may join.
    #[n(3)]
    #[cbor(with = "minicbor::bytes")]
    pub token: [u8; 32],
    /// End of the validity period, exclusive.
    #[n(4)]
    pub expires: Wall,
    /// Maximum number of nodes that may join with the ticket.
    #[n(5)]
    pub uses: u32,
}

/// The reason why a string is not a valid ticket.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TicketTextError {
    /// The string does not start with the ticket prefix.
    #[error("this is not a ticket: a ticket starts with \"{TICKET_PREFIX}\"")]
    Prefix,
    /// The string exceeds the maximum length.
    #[error("this is not a ticket: it is longer than {TICKET_TEXT_BYTES_MAX} characters")]
    TooLong,
    /// The string contains an invalid character or is truncated.
    #[error(
        "the ticket is damaged (it has an invalid character or is truncated): copy it again, in full and in \
         lower case"
    )]
    Alphabet,
    /// The checksum does not match.
    #[error("the ticket is damaged (its checksum does not match): copy it again, in full")]
    Checksum,
    /// The checksum matches, but the contents could not be decoded.
    #[error("the ticket has a format that this version cannot read: {0}")]
    Body(#[from] WireError),
    /// The ticket has too many addresses.
    #[error("the ticket names more than {} addresses", limit::ADDRESSES_MAX)]
    TooManyAddresses,
}

fn checksum(body: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let [a, b, c, d, e, f, g, h, ..] = Hash::of(body).0;
    [a, b, c, d, e, f, g, h]
}

impl fmt::Display for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = wire::encode(self);
        let checksum = checksum(&bytes);
        bytes.extend_from_slice(&checksum);
        write!(f, "{TICKET_PREFIX}{}", BASE32_NOPAD.encode(&bytes).to_ascii_lowercase())
    }
}

/// Formats the ticket without its secret token.
impl fmt::Debug for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ticket")
            .field("mesh", &self.mesh)
            .field("issuer", &self.issuer)
            .field("addresses", &self.addresses)
            .field("expires", &self.expires)
            .field("uses", &self.uses)
            .finish_non_exhaustive()
    }
}

impl FromStr for Ticket {
    type Err = TicketTextError;

    fn from_str(text: &str) -> Result<Self, TicketTextError> {
        let text = text.trim();
        if text.len() > TICKET_TEXT_BYTES_MAX {
            return Err(TicketTextError::TooLong);
        }
        let encoded = text.strip_prefix(TICKET_PREFIX).ok_or(TicketTextError::Prefix)?;
        // Reject upper case, so that each ticket has exactly one text form.
        if encoded.bytes().any(|b| b.is_ascii_uppercase()) {
            return Err(TicketTextError::Alphabet);
        }
        let bytes = BASE32_NOPAD
            .decode(encoded.to_ascii_uppercase().as_bytes())
            .map_err(|_| TicketTextError::Alphabet)?;
        let (body, sum) = bytes.split_last_chunk::<CHECKSUM_BYTES>().ok_or(TicketTextError::Checksum)?;
        if checksum(body) != *sum {
            return Err(TicketTextError::Checksum);
        }
        let ticket: Self = wire::decode_exact(DOCUMENT_NAME_IN_ERRORS, body, TICKET_TEXT_BYTES_MAX)?;
        if ticket.addresses.len() > limit::ADDRESSES_MAX {
            return Err(TicketTextError::TooManyAddresses);
        }
        Ok(ticket)
    }
}
