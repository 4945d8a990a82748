//! The providers and links that satisfy the imports of one component.

use super::links::Link;
use crate::providers::Providers;
use crate::providers::data::Data;
use crate::providers::messaging::Messaging;
use std::sync::Arc;

/// What answers imports of a component that the host does not answer itself.
#[derive(Clone, Default)]
pub struct Surroundings<'a> {
    /// Others, by import.
    pub links: &'a [Link],
    /// Who keeps its data, where it has any.
    pub data: Option<Arc<dyn Data>>,
}

/// All that a host may answer for a component beyond what every one may import. Begin with the
/// default, which is nothing.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct HostBindings<'a> {
    /// Others, by import.
    pub links: &'a [Link],
    /// Who keeps its data, where it has any.
    pub data: Option<Arc<dyn Data>>,
    /// Who carries its messages, where it has topics.
    pub messaging: Option<Arc<dyn Messaging>>,
    /// What it may use of the world outside the mesh.
    pub providers: Providers,
}

impl<'a> From<Surroundings<'a>> for HostBindings<'a> {
    fn from(Surroundings { links, data }: Surroundings<'a>) -> Self {
        Self { links, data, ..Self::default() }
    }
}
