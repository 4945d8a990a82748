//! Component bytes that have been checked against a verified release.

use crate::release::Release;
use orbweave_model::Hash;
use sha2::{Digest, Sha256};
use std::fmt;
use std::sync::Arc;

/// A component that may be compiled and run, because its bytes match a verified release. It can only be
/// created by [`Release::check_component`].
#[derive(Clone)]
pub struct Component {
    release: Release,
    bytes: Arc<[u8]>,
}

/// The reason why bytes do not match a release. Such bytes must not be compiled or run.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ComponentError {
    /// The length of the bytes differs from the size in the release.
    #[error(
        "the component of {name} has {given} bytes, but its release specifies {expected}: it is truncated, \
         or is a different component"
    )]
    Size {
        /// The release's name.
        name: String,
        /// The size specified in the release, in bytes.
        expected: u64,
        /// The actual size, in bytes.
        given: u64,
    },
    /// The BLAKE3 hash of the bytes differs from the hash in the release.
    #[error(
        "the component of {name} was tampered with: its BLAKE3 hash is {given}, but its release specifies \
         {expected}"
    )]
    Tampered {
        /// The release's name.
        name: String,
        /// The hash specified in the release.
        expected: Hash,
        /// The actual hash of the bytes.
        given: Hash,
    },
    /// The BLAKE3 hash matches but the SHA-256 hash differs, so the publisher signed an inconsistent release.
    #[error(
        "the SHA-256 hash of the component of {name} does not match its release: the release is \
         inconsistent and must be signed again"
    )]
    Sha256 {
        /// The release's name.
        name: String,
    },
}

impl Release {
    /// Checks that `wasm` is the released component, by size, then BLAKE3 hash, then SHA-256 hash.
    pub fn check_component(
        &self,
        wasm: impl AsRef<[u8]> + Into<Arc<[u8]>>,
    ) -> Result<Component, ComponentError> {
        let (statement, bytes) = (self.statement(), wasm.as_ref());
        let name = || statement.name.clone();
        let actual = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        if actual != statement.size {
            return Err(ComponentError::Size { name: name(), expected: statement.size, given: actual });
        }
        let actual = Hash::of(bytes);
        if actual != statement.blake3 {
            return Err(ComponentError::Tampered { name: name(), expected: statement.blake3, given: actual });
        }
        let sha256: [u8; 32] = Sha256::digest(bytes).into();
        if sha256 != statement.sha256 {
            return Err(ComponentError::Sha256 { name: name() });
        }
        Ok(Component { release: self.clone(), bytes: wasm.into() })
    }
}

impl Component {
    /// Returns the component's release.
    pub fn release(&self) -> &Release {
        &self.release
    }

    /// Returns the WebAssembly binary.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the verified BLAKE3 hash of the binary.
    pub fn hash(&self) -> Hash {
        self.release.statement().blake3
    }
}

impl fmt::Debug for Component {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let statement = self.release.statement();
        write!(f, "Component({} {}, {})", statement.name, statement.version, statement.blake3.short())
    }
}
