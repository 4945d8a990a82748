//! Admin routes that are not part of the `Backend` trait. Each group has its own state.

pub mod access;
pub mod backup;
mod components;
mod conflicts;
mod contacts;
pub mod drain;
mod fleet;
mod messages;
mod schedules;
mod site_files;
mod sites;
mod store_data;
mod tickets;
mod trust;
mod voters;

use crate::certificates::CertificatesHandle;
use crate::inbox::ActorHandle;
use crate::peers::tickets::TicketService;
use crate::queries::activity::ActivityQueries;
use crate::queries::{ProviderQueries, outages, plugins};
use crate::view;
use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::routing::get;
use drain::DrainQueries;
use orbweave_api::ApiError;
use orbweave_api::activity::Activity;
use orbweave_api::backend::{RevocationStopReasons, Routes};
use orbweave_api::certificate::CertificateView;
use orbweave_api::plugin::PluginView;
use orbweave_api::uses::OutageView;
use orbweave_api::zone_reports::Coverage;
use orbweave_data::StoreDriver;
use orbweave_model::{NodeId, WorkloadName};
use std::collections::BTreeMap;
use std::sync::Arc;
use store_data::StoreRoutesState;

/// Builds the admin API routes that are not part of the `Backend` trait.
pub fn of(
    drain: &DrainQueries,
    providers: &ProviderQueries,
    activity: &ActivityQueries,
    stores: &StoreDriver,
    certificates: &CertificatesHandle,
    tickets: Option<Arc<TicketService>>,
    blob_dir: std::path::PathBuf,
) -> Routes {
    let (actor, clock) = (&drain.actor, &certificates.clock);
    let mut reading = voters::read_routes()
        .merge(schedules::read_routes())
        .merge(sites::read_routes())
        .route("/v1/versions", get(list_node_versions))
        .route("/v1/routes", get(list_routes))
        .route("/v1/stopped", get(list_workloads_stopped_by_revocation))
        .with_state(actor.clone())
        .merge(contacts::read_routes(actor.clone()))
        .merge(drain::read_routes().with_state(drain.clone()))
        .merge(fleet::read_routes().with_state(drain.zones.clone()))
        .merge(messages::read_routes().with_state(drain.zones.clone()))
        .merge(trust::read_routes(actor.clone(), clock.clone(), drain.secrets.clone()))
        .route("/v1/activity", get(get_activity).with_state(activity.clone()))
        .route("/v1/certificates", get(list_certificates).with_state(certificates.clone()))
        .route("/v1/plugins", get(list_plugins).with_state(providers.clone()))
        .route("/v1/workloads/{name}/outages", get(list_provider_outages).with_state(providers.clone()));
    let access = StoreRoutesState {
        actor: actor.clone(),
        store_driver: stores.clone(),
        databases: drain.databases.clone(),
        net: drain.net.clone(),
        zones: drain.zones.clone(),
    };
    let mut writing = store_data::write_routes().with_state(access);
    writing = writing.merge(conflicts::write_routes().with_state(actor.clone()));
    writing = writing.merge(messages::write_routes().with_state(drain.zones.clone()));
    writing = writing.merge(components::routes(actor.clone(), drain.net.clone(), blob_dir));
    if let Some(tickets) = tickets {
        reading = reading.merge(tickets::read_routes().with_state(Arc::clone(&tickets)));
        writing = writing.merge(tickets::write_routes().with_state(tickets));
    }
    Routes { read_only: reading, full_access: writing }
}

async fn list_provider_outages(
    State(handle): State<ProviderQueries>,
    Path(name): Path<String>,
) -> Result<Json<Vec<OutageView>>, ApiError> {
    let name = name.parse::<WorkloadName>().map_err(|error| ApiError::bad_request(error.to_string()))?;
    let (own, others) = tokio::join!(
        outages::local_outages(&handle, Some(&name)),
        outages::query_remote_outages(&handle, Some(&name))
    );
    Ok(Json([own, others].concat()))
}

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct ActivityQuery {
    #[serde(default)]
    history: bool,
    workload: Option<WorkloadName>,
    site: Option<String>,
}

async fn get_activity(
    State(activity): State<ActivityQueries>,
    query: Result<Query<ActivityQuery>, QueryRejection>,
) -> Result<Json<Activity>, ApiError> {
    let Query(query) = query.map_err(|error| ApiError::bad_request(error.body_text()))?;
    Ok(Json(match fleet::coverage(query.workload, query.site) {
        Coverage::Hubs => Arc::unwrap_or_clone(activity.collect(query.history).await),
        coverage => activity.query_all(query.history, &coverage).await,
    }))
}

async fn list_certificates(State(handle): State<CertificatesHandle>) -> Json<Vec<CertificateView>> {
    Json(handle.views().await)
}

async fn list_plugins(State(handle): State<ProviderQueries>) -> Json<Vec<PluginView>> {
    Json(plugins::list_all(&handle).await)
}

async fn list_routes(State(actor): State<ActorHandle>) -> Json<orbweave_api::types::RoutesByWorkload> {
    Json(actor.query_node(view::routes::route_views).await.unwrap_or_default())
}

async fn list_node_versions(State(actor): State<ActorHandle>) -> Json<BTreeMap<NodeId, String>> {
    let versions = actor.query_node(|node| {
        node.members().into_iter().map(|member| (member.node, member.info.version)).collect()
    });
    Json(versions.await.unwrap_or_default())
}

async fn list_workloads_stopped_by_revocation(
    State(actor): State<ActorHandle>,
) -> Json<RevocationStopReasons> {
    Json(actor.query_node(view::revocation_stop_reasons).await.unwrap_or_default())
}
