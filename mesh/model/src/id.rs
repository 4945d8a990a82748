//! Identifier types. Each kind of identifier is a distinct type, so that they cannot be mixed up.

use crate::limit;
use data_encoding::HEXLOWER_PERMISSIVE as HEX;
use minicbor::{Decode, Encode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

/// An error from parsing an identifier.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdError {
    /// The input is not hexadecimal, or has the wrong length.
    #[error("{what} must be {expected} hexadecimal digits, but {given:?} is not")]
    Hex {
        /// The kind of identifier that was expected, such as "a node id".
        what: &'static str,
        /// Required number of hexadecimal digits.
        expected: usize,
        /// The invalid input, truncated.
        given: String,
    },
    /// The input is not a valid RFC 1123 label.
    #[error(
        "{given:?} is not a valid name: use 1 to {max} lower-case letters, digits and '-', beginning and \
         ending with a letter or digit",
        max = limit::NAME_BYTES_MAX
    )]
    Name {
        /// The invalid input, truncated.
        given: String,
    },
}

fn truncate_for_error(text: &str) -> String {
    text.chars().take(80).collect()
}

macro_rules! define_bytes_id {
    ($(#[$doc:meta])* $name:ident, $len:literal, $what:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Encode, Decode, JsonSchema)]
        #[cbor(transparent)]
        #[schemars(with = "String", extend("pattern" = format!("^[0-9a-f]{{{}}}$", 2 * $len)))]
        pub struct $name(#[n(0)] #[cbor(with = "minicbor::bytes")] pub [u8; $len]);

        impl $name {
            /// Returns the raw bytes.
            #[inline]
            pub const fn as_bytes(&self) -> &[u8; $len] {
                &self.0
            }

            /// Returns the first ten hexadecimal digits. Use this only for display, never for comparison.
            pub fn short(&self) -> String {
                HEX.encode(&self.0[..5])
            }
        }

        /// Orders IDs by their bytes. Nearly all IDs differ in the first eight bytes, so these are compared
        /// as one word, which speeds up maps of hundreds of nodes.
        impl Ord for $name {
            fn cmp(&self, other: &Self) -> Ordering {
                let head = |id: &Self| id.0.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
                head(self).cmp(&head(other)).then_with(|| self.0.cmp(&other.0))
            }
        }

        impl PartialOrd for $name {
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&HEX.encode(&self.0))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}({})", stringify!($name), self.short())
            }
        }

        impl FromStr for $name {
            type Err = IdError;

            fn from_str(text: &str) -> Result<Self, IdError> {
                HEX.decode(text.as_bytes())
                    .ok()
                    .and_then(|bytes| bytes.try_into().ok())
                    .map(Self)
                    .ok_or_else(|| IdError::Hex { what: $what, expected: 2 * $len, given: truncate_for_error(text) })
            }
        }

        impl Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
                s.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
                String::deserialize(d)?.parse().map_err(serde::de::Error::custom)
            }
        }
    };
}

define_bytes_id!(
    /// The ID of a node: its Ed25519 public key, which is also its libp2p and quinn identity.
    NodeId, 32, "a node id"
);
define_bytes_id!(
    /// The ID of a mesh: the BLAKE3 hash of its genesis document.
    MeshId, 32, "a mesh id"
);
define_bytes_id!(
    /// The BLAKE3 hash of a content-addressed blob.
    Hash, 32, "a hash"
);
define_bytes_id!(
    /// The Ed25519 public key of a principal (root, admission, publisher, operator) or of a node.
    PublicKey, 32, "a public key"
);
define_bytes_id!(
    /// An Ed25519 signature.
    Signature, 64, "a signature"
);

define_bytes_id!(
    /// A random ID for one attempt to write an object.
    UploadId, 16, "an upload id"
);

impl Hash {
    /// Returns the BLAKE3 hash of `bytes`.
    pub fn of(bytes: &[u8]) -> Self {
        Self(*blake3::hash(bytes).as_bytes())
    }
}

impl From<NodeId> for PublicKey {
    fn from(node: NodeId) -> Self {
        Self(node.0)
    }
}

impl From<PublicKey> for NodeId {
    fn from(key: PublicKey) -> Self {
        Self(key.0)
    }
}

/// Defines a type for a user-chosen name that must be an RFC 1123 label.
macro_rules! define_name_type {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Serialize, JsonSchema)]
        #[cbor(transparent)]
        #[serde(transparent)]
        pub struct $name(#[n(0)] String);

        impl $name {
            /// Returns the name as a string slice.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl FromStr for $name {
            type Err = IdError;

            fn from_str(text: &str) -> Result<Self, IdError> {
                if is_rfc1123_label(text) {
                    Ok(Self(text.to_owned()))
                } else {
                    Err(IdError::Name { given: truncate_for_error(text) })
                }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&self.0, f)
            }
        }

        // Validate when decoding, so that a peer cannot introduce a name that a manifest would reject.
        impl<'b, C> Decode<'b, C> for $name {
            fn decode(d: &mut minicbor::Decoder<'b>, _: &mut C) -> Result<Self, minicbor::decode::Error> {
                d.str()?.parse().map_err(minicbor::decode::Error::message)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
                String::deserialize(d)?.parse().map_err(serde::de::Error::custom)
            }
        }
    };
}

fn is_rfc1123_label(text: &str) -> bool {
    let alphanumeric = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    let bytes = text.as_bytes();
    !bytes.is_empty()
        && bytes.len() <= limit::NAME_BYTES_MAX
        && bytes.iter().all(|&b| alphanumeric(b) || b == b'-')
        && alphanumeric(bytes[0])
        && alphanumeric(bytes[bytes.len() - 1])
}

define_name_type! {
    /// The name of a workload: an RFC 1123 label.
    WorkloadName
}

define_name_type! {
    /// The name of a group of workloads: an RFC 1123 label. Workloads that specify none are in
    /// the namespace `default`.
    Namespace
}

impl Default for Namespace {
    fn default() -> Self {
        Self("default".to_owned())
    }
}

/// The ID of one run of a component on this node. It is unique for the lifetime of the node's database.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Encode,
    Decode,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[cbor(transparent)]
#[serde(transparent)]
pub struct InstanceId(#[n(0)] pub u64);

impl fmt::Display for InstanceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "i{}", self.0)
    }
}
