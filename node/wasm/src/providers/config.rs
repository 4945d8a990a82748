//! The provider trait for configuration values.

/// The values that a manifest gives a workload.
pub trait Config: Send + Sync {
    /// One of them.
    fn get(&self, key: &str) -> Option<String>;
    /// All of them.
    fn all(&self) -> Vec<(String, String)>;
}
