//! Type-directed binary encoding of component model values. This is the value encoding of the component
//! model's binary format, which wRPC also uses.
//!
//! | type | encoding |
//! |---|---|
//! | `bool`, `u8`, `s8` | one byte |
//! | other integers | LEB128; signed integers in two's complement |
//! | `f32`, `f64` | IEEE 754, little-endian |
//! | `char` | UTF-8 |
//! | `string`, `list<u8>` | LEB128 length, then the bytes |
//! | `list<T>` | LEB128 element count, then each element |
//! | `list<T, N>`, `record`, `tuple` | each value in order |
//! | `variant`, `enum` | LEB128 case index, then the payload |
//! | `option`, `result` | 0 or 1, then the payload; 0 is `none` or `ok` |
//! | `flags` | one bit per flag, low bits first, padded to whole bytes |
//!
//! The input comes from other nodes and is untrusted. Decoding never panics, rejects values that do not match
//! the type, and produces at most [`limit::VALUES_MAX`] values, nested at most [`limit::VALUE_DEPTH_MAX`]
//! deep. Each byte of a `list<u8>` counts as one value, except for functions that take and return whole
//! strings or byte lists, which use a typed path.
//!
//! ```
//! use orbweave_wasm::codec::{decode, encode};
//! use wasmtime::component::{Type, Val};
//!
//! let mut bytes = Vec::new();
//! encode(&Val::String("sea".into()), &Type::String, &mut bytes)?;
//! assert_eq!(bytes, b"\x03sea");
//! assert_eq!(decode(&bytes, &[Type::String])?, [Val::String("sea".into())]);
//! # Ok::<(), orbweave_wasm::codec::CodecError>(())
//! ```

mod decode;
mod encode;
mod reader;
#[cfg(test)]
mod tests;

use crate::limit;

pub use decode::decode;
pub(crate) use decode::decode_params;
pub use encode::encode;
pub(crate) use encode::encode_length;
pub(crate) use reader::Reader;

/// An error that occurred while decoding or encoding component model values.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// The input ends in the middle of a value.
    #[error("the input ends in the middle of an encoded value")]
    Truncated,
    /// The input has this many extra bytes after the last value.
    #[error("{0} unexpected bytes follow the last encoded value")]
    Trailing(usize),
    /// A number, length or case is invalid for its type.
    #[error("the bytes are not a valid {0}")]
    Invalid(&'static str),
    /// The input contains more than [`limit::VALUES_MAX`] values.
    #[error("the input exceeds the limit of {} encoded values", limit::VALUES_MAX)]
    TooMany,
    /// Values are nested deeper than [`limit::VALUE_DEPTH_MAX`].
    #[error("encoded values are nested more than {} levels deep", limit::VALUE_DEPTH_MAX)]
    TooDeep,
    /// A value does not match its type.
    #[error("the value is not a {0}")]
    Mismatch(&'static str),
    /// The type cannot be encoded. Resources, streams and similar values exist only where they were created.
    #[error("a {0} cannot be encoded")]
    Unsupported(&'static str),
}
