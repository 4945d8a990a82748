//! The provider trait for the settings of instance reuse.

use orbweave_model::uses::InstanceReuse;

/// Supplies a workload's current settings for instance reuse.
pub trait ReusePolicy: Send + Sync {
    /// Returns the settings, or `None` if every call gets a fresh instance. Called once per call, so it must
    /// be fast.
    fn current(&self) -> Option<ReuseSettings>;
}

/// The settings for instance reuse at one point in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReuseSettings {
    /// The limits from the manifest.
    pub limits: InstanceReuse,
    /// Identifies the configuration and secrets that a guest may have read. An instance is reused only while
    /// the settings are equal to those that it was created with.
    pub configuration_id: u64,
}
