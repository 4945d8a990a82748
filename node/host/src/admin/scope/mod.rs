//! Limits admin requests to namespaces: to those of a remote user's grants, and to the one that a client selects.

mod filter;
mod rules;

use super::access::AccessLevel;
use crate::clock::MeshClock;
use arc_swap::ArcSwap;
use axum::body::{Body, to_bytes};
use axum::extract::{MatchedPath, Query, RawPathParams, Request, State};
use axum::middleware::Next;
use axum::response::Response;
use http::StatusCode;
use orbweave_api::ApiError;
use orbweave_api::access::{NAMESPACE_HEADER, READ_ONLY_HEADER};
use orbweave_api::secret::SetSecret;
use orbweave_api::types::CallRequest;
use orbweave_model::{PublicKey, limit, wire};
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::access::{Role, Scope, ScopedGrant};
use orbweave_trust::{Authority, Strict};
use rules::Target;
use std::sync::Arc;

const INSPECTED_BODY_BYTES_MAX: usize = 1 << 20;

/// A request extension with the key that a remote user's session has proved.
#[derive(Clone, Copy)]
pub struct User(pub PublicKey);

/// The source of users' rights.
#[derive(Clone)]
pub struct Grants {
    pub authority: Arc<ArcSwap<Authority>>,
    pub clock: MeshClock,
}

/// A request extension with the rights of the request's sender.
#[derive(Clone)]
pub struct Rights {
    pub authority: Arc<Authority>,
    /// The key and the active grants of a remote user. The node's owner has all rights.
    user: Option<(PublicKey, Vec<ScopedGrant>)>,
    selected_namespace: Option<String>,
    role_max: Role,
}

impl Rights {
    fn of(grants: &Grants, request: &Request) -> Self {
        let (authority, now) = (grants.authority.load_full(), grants.clock.corrected_wall_time());
        let active =
            |key| authority.access().grants_of(key).iter().filter(|g| g.is_active(now)).cloned().collect();
        let selected = request.headers().get(NAMESPACE_HEADER);
        Self {
            user: request.extensions().get().map(|User(key)| (*key, active(key))),
            selected_namespace: selected.map(|name| String::from_utf8_lossy(name.as_bytes()).into_owned()),
            role_max: if request.headers().contains_key(READ_ONLY_HEADER) {
                Role::Viewer
            } else {
                Role::Admin
            },
            authority,
        }
    }

    pub fn is_user(&self, key: &PublicKey) -> bool {
        self.user.as_ref().is_some_and(|(own, _)| own == key)
    }

    /// Returns whether a listing that needs `role` includes a namespace.
    pub fn lists(&self, role: Role, namespace: &str) -> bool {
        self.has(role, |scope| scope.contains(namespace))
            && self.selected_namespace.as_ref().is_none_or(|selected| selected == namespace)
    }

    /// Returns whether a listing that needs `role` includes the whole mesh.
    pub fn lists_all(&self, role: Role) -> bool {
        self.selected_namespace.is_none() && self.has(role, |scope| *scope == Scope::ALL)
    }

    /// Fails unless the sender has a role in a namespace, or with `None` in all.
    pub fn require(&self, role: Role, namespace: Option<&str>) -> Result<(), ApiError> {
        match namespace {
            _ if self
                .has(role, |scope| namespace.map_or(*scope == Scope::ALL, |name| scope.contains(name))) =>
            {
                Ok(())
            }
            Some(name) => Err(self.refusal(&format!("needs the role {role} in the namespace {name}"))),
            None => Err(self.refusal(&format!("needs the role {role} in all namespaces"))),
        }
    }

    fn owner<'n>(&self, name: &'n str) -> &'n str {
        self.authority.access().namespaces().owner(name)
    }

    fn has(&self, role: Role, is_enough: impl Fn(&Scope) -> bool) -> bool {
        let suffices = |grant: &ScopedGrant| {
            grant.terms.role.min(self.role_max) >= role && is_enough(&grant.terms.scope)
        };
        self.user.as_ref().is_none_or(|(_, grants)| grants.iter().any(suffices))
    }

    fn refusal(&self, reason: &str) -> ApiError {
        let held = self.user.iter().flat_map(|(_, grants)| grants).map(|grant| &grant.terms);
        let held: std::collections::BTreeSet<_> =
            held.map(|of| format!("{} is {} in {}", of.name, of.role, of.scope)).collect();
        let fix = match self.role_max {
            Role::Viewer => "open the dashboard with `orbweave ui --may-change`".to_owned(),
            _ if held.is_empty() => "ask an admin for a new invitation".to_owned(),
            _ => format!("{}: check -n and --context, or ask an admin", Vec::from_iter(held).join(" and ")),
        };
        ApiError::new(StatusCode::FORBIDDEN, format!("you may not do this: it {reason}")).fix(fix)
    }

    /// Checks a remote user's request. `name` is the first parameter in its path.
    async fn check(
        &self,
        (role, target): (Role, Target),
        name: Option<&str>,
        request: &mut Request,
    ) -> Result<(), ApiError> {
        let require_for = |name: &str| self.require(role, Some(self.owner(name)));
        match target {
            Target::Key if name == Some(&PublicKey([0; 32]).to_string()) && self.has(role, |_| true) => {
                Ok(())
            }
            Target::Mesh | Target::Key => self.require(role, None),
            Target::PathName => require_for(name.unwrap_or_default()),
            Target::AnyNamespace => {
                let Query(query) =
                    Query::<Vec<(String, String)>>::try_from_uri(request.uri()).map_err(malformed)?;
                query
                    .iter()
                    .filter(|(key, _)| key == "workload")
                    .try_for_each(|(_, name)| require_for(name))?;
                match &self.selected_namespace {
                    Some(selected) => self.require(role, Some(selected)),
                    None if self.has(role, |_| true) => Ok(()),
                    None => Err(self.refusal(&format!("needs the role {role}"))),
                }
            }
            Target::CalledWorkload => {
                let call: CallRequest =
                    serde_json::from_slice(&read_body(request).await?).map_err(malformed)?;
                require_for(call.workload.as_str())
            }
            Target::Record => self.check_record(&read_body(request).await?),
            Target::Secret => {
                let set = wire::decode_open::<SetSecret>(
                    "a secret",
                    &read_body(request).await?,
                    limit::RECORD_BYTES_MAX,
                );
                self.check_record(&set.map_err(malformed)?.record)
            }
        }
    }

    /// The node checks the record's author too. This check stops users from submitting the records of others.
    fn check_record(&self, bytes: &[u8]) -> Result<(), ApiError> {
        let record = Record::open(bytes, self.authority.mesh(), &Strict).map_err(malformed)?;
        let author = &record.id().author;
        let is_own = self.is_user(author) || self.authority.genesis().roots.contains(author);
        match orbweave_core::scope::subject(&record) {
            Some(name) => self.require(Role::Deployer, Some(self.owner(&name))),
            // An acceptance is sent by the invitation's key, which has no role.
            None if record.id().kind == RecordKind::TRUST && (is_own || self.is_invitation()) => Ok(()),
            None => self.require(Role::Admin, None),
        }
    }

    fn is_invitation(&self) -> bool {
        self.authority.access().invitations().any(|(invitation, _)| self.is_user(&invitation.terms.key))
    }
}

/// Middleware for all routes. Remote users cannot reach a route that has no rule.
pub async fn enforce(
    State(grants): State<Grants>,
    path: MatchedPath,
    parameters: Result<RawPathParams, axum::extract::rejection::RawPathParamsRejection>,
    mut request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let (rights, rule) = (Rights::of(&grants, &request), rules::find(request.method(), path.as_str()));
    if rights.user.is_some() {
        let (role, target, _) = rule.ok_or_else(|| {
            ApiError::new(StatusCode::FORBIDDEN, "you may not do this remotely")
                .fix("run the command on the node")
        })?;
        let parameters = parameters.map_err(malformed)?;
        let name = parameters.iter().next().map(|(_, name)| name);
        rights.check((role, target), name, &mut request).await?;
        let may_change =
            rights.has(Role::Deployer, |scope| name.is_none_or(|name| scope.contains(rights.owner(name))));
        request.extensions_mut().insert(if may_change { AccessLevel::Full } else { AccessLevel::ReadOnly });
    }
    request.extensions_mut().insert(rights.clone());
    let response = next.run(request).await;
    match rule.filter(|_| response.status().is_success() && !rights.lists_all(Role::Viewer)) {
        Some((.., filter)) => filter.apply(grants, rights, response).await,
        None => Ok(response),
    }
}

async fn read_body(request: &mut Request) -> Result<bytes::Bytes, ApiError> {
    let bytes =
        to_bytes(std::mem::take(request.body_mut()), INSPECTED_BODY_BYTES_MAX).await.map_err(malformed)?;
    *request.body_mut() = Body::from(bytes.clone());
    Ok(bytes)
}

fn malformed(error: impl std::fmt::Display) -> ApiError {
    ApiError::bad_request(error.to_string())
}
