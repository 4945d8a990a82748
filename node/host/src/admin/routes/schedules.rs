//! Admin routes that describe schedules and prepare their changes.

use crate::inbox::ActorHandle;
use crate::schedules::views;
use axum::extract::rejection::{PathRejection, QueryRejection};
use axum::extract::{Path, Query, State};
use axum::routing::get;
use axum::{Json, Router};
use orbweave_api::ApiError;
use orbweave_api::schedule::{NextVersion, ScheduleView};
use orbweave_core::schedules::{ChangeError, ScheduleChange, Term};
use orbweave_model::WorkloadName;
use serde::Deserialize;

/// The query of `GET /v1/schedules/{name}/next`.
#[derive(Deserialize, Default)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct ChangeQuery {
    remove: bool,
    force: bool,
    per_site: bool,
}

pub fn read_routes() -> Router<ActorHandle> {
    Router::new()
        .route("/v1/schedules", get(list_schedules))
        .route("/v1/schedules/{name}", get(get_schedule))
        .route("/v1/schedules/{name}/next", get(get_next_version))
}

async fn list_schedules(State(actor): State<ActorHandle>) -> Result<Json<Vec<ScheduleView>>, ApiError> {
    let mut all = actor.query_node(views).await.ok_or_else(node_stopping_error)?;
    all.retain(|schedule| schedule.timing.is_some() || !schedule.problems.is_empty());
    Ok(Json(all))
}

async fn get_schedule(
    State(actor): State<ActorHandle>,
    name: Result<Path<WorkloadName>, PathRejection>,
) -> Result<Json<ScheduleView>, ApiError> {
    let Path(name) = name.map_err(|error| ApiError::bad_request(error.body_text()))?;
    let all = actor.query_node(views).await.ok_or_else(node_stopping_error)?;
    all.into_iter().find(|schedule| schedule.name == name).map(Json).ok_or_else(|| not_found_error(&name))
}

async fn get_next_version(
    State(actor): State<ActorHandle>,
    name: Result<Path<WorkloadName>, PathRejection>,
    query: Result<Query<ChangeQuery>, QueryRejection>,
) -> Result<Json<NextVersion>, ApiError> {
    let Path(name) = name.map_err(|error| ApiError::bad_request(error.body_text()))?;
    let Query(query) = query.map_err(|error| ApiError::bad_request(error.body_text()))?;
    let (asked, change) = (
        name.clone(),
        ScheduleChange { is_removal: query.remove, is_forced: query.force, is_per_site: query.per_site },
    );
    let term = actor.query_node(move |node| node.next_schedule_term(&asked, change)).await;
    let Term { generation, starts_after, zone, origin, coordinators, predecessors, .. } =
        term.ok_or_else(node_stopping_error)?.map_err(|error| change_error(&name, &error))?;
    Ok(Json(NextVersion {
        generation,
        starts_after_ms: starts_after.0,
        zone,
        origin,
        coordinators,
        predecessors,
    }))
}

fn node_stopping_error() -> ApiError {
    ApiError::unavailable("the node is stopping")
}

fn not_found_error(name: &WorkloadName) -> ApiError {
    ApiError::not_found(format!("there is no schedule named {name}")).fix("see `orbweave schedule ls`")
}

fn change_error(name: &WorkloadName, error: &ChangeError) -> ApiError {
    let what = format!("cannot change the schedule {name}: {error}");
    let fix = match error {
        ChangeError::Unknown => return not_found_error(name),
        ChangeError::NotCaughtUp => return ApiError::unavailable(what).fix("try again in a few seconds"),
        ChangeError::OtherZone(_) => {
            "run the command on a node of that zone; if the zone is switched off for good, pass --force"
        }
        ChangeError::Unreachable(_) => {
            "wait until those nodes are reachable; if they are switched off for good, pass --force"
        }
        ChangeError::NoCoordinator => "uncordon or upgrade a node that is not on scheduled links",
        ChangeError::TooMany => "remove one with `orbweave schedule rm`",
        ChangeError::PerSiteChanged => {
            "pass --per-site as before, or first remove it with `orbweave schedule rm`"
        }
        ChangeError::Pending => "see `orbweave schedule ls`",
    };
    ApiError::refused(what).fix(fix)
}
