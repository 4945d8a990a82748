//! Finds certificates and delegations that expire soon, for `orbweave doctor`.

use orbweave_core::Node;
use orbweave_model::{PublicKey, Wall};
use orbweave_state::record::RecordKind;
use orbweave_trust::{Roles, TrustStatement};
use std::time::Duration;

/// Maximum time before a delegation's expiry at which `doctor` starts to warn. A delegation is also reported
/// only during the last third of its lifetime.
const EXPIRY_NOTICE_PERIOD_MAX: Duration = Duration::from_secs(30 * 24 * 3_600);
/// Minimum lifetime that a delegation must have for its expiry to be reported. Shorter delegations are meant
/// for a single task, and are expected to expire.
const SHORT_LIVED_DELEGATION_THRESHOLD: Duration = Duration::from_secs(3_600);
/// Time allowed for the automatic renewal of a certificate, after which the renewal counts as overdue.
const RENEWAL_GRACE_PERIOD: Duration = Duration::from_secs(600);

/// Credentials that expire soon, and whether any live node can renew certificates.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExpiringCredentials {
    /// The names of the live nodes of this zone whose certificate renewal is overdue, each with its
    /// certificate's expiry time.
    pub overdue_certificates: Vec<(String, Wall)>,
    /// Delegations that expire soon, and that no other delegation extends.
    pub delegations: Vec<ExpiringDelegation>,
    /// The names of the known holders of a valid admission key, if none of them is alive. `None` if a live
    /// node holds such a key.
    pub down_nodes_with_admission_key: Option<Vec<String>>,
}

/// A delegation that expires soon: the key, the roles that the key will lose, and the expiry time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpiringDelegation {
    pub key: PublicKey,
    pub roles: Roles,
    pub expires_at: Wall,
}

pub fn collect_expiring_credentials(node: &Node, now: Wall) -> ExpiringCredentials {
    let overdue = node.member_certificates().filter(|certificate| {
        node.sees_alive(certificate.node) && certificate.renew_from() + RENEWAL_GRACE_PERIOD <= now
    });
    ExpiringCredentials {
        overdue_certificates: overdue
            .map(|certificate| (certificate.name.clone(), certificate.expires))
            .collect(),
        delegations: expiring_delegations(node, now),
        down_nodes_with_admission_key: down_nodes_with_admission_key(node),
    }
}

fn expiring_delegations(node: &Node, now: Wall) -> Vec<ExpiringDelegation> {
    let authority = node.authority();
    let documents = node.records().filter(|record| record.id().kind == RecordKind::TRUST);
    let expiring = documents.filter_map(|record| {
        let TrustStatement::Delegate { key, roles, not_after } =
            TrustStatement::decode_unchecked(record.body())?
        else {
            return None;
        };
        let lifetime = Duration::from_millis(not_after.0.saturating_sub(record.hlc().wall.0));
        let is_soon = lifetime >= SHORT_LIVED_DELEGATION_THRESHOLD
            && now <= not_after
            && not_after <= now + EXPIRY_NOTICE_PERIOD_MAX.min(lifetime / 3);
        let after = not_after + Duration::from_millis(1);
        let is_lost = |role: &Roles| {
            roles.contains(*role) && authority.may(&key, *role, now) && !authority.may(&key, *role, after)
        };
        let lost =
            [Roles::ADMIT, Roles::ADMIT_TO_ZONE, Roles::PUBLISH, Roles::OPERATE].into_iter().filter(is_lost);
        let roles = lost.reduce(|all, role| all | role).filter(|_| is_soon)?;
        Some(ExpiringDelegation { key, roles, expires_at: not_after })
    });
    let mut expiring: Vec<ExpiringDelegation> = expiring.collect();
    expiring.sort_by_key(|delegation| (delegation.expires_at, delegation.key));
    expiring.dedup();
    expiring
}

fn down_nodes_with_admission_key(node: &Node) -> Option<Vec<String>> {
    // A node whose version is too old to report this may hold an admission key.
    let may_admit = |member| node.sees_alive(member) && node.has_admission_key(member) != Some(false);
    if !node.has_caught_up() || node.is_scheduled(node.id()) || node.known().any(may_admit) {
        return None;
    }
    let dead = node.known().filter(|member| node.has_admission_key(*member) == Some(true));
    let dead: Vec<String> = dead.map(|member| node.name(member)).collect();
    // The members of other zones are unknown here.
    (!dead.is_empty() || node.zones().len() == 1).then_some(dead)
}
