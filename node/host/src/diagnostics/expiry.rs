//! Certificates and delegations that expire soon, for `doctor`.

use orbweave_core::Node;
use orbweave_model::{PublicKey, Wall};
use orbweave_state::record::RecordKind;
use orbweave_trust::{Roles, TrustStatement};
use std::time::Duration;

/// A delegation is reported for the last third of its life, and for at most this long.
const NOTICE: Duration = Duration::from_secs(30 * 24 * 3_600);
/// Shorter delegations are meant for one task, and are not reported.
const LIFE_MIN: Duration = Duration::from_secs(3_600);
/// The time that an automatic renewal may take.
const RENEWAL_TIME: Duration = Duration::from_secs(600);

/// See the [module](self).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Expiry {
    /// The live nodes of this zone whose renewal is overdue, and the end of their certificates.
    pub certificates: Vec<(String, Wall)>,
    /// Delegations that end soon and have no successor.
    pub delegations: Vec<Delegation>,
    /// Set if no holder of a valid admission key is alive, to the names of the dead ones that are still known.
    pub no_admission_holder: Option<Vec<String>>,
}

/// The roles that a key is about to lose.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delegation {
    pub key: PublicKey,
    pub roles: Roles,
    pub expires: Wall,
}

pub fn facts(node: &Node, now: Wall) -> Expiry {
    let overdue = node.member_certificates().filter(|certificate| {
        node.sees_alive(certificate.node) && certificate.renew_from() + RENEWAL_TIME <= now
    });
    Expiry {
        certificates: overdue.map(|certificate| (certificate.name.clone(), certificate.expires)).collect(),
        delegations: delegations(node, now),
        no_admission_holder: no_admission_holder(node),
    }
}

fn delegations(node: &Node, now: Wall) -> Vec<Delegation> {
    let authority = node.authority();
    let documents = node.records().filter(|record| record.id().kind == RecordKind::TRUST);
    let ending = documents.filter_map(|record| {
        let TrustStatement::Delegate { key, roles, not_after } =
            TrustStatement::read_verified(record.body())?
        else {
            return None;
        };
        let life = Duration::from_millis(not_after.0.saturating_sub(record.hlc().wall.0));
        let is_soon = life >= LIFE_MIN && now <= not_after && not_after <= now + NOTICE.min(life / 3);
        let after = not_after + Duration::from_millis(1);
        let is_lost = |role: &Roles| {
            roles.contains(*role) && authority.may(&key, *role, now) && !authority.may(&key, *role, after)
        };
        let lost = [Roles::ADMIT, Roles::PUBLISH, Roles::OPERATE].into_iter().filter(is_lost);
        let roles = lost.reduce(|all, role| all | role).filter(|_| is_soon)?;
        Some(Delegation { key, roles, expires: not_after })
    });
    let mut ending: Vec<Delegation> = ending.collect();
    ending.sort_by_key(|delegation| (delegation.expires, delegation.key));
    ending.dedup();
    ending
}

fn no_admission_holder(node: &Node) -> Option<Vec<String>> {
    // A node that is too old to report may be a holder.
    let may_admit = |member| node.sees_alive(member) && node.admits(member) != Some(false);
    if !node.has_caught_up() || node.is_scheduled(node.id()) || node.known().any(may_admit) {
        return None;
    }
    let dead = node.known().filter(|member| node.admits(*member) == Some(true));
    let dead: Vec<String> = dead.map(|member| node.name(member)).collect();
    // The members of other zones are unknown here.
    (!dead.is_empty() || node.zones().len() == 1).then_some(dead)
}
