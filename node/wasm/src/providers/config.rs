//! The provider trait for configuration values.

/// The configuration values that a manifest provides to a workload.
pub trait Config: Send + Sync {
    /// Returns the value of `key`, if it is set.
    fn get(&self, key: &str) -> Option<String>;
    /// Returns all keys and values.
    fn all(&self) -> Vec<(String, String)>;
}
