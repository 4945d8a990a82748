//! Secrets as guests meet them: values that they read, and placeholders that the host fills in.

use orbweave_model::uses::SecretUse;
use orbweave_wasm::Later;
use std::sync::Arc;

/// A placeholder is a secret's name between these. No name has a tilde, and tokens of RFC 6750 may.
pub(crate) const PLACEHOLDER: (&str, &str) = ("~secret~", "~");

/// The secrets that a node has. Whether a workload may use one is judged before.
pub trait Secrets: Send + Sync {
    /// The value of now.
    fn get(&self, name: &str) -> Option<Arc<str>>;
    /// The same, after a short wait if it is on its way. The error says what to do.
    fn wait(&self, name: &str) -> Later<Arc<str>>;
}

/// What a guest reads of a secret.
pub(crate) fn read(secrets: &dyn Secrets, name: &str, used: &SecretUse) -> Option<String> {
    let (value, (begin, end)) = (secrets.get(name)?, PLACEHOLDER);
    Some(if used.hosts.is_empty() { value.to_string() } else { format!("{begin}{name}{end}") })
}
