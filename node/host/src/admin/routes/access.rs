//! Admin routes for namespaces, grants, policies and the audit log.

use super::drain::DrainQueries;
use crate::admin::scope::Rights;
use crate::audit::MESH_FILE;
use crate::clock::MeshClock;
use crate::diagnostics::access::deploy_warnings;
use crate::peers::gate::NodeGate;
use crate::peers::network::{self, NetworkHandle};
use crate::policy::{Policies, input};
use crate::spares::SpareTransfers;
use crate::view::access::{grant_view, listed_grants, older_nodes};
use axum::extract::rejection::{JsonRejection, PathRejection};
use axum::extract::{Path, State};
use axum::routing::{get, post};
use axum::{Extension, Json};
use bytes::Bytes;
use data_encoding::BASE64;
use orbweave_api::ApiError;
use orbweave_api::access::{
    AccessView, Evidence, GrantView, LabelledTicketRequest, NamespaceView, PolicyView, Review, Violation,
};
use orbweave_api::backend::Routes;
use orbweave_api::types::TicketResponse;
use orbweave_core::WorkloadSpec;
use orbweave_core::audit::scope_of;
use orbweave_model::isolation::DEFAULT;
use orbweave_model::{Namespace, TRUSTED_LABEL_PREFIX, WorkloadName};
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::Strict;
use orbweave_trust::access::{POLICY_BYTES_MAX, Policy, Role, Scope};
use std::net::SocketAddr;
use std::sync::Arc;

/// Maximum number of trusted labels. They must fit in a certificate.
const TRUSTED_LABELS_MAX: usize = 8;

/// The dependencies of these routes.
#[derive(Clone)]
pub struct AccessState {
    pub network: NetworkHandle,
    pub gate: Arc<NodeGate>,
    pub clock: MeshClock,
    pub policies: Policies,
    pub spares: SpareTransfers,
    pub drain: DrainQueries,
}

type Name = Result<Path<WorkloadName>, PathRejection>;

pub fn add_routes(routes: Routes, state: AccessState) -> Routes {
    let reading = axum::Router::new()
        .route("/v1/access", get(get_access))
        .route("/v1/grants", get(list_grants))
        .route("/v1/policies", get(list_policies));
    let changing = axum::Router::new()
        .route("/v1/policies/trials", post(try_policy))
        .route("/v1/reviews/{name}", post(review_spec))
        .route("/v1/audit", get(get_audit_log))
        .route("/v1/workloads/{name}/history", get(get_history))
        .route("/v1/tickets/labelled", post(create_labelled_ticket));
    Routes {
        read_only: routes.read_only.merge(reading.with_state(state.clone())),
        full_access: routes
            .full_access
            // Statements for databases go into the audit log.
            .layer(Extension(state.spares.clone()))
            .merge(super::backup::routes(state.spares.clone(), state.drain.clone()))
            .merge(super::site_files::routes(state.spares.clone()))
            .merge(changing.with_state(state)),
    }
}

async fn get_access(State(state): State<AccessState>) -> Json<AccessView> {
    let mut addresses = network::report_paths(&state.network).await.network.addresses;
    addresses.retain(|address| address.parse::<SocketAddr>().is_err());
    addresses.extend(network::ticket_addresses(&state.network).await.iter().map(ToString::to_string));
    let members = state.network.actor.query_node(|node| {
        let others = node
            .members()
            .into_iter()
            .filter(|m| m.node != node.id() && !m.info.is_scheduled() && node.counts(m.node));
        (
            older_nodes(node),
            others.filter_map(|m| m.info.addresses.first().cloned()).take(3).collect::<Vec<_>>(),
        )
    });
    let (older_nodes, mut others) = members.await.unwrap_or_default();
    others.retain(|address| !addresses.contains(address));
    addresses.append(&mut others);
    let authority = state.gate.authority().load_full();
    let namespaces = authority.access().namespaces().0.clone().into_iter();
    let namespaces = namespaces.map(|(name, settings)| NamespaceView { name, settings }).collect();
    Json(AccessView { mesh: authority.mesh(), namespaces, addresses, older_nodes })
}

/// Returns whether a scope includes a namespace that the sender lists with `role`.
fn is_listed(rights: &Rights, role: Role, scope: &Scope) -> bool {
    files(rights, role).iter().any(|namespace| scope.contains(namespace))
}

async fn list_grants(
    State(state): State<AccessState>,
    Extension(rights): Extension<Rights>,
) -> Json<Vec<GrantView>> {
    let all = listed_grants(rights.authority.access());
    let shown = all.filter(|grant| {
        rights.is_user(&grant.terms.key) || is_listed(&rights, Role::Admin, &grant.terms.scope)
    });
    Json(shown.map(|grant| grant_view(grant, state.clock.corrected_wall_time())).collect())
}

async fn list_policies(Extension(rights): Extension<Rights>) -> Json<Vec<PolicyView>> {
    let all = rights.authority.access().policies().map(|published| published.policy.clone());
    let view = |Policy { name, scope, source, warn_only }| PolicyView {
        name,
        namespace: scope.0.into_iter().flatten().next(),
        warn_only,
        source,
    };
    Json(all.filter(|policy| is_listed(&rights, Role::Viewer, &policy.scope)).map(view).collect())
}

async fn try_policy(
    State(state): State<AccessState>,
    Extension(rights): Extension<Rights>,
    request: Result<Json<PolicyView>, JsonRejection>,
) -> Result<Json<Vec<Violation>>, ApiError> {
    let Json(PolicyView { name, namespace, warn_only, source }) =
        request.map_err(|e| ApiError::bad_request(e.body_text()))?;
    rights.require(Role::Admin, namespace.as_ref().map(Namespace::as_str))?;
    if source.len() > POLICY_BYTES_MAX {
        return Err(ApiError::bad_request(format!(
            "the policy exceeds the limit of {POLICY_BYTES_MAX} bytes"
        )));
    }
    let policy = Policy { name, scope: Scope(namespace.map(|name| [name].into())), source, warn_only };
    state.policies.try_out(&state.network.actor, &policy).await.map(Json).map_err(ApiError::refused)
}

async fn review_spec(
    State(state): State<AccessState>,
    name: Name,
    body: Bytes,
) -> Result<Json<Review>, ApiError> {
    let Path(name) = name.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let spec = WorkloadSpec::decode(&body).map_err(|e| ApiError::bad_request(e.to_string()))?;
    let input = input::of_service(&state.gate.authority().load(), name.as_str(), &spec, &body);
    let review = state.network.actor.query_node(move |node| Review {
        denials: (node.namespace_refusal(&name, &body).or_else(|| node.storage_quota_refusal(&name, &body)))
            .into_iter()
            .collect(),
        warnings: deploy_warnings(node, &name, &spec, &body),
    });
    let mut review = review.await.ok_or_else(|| ApiError::unavailable("the node is stopping"))?;
    for violation in state.policies.check(input).await {
        if violation.warn_only { &mut review.warnings } else { &mut review.denials }
            .push(violation.to_string());
    }
    Ok(Json(review))
}

/// Returns the namespaces that the sender lists with `role`, which are also the names of the audit log's files.
fn files(rights: &Rights, role: Role) -> Vec<String> {
    let all = rights.authority.access().namespaces().0.keys().map(String::as_str).chain([DEFAULT]);
    all.filter(|name| rights.lists(role, name))
        .chain(rights.lists_all(role).then_some(MESH_FILE))
        .map(Into::into)
        .collect()
}

async fn get_audit_log(
    State(state): State<AccessState>,
    Extension(rights): Extension<Rights>,
) -> Result<Json<Evidence>, ApiError> {
    collect_evidence(state, files(&rights, Role::Admin), None).await.map(Json)
}

async fn get_history(State(state): State<AccessState>, name: Name) -> Result<Json<Evidence>, ApiError> {
    let Path(name) = name.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let owner = state.gate.authority().load().access().namespaces().owner(name.as_str()).to_owned();
    collect_evidence(state, vec![owner], Some(name)).await.map(Json)
}

/// Returns the records of these files, or only those of one workload, with the trust records that apply.
async fn collect_evidence(
    state: AccessState,
    files: Vec<String>,
    only: Option<WorkloadName>,
) -> Result<Evidence, ApiError> {
    state.spares.catch_up_on_audit_log().await;
    let trust = |node: &orbweave_core::Node| {
        node.records().filter(|r| r.id().kind == RecordKind::TRUST).cloned().collect()
    };
    let trust: Vec<Record> = state.network.actor.query_node(trust).await.unwrap_or_default();
    let collect = move || {
        let authority = state.gate.authority().load_full();
        let applies = |record: &&Record| {
            let scope = scope_of(&authority, record);
            files.iter().any(|namespace| scope.contains(namespace))
        };
        let is_wanted = |line: &String| {
            let opened =
                Record::open_if(&BASE64.decode(line.as_bytes()).ok()?, authority.mesh(), &Strict, |id, _| {
                    only.as_ref()
                        .is_none_or(|name| id.kind == RecordKind::WORKLOAD && id.key == name.as_str())
                });
            opened.ok().flatten().filter(|record| applies(&record))
        };
        let changes = state.spares.audit.read(&files)?.into_iter().filter(|line| is_wanted(line).is_some());
        let records =
            trust.iter().filter(applies).map(|record| BASE64.encode(record.bytes())).chain(changes).collect();
        Ok(Evidence { genesis: BASE64.encode(&state.gate.own_credentials().genesis), records })
    };
    let collected: std::io::Result<_> =
        tokio::task::spawn_blocking(collect).await.unwrap_or_else(|e| Err(e.into()));
    collected.map_err(|error| ApiError::internal(format!("cannot read the audit log: {error}")))
}

async fn create_labelled_ticket(
    State(state): State<AccessState>,
    request: Result<Json<LabelledTicketRequest>, JsonRejection>,
) -> Result<Json<TicketResponse>, ApiError> {
    let Json(LabelledTicketRequest { uses, ttl_ms, labels }) =
        request.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let is_valid = |(key, value): (&str, &str)| {
        key.starts_with(TRUSTED_LABEL_PREFIX)
            && format!("{key}={value}").parse::<orbweave_model::Label>().is_ok()
    };
    if labels.len() > TRUSTED_LABELS_MAX || !labels.iter().all(is_valid) {
        let rule = format!(
            "a ticket fixes at most {TRUSTED_LABELS_MAX} labels, whose keys start with {TRUSTED_LABEL_PREFIX}"
        );
        return Err(ApiError::bad_request(rule).fix(format!("write --label {TRUSTED_LABEL_PREFIX}KEY=VALUE")));
    }
    let ttl = crate::admin::server::validate_ticket_terms(uses, ttl_ms)?;
    let tickets = state.gate.tickets().ok_or_else(|| ApiError::unavailable("the node is starting"))?;
    let ticket = tickets.create(network::ticket_addresses(&state.network).await, uses, ttl, labels).await?;
    Ok(Json(TicketResponse { ticket: ticket.to_string() }))
}
