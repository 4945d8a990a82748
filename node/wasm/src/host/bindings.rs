//! The providers and links that satisfy the imports of one component.

use super::links::Link;
use crate::providers::Providers;
use crate::providers::data::Data;
use crate::providers::messaging::Messaging;
use std::sync::Arc;

/// Implementations of a component's imports that the host does not provide itself.
#[derive(Clone, Default)]
pub struct Surroundings<'a> {
    /// The links that connect the component's imports to other workloads.
    pub links: &'a [Link],
    /// The component's slot store (the data of a replica of exclusive work), if it has one.
    pub data: Option<Arc<dyn Data>>,
}

/// Everything that a host may provide to a component beyond the default imports. Build a value from
/// `HostBindings::default()`, which is empty.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct HostBindings<'a> {
    /// The links that connect the component's imports to other workloads.
    pub links: &'a [Link],
    /// The component's slot store (the data of a replica of exclusive work), if it has one.
    pub data: Option<Arc<dyn Data>>,
    /// The message transport, if the component has topics.
    pub messaging: Option<Arc<dyn Messaging>>,
    /// The resources outside the mesh that the component may use.
    pub providers: Providers,
    /// Whether unknown imports are linked to stubs, instead of preventing the start.
    #[doc(hidden)]
    pub stubs_unknown_imports: bool,
}

impl<'a> From<Surroundings<'a>> for HostBindings<'a> {
    fn from(Surroundings { links, data }: Surroundings<'a>) -> Self {
        Self { links, data, ..Self::default() }
    }
}
