//! Admin routes that list and remove join tickets.

use crate::peers::tickets::TicketService;
use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::routing::{get, post};
use axum::{Json, Router};
use orbweave_api::error::ApiError;
use orbweave_api::ticket::{TicketList, TicketRemoval, TicketRemovalRequest};
use std::sync::Arc;

pub fn read_routes() -> Router<Arc<TicketService>> {
    Router::new().route("/v1/tickets", get(list_tickets))
}

pub fn write_routes() -> Router<Arc<TicketService>> {
    Router::new().route("/v1/tickets/removals", post(remove_ticket))
}

async fn list_tickets(State(tickets): State<Arc<TicketService>>) -> Result<Json<TicketList>, ApiError> {
    tickets.list().await.map(Json)
}

async fn remove_ticket(
    State(tickets): State<Arc<TicketService>>,
    request: Result<Json<TicketRemovalRequest>, JsonRejection>,
) -> Result<Json<TicketRemoval>, ApiError> {
    let Json(request) = request.map_err(|e| ApiError::bad_request(e.body_text()))?;
    tickets.remove(&request.id).await.map(Json)
}
