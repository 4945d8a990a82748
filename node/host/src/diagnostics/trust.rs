//! Findings about credentials that expire soon, admission keys and secrets.

use super::expiry::{ExpiringCredentials, ExpiringDelegation};
use crate::secrets::change_view;
use orbweave_api::finding::Finding;
use orbweave_api::finding::format_names;
use orbweave_api::secret::SecretCopies;
use orbweave_core::Node;
use orbweave_trust::Roles;

/// Maximum number of expiring delegations that `doctor` lists. Those that expire first are listed.
const LISTED_DELEGATIONS_MAX: usize = 10;

pub fn expiry_findings(expiry: &ExpiringCredentials) -> Vec<Finding> {
    let mut found: Vec<Finding> =
        expiry.delegations.iter().take(LISTED_DELEGATIONS_MAX).map(delegation_finding).collect();
    if let Some(first) = expiry.overdue_certificates.iter().map(|(_, expires)| expires).min() {
        let names: Vec<String> = expiry.overdue_certificates.iter().map(|(name, _)| name.clone()).collect();
        let what = format!(
            "certificate renewal is overdue for {}; the first expires on {first} UTC",
            format_names(&names)
        );
        found.push(Finding::warning("certificate-renewal", what, advice_to_restore_admission_key(&[])));
    }
    if let Some(dead) = &expiry.down_nodes_with_admission_key {
        let what =
            "no live node holds a valid admission key: no node can join, and no certificate is renewed";
        found.push(Finding::warning("admission-key", what, advice_to_restore_admission_key(dead)));
    }
    found
}

fn advice_to_restore_admission_key(dead_holders: &[String]) -> String {
    let holder = match dead_holders {
        [] => "the node that holds admission.key".to_owned(),
        names => format_names(names),
    };
    format!(
        "start {holder}, or copy admission.key into the state directory of a live node and restart that node"
    )
}

fn delegation_finding(
    ExpiringDelegation { key, roles, expires_at: expires }: &ExpiringDelegation,
) -> Finding {
    let is_site_key = roles.contains(Roles::ADMIT_TO_ZONE);
    let flags = if is_site_key { "admit --zone ZONE".to_owned() } else { roles.to_string() };
    let certificates = if roles.contains(Roles::ADMIT) || is_site_key {
        ", and so do the certificates that it issued"
    } else {
        ""
    };
    let what =
        format!("the delegation of {roles} to key {} expires on {expires} UTC{certificates}", key.short());
    Finding::warning(
        "delegation",
        what,
        format!("on the node with root.key: orbweave grant {key} --role {flags}"),
    )
}

pub fn secret_conflict_findings(node: &Node) -> Vec<Finding> {
    let findings = node.secrets().conflicts().map(|conflict| {
        let lost: Vec<_> = conflict.lost.iter().map(|change| change_view(node, change)).collect();
        change_view(node, &conflict.in_effect).conflict_finding(conflict.name, &lost)
    });
    findings.collect()
}

pub fn secret_findings(all: &[SecretCopies]) -> Vec<Finding> {
    // The names of the matching secrets, and the command that sets the first again.
    let matching = |test: fn(&SecretCopies) -> bool| {
        let names: Vec<String> = all.iter().filter(|secret| test(secret)).map(|s| s.name.clone()).collect();
        let command = |name: &String| match name.strip_suffix(".tls") {
            Some(name) => format!("orbweave cert rm {name}, and then `cert order` or `cert add`"),
            None => format!("orbweave secret set {name}"),
        };
        names.first().map(|first| (format_names(&names), command(first)))
    };
    let lost = matching(|secret| secret.copies == 0 && secret.wanted > 0).map(|(names, set)| {
        let what = format!("no reachable node has a copy of the secret {names}");
        Finding::error(
            "secret-lost",
            what,
            format!("start a node that had the secret, or set the secret again: {set}"),
        )
    });
    let missing = matching(|secret| (1..secret.wanted).contains(&secret.copies)).map(|(names, set)| {
        let what = format!("a copy of the secret {names} is missing");
        let fix = format!(
            "wait for the mesh to copy the secret; if it was set on a node of an older release, upgrade \
             that node or set it again here: {set}"
        );
        Finding::warning("secret-copies", what, fix)
    });
    let revoked = matching(|secret| secret.revoked.is_some()).map(|(names, set)| {
        let what =
            format!("the secret {names} is withheld from workloads, because the key that set it was revoked");
        Finding::warning("secret-revoked", what, format!("set the secret again: {set}"))
    });
    [lost, missing, revoked].into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_model::PublicKey;

    #[test]
    fn secrets_are_reported_by_their_copies_and_their_key() {
        let codes = |copies, wanted, revoked| {
            let secret = SecretCopies {
                name: "db".to_owned(),
                copies,
                wanted,
                nodes: Vec::new(),
                revoked,
                requires: Default::default(),
            };
            secret_findings(&[secret]).into_iter().map(|finding| finding.code).collect::<Vec<_>>()
        };
        assert_eq!(codes(1, 1, None), [""; 0]);
        assert_eq!(codes(2, 3, None), ["secret-copies"]);
        assert_eq!(codes(0, 3, None), ["secret-lost"]);
        assert_eq!(codes(3, 3, Some(PublicKey([1; 32]))), ["secret-revoked"]);
    }
}
