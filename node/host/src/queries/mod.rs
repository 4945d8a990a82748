//! Gathers information from several nodes. Each module implements both sides of one
//! [query](crate::peers::query): the request to the other members, and this node's response.

pub mod activity;
pub mod aside;
pub mod coverage;
pub mod database_copies;
pub mod fleet;
pub mod forward;
pub mod hub;
pub mod jobs;
pub mod logs;
pub mod migration;
pub mod outages;
pub mod plugins;
pub mod replicas;
pub mod zone_query;
pub mod zones;

use crate::inbox::ActorHandle;
use orbweave_net::Net;
use orbweave_providers::NodeProviders;

/// The handles needed to query the state of providers, for [`migration`], [`outages`] and [`plugins`].
#[derive(Clone)]
pub struct ProviderQueries {
    pub actor: ActorHandle,
    pub net: Net,
    pub providers: NodeProviders,
}
