//! Views of namespaces and grants.

use orbweave_api::access::{GrantState, GrantView};
use orbweave_core::Node;
use orbweave_model::Wall;
use orbweave_model::isolation::ISOLATION_LABEL;
use orbweave_state::membership::MemberState;
use orbweave_trust::access::{Access, ScopedGrant, Terms};

/// Returns the users' grants, and the invitations that nobody has accepted.
pub fn listed_grants(access: &Access) -> impl Iterator<Item = &ScopedGrant> {
    access
        .grants()
        .chain(access.invitations().filter(|(_, is_accepted)| !is_accepted).map(|(grant, _)| grant))
}

pub fn grant_view(grant: &ScopedGrant, now: Wall) -> GrantView {
    let Terms { name, key, role, scope, not_after, accept_by } = grant.terms.clone();
    let expires = [grant.active_until, accept_by].into_iter().flatten().fold(not_after, Wall::min);
    let state = match grant.active_until {
        _ if grant.is_revoked => GrantState::Revoked,
        None => GrantState::Withdrawn,
        Some(_) if expires < now => GrantState::Expired,
        Some(_) => accept_by.map_or(GrantState::Active, |_| GrantState::Invited),
    };
    let (id, accepted, role, issuer) = (grant.id, accept_by.is_none(), role.to_string(), grant.issuer);
    GrantView { id, name, key, accepted, role, namespaces: scope.0, state, expires_ms: expires.0, issuer }
}

/// Returns the members whose version ignores namespaces, grants and policies.
pub fn older_nodes(node: &Node) -> Vec<String> {
    let present =
        node.members().into_iter().filter(|m| !matches!(m.state, MemberState::Down | MemberState::Left));
    present
        .filter(|member| member.info.labels.get(ISOLATION_LABEL).is_none())
        .map(|member| member.name)
        .collect()
}
