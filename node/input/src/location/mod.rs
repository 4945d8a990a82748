//! The location of a component: a file path or a registry reference. Used by manifests and by the component loader.

pub mod reference;
pub mod source;
