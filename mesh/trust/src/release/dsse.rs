//! Dead Simple Signing Envelope (DSSE, <https://github.com/secure-systems-lab/dsse>): the signed bytes, the
//! canonical CBOR form used within a mesh, and the JSON form used by other tools.

use super::ReleaseStatement;
use crate::envelope::{EnvelopeError, KeyedSignature};
use data_encoding::{BASE64, BASE64URL};
use minicbor::{Decode, Encode};
use orbweave_model::wire::{self, WireError};
use orbweave_model::{PublicKey, Signature, limit};
use serde::{Deserialize, Serialize};

/// Maximum size of an envelope in JSON, which allows for base64 and whitespace.
pub const DSSE_JSON_BYTES_MAX: usize = 4 * limit::RELEASE_BYTES_MAX;

const DOCUMENT_NAME_IN_ERRORS: &str = "the release";

/// An error in converting an envelope between CBOR and JSON.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DsseError {
    /// The bytes are not a valid envelope.
    #[error(transparent)]
    Wire(#[from] WireError),
    /// The text is not a DSSE envelope in JSON.
    #[error("not a valid DSSE envelope in JSON: {0}")]
    Json(String),
    /// A field does not meet the requirements of DSSE or of the mesh.
    #[error("the DSSE envelope's {field} is not {expected}")]
    Field {
        /// Name of the invalid field.
        field: &'static str,
        /// Description of the expected value.
        expected: &'static str,
    },
}

/// A DSSE envelope in the CBOR form used within a mesh.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub(crate) struct DsseEnvelope {
    #[n(0)]
    pub payload_type: String,
    #[n(1)]
    #[cbor(with = "minicbor::bytes")]
    pub payload: Vec<u8>,
    #[n(2)]
    pub signatures: Vec<KeyedSignature>,
}

impl DsseEnvelope {
    /// Decodes a release's envelope, which must have exactly one signature. The signature is not verified.
    pub fn decode(bytes: &[u8]) -> Result<(Self, KeyedSignature), EnvelopeError> {
        let envelope: Self = wire::decode_exact(DOCUMENT_NAME_IN_ERRORS, bytes, limit::RELEASE_BYTES_MAX)?;
        match envelope.signatures.as_slice() {
            [] => Err(EnvelopeError::Unsigned { what: DOCUMENT_NAME_IN_ERRORS }),
            [signed_by] => {
                let signed_by = signed_by.clone();
                Ok((envelope, signed_by))
            }
            more => Err(EnvelopeError::TooManySignatures {
                what: DOCUMENT_NAME_IN_ERRORS,
                count: more.len(),
                max: 1,
            }),
        }
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct JsonEnvelope {
    payload_type: String,
    payload: String,
    signatures: Vec<JsonSignature>,
}

#[derive(Serialize, Deserialize)]
struct JsonSignature {
    /// Optional hint that identifies the signing key. Orbweave writes the public key in hexadecimal.
    keyid: Option<String>,
    sig: String,
}

/// Converts an envelope to DSSE's JSON form, for other tools. The signature is not verified.
pub fn to_dsse_json(envelope: &[u8]) -> Result<String, DsseError> {
    let envelope: DsseEnvelope =
        wire::decode_exact(DOCUMENT_NAME_IN_ERRORS, envelope, limit::RELEASE_BYTES_MAX)?;
    let json = JsonEnvelope {
        payload_type: envelope.payload_type,
        payload: BASE64.encode(&envelope.payload),
        signatures: envelope
            .signatures
            .iter()
            .map(|signed_by| JsonSignature {
                keyid: Some(signed_by.key.to_string()),
                sig: BASE64.encode(signed_by.signature.as_bytes()),
            })
            .collect(),
    };
    serde_json::to_string_pretty(&json).map_err(|e| DsseError::Json(e.to_string()))
}

/// Converts an envelope from DSSE's JSON form to the CBOR form used within a mesh. The signature is not
/// verified; use [`Release::verify`](crate::Release::verify) for that.
pub fn from_dsse_json(json: &str) -> Result<Vec<u8>, DsseError> {
    if json.len() > DSSE_JSON_BYTES_MAX {
        return Err(WireError::TooLong {
            what: DOCUMENT_NAME_IN_ERRORS,
            len: json.len(),
            max: DSSE_JSON_BYTES_MAX,
        }
        .into());
    }
    let json: JsonEnvelope = serde_json::from_str(json).map_err(|e| DsseError::Json(e.to_string()))?;
    let payload = decode_base64("payload", &json.payload)?;
    // Only the publisher named in the statement can sign it, so the key hint is optional.
    let statement =
        wire::decode_open::<ReleaseStatement>(DOCUMENT_NAME_IN_ERRORS, &payload, limit::RELEASE_BYTES_MAX);
    let publisher = statement.ok().map(|statement| statement.publisher);
    let signatures = json
        .signatures
        .iter()
        .map(|signed_by| {
            let hint = signed_by.keyid.as_deref().and_then(|keyid| keyid.parse::<PublicKey>().ok());
            let key = hint.or(publisher).ok_or(DsseError::Field {
                field: "keyid",
                expected: "an Ed25519 public key of 64 hexadecimal digits",
            })?;
            let signature = decode_base64("sig", &signed_by.sig)?.try_into().map_err(|_| {
                DsseError::Field { field: "sig", expected: "an Ed25519 signature of 64 bytes" }
            })?;
            Ok(KeyedSignature { key, signature: Signature(signature) })
        })
        .collect::<Result<Vec<_>, DsseError>>()?;
    let bytes = wire::encode(&DsseEnvelope { payload_type: json.payload_type, payload, signatures });
    if bytes.len() > limit::RELEASE_BYTES_MAX {
        return Err(WireError::TooLong {
            what: DOCUMENT_NAME_IN_ERRORS,
            len: bytes.len(),
            max: limit::RELEASE_BYTES_MAX,
        }
        .into());
    }
    Ok(bytes)
}

/// Decodes standard or URL-safe base64, since DSSE allows both.
fn decode_base64(field: &'static str, text: &str) -> Result<Vec<u8>, DsseError> {
    BASE64
        .decode(text.as_bytes())
        .or_else(|_| BASE64URL.decode(text.as_bytes()))
        .map_err(|_| DsseError::Field { field, expected: "base64" })
}
