//! Certificates and delegations that expire soon, for `doctor`.

use orbweave_core::Node;
use orbweave_model::{PublicKey, Wall};
use orbweave_state::record::RecordKind;
use orbweave_trust::{Roles, TrustStatement};
use std::time::Duration;

/// Maximum time before expiry at which a delegation is reported. Only the last third of its lifetime is
/// reported.
const NOTICE_PERIOD_MAX: Duration = Duration::from_secs(30 * 24 * 3_600);
/// Minimum lifetime of a reported delegation. Shorter delegations are meant for a single task.
const LIFETIME_MIN: Duration = Duration::from_secs(3_600);
/// The time that an automatic renewal may take.
const RENEWAL_TIME: Duration = Duration::from_secs(600);

/// Credentials that expire soon, and whether any live node can renew certificates.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Expiry {
    /// The live nodes of this zone whose renewal is overdue, with the expiry times of their certificates.
    pub certificates: Vec<(String, Wall)>,
    /// Delegations that expire soon and have no successor.
    pub delegations: Vec<Delegation>,
    /// `Some` if no holder of a valid admission key is alive. Contains the names of the dead holders that are
    /// still known.
    pub no_admission_holder: Option<Vec<String>>,
}

/// The roles that a key is about to lose.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delegation {
    pub key: PublicKey,
    pub roles: Roles,
    pub expires: Wall,
}

pub fn collect(node: &Node, now: Wall) -> Expiry {
    let overdue = node.member_certificates().filter(|certificate| {
        node.sees_alive(certificate.node) && certificate.renew_from() + RENEWAL_TIME <= now
    });
    Expiry {
        certificates: overdue.map(|certificate| (certificate.name.clone(), certificate.expires)).collect(),
        delegations: expiring_delegations(node, now),
        no_admission_holder: no_admission_holder(node),
    }
}

fn expiring_delegations(node: &Node, now: Wall) -> Vec<Delegation> {
    let authority = node.authority();
    let documents = node.records().filter(|record| record.id().kind == RecordKind::TRUST);
    let expiring = documents.filter_map(|record| {
        let TrustStatement::Delegate { key, roles, not_after } =
            TrustStatement::read_verified(record.body())?
        else {
            return None;
        };
        let lifetime = Duration::from_millis(not_after.0.saturating_sub(record.hlc().wall.0));
        let is_soon = lifetime >= LIFETIME_MIN
            && now <= not_after
            && not_after <= now + NOTICE_PERIOD_MAX.min(lifetime / 3);
        let after = not_after + Duration::from_millis(1);
        let is_lost = |role: &Roles| {
            roles.contains(*role) && authority.may(&key, *role, now) && !authority.may(&key, *role, after)
        };
        let lost = [Roles::ADMIT, Roles::PUBLISH, Roles::OPERATE].into_iter().filter(is_lost);
        let roles = lost.reduce(|all, role| all | role).filter(|_| is_soon)?;
        Some(Delegation { key, roles, expires: not_after })
    });
    let mut expiring: Vec<Delegation> = expiring.collect();
    expiring.sort_by_key(|delegation| (delegation.expires, delegation.key));
    expiring.dedup();
    expiring
}

fn no_admission_holder(node: &Node) -> Option<Vec<String>> {
    // A node whose version is too old to report this may hold an admission key.
    let may_admit = |member| node.sees_alive(member) && node.admits(member) != Some(false);
    if !node.has_caught_up() || node.is_scheduled(node.id()) || node.known().any(may_admit) {
        return None;
    }
    let dead = node.known().filter(|member| node.admits(*member) == Some(true));
    let dead: Vec<String> = dead.map(|member| node.name(member)).collect();
    // The members of other zones are unknown here.
    (!dead.is_empty() || node.zones().len() == 1).then_some(dead)
}
