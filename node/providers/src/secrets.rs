//! Provides secrets to guests, either as values or as placeholders that the host substitutes.

use orbweave_model::uses::SecretUse;
use orbweave_wasm::Later;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

/// The prefix and suffix that enclose a secret's name in a placeholder. Tildes are invalid in names, but
/// valid in RFC 6750 tokens.
pub(crate) const PLACEHOLDER_DELIMITERS: (&str, &str) = ("~secret~", "~");

/// The secrets available on a node. The caller must first check that the workload may use a secret.
pub trait Secrets: Send + Sync {
    /// Returns the current value of a secret.
    fn get(&self, name: &str) -> Option<Arc<str>>;
    /// Returns the value of a secret, waiting briefly if the secret has not yet reached this node. The error
    /// message tells the user how to fix the problem.
    fn wait(&self, name: &str) -> Later<Arc<str>>;
    /// Returns a number that changes whenever the result of [`Secrets::get`] does.
    #[doc(hidden)]
    fn version(&self, name: &str) -> Option<u64> {
        self.get(name).map(|value| BuildHasherDefault::<DefaultHasher>::default().hash_one(value))
    }
}

/// Returns the text that a guest receives for a secret. This is a placeholder if the secret is restricted to
/// certain hosts, and the secret's value otherwise.
pub(crate) fn value_for_guest(secrets: &dyn Secrets, name: &str, used: &SecretUse) -> Option<String> {
    let (value, (prefix, suffix)) = (secrets.get(name)?, PLACEHOLDER_DELIMITERS);
    Some(if used.hosts.is_empty() { value.to_string() } else { format!("{prefix}{name}{suffix}") })
}
