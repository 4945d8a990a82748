//! Checks this node's identity: its key, its certificate, and whether another process uses the same key.

use orbweave_api::finding::Finding;
use orbweave_model::{NodeId, Wall};
use orbweave_trust::{Certificate, CertificateError};

const REJOIN_ADVICE: &str = "create a ticket with `orbweave ticket create` on a member, then here, with the node's previous name: \
     orbweave join TICKET --name NAME -d";
const CERTIFICATE_RENEWAL_ADVICE: &str = "start the node that holds admission.key (`orbweave up -d` there), or restore the link to it: \
     this node then gets a new certificate automatically. Until then it works only with the nodes of its own zone";

/// Reports a duplicate identity: another process, which started earlier, uses this node's key. Only a running
/// node can detect this. Before startup, a duplicate on the same machine shows up only as a port that is in
/// use.
pub fn twin(started_at: Wall) -> Finding {
    let what = format!(
        "another process has been running with this node's key since {started_at} UTC: one of the two is a copy \
         (a cloned disk, a restored backup)"
    );
    Finding::error(
        "twin",
        what,
        "on the cloned or restored node, with a new ticket: orbweave down && orbweave join TICKET --new-key \
         --name NAME -d",
    )
}

/// Converts the result of verifying this node's certificate into a finding.
pub fn certificate(node: NodeId, verified: &Result<Certificate, CertificateError>, now: Wall) -> Finding {
    match verified {
        Ok(own) if own.node != node => {
            let what = format!(
                "the certificate belongs to node {}, but the key belongs to node {}",
                own.node.short(),
                node.short()
            );
            Finding::error("certificate", what, REJOIN_ADVICE)
        }
        Ok(own) => check_renewal(own, now),
        Err(CertificateError::Expired { certificate }) => {
            let what =
                format!("the certificate of {} expired on {} UTC", certificate.name, certificate.expires);
            Finding::error("certificate", what, CERTIFICATE_RENEWAL_ADVICE)
        }
        Err(error @ CertificateError::NotYetValid { .. }) => {
            Finding::error("certificate", error.to_string(), super::clock::way_to_set())
        }
        Err(error) => Finding::error("certificate", error.to_string(), REJOIN_ADVICE),
    }
}

/// Warns if renewal is overdue. Renewal starts halfway through the certificate's lifetime, and is overdue
/// when only a quarter remains.
fn check_renewal(own: &Certificate, now: Wall) -> Finding {
    let (from, until) = (own.renew_from(), own.expires);
    let overdue_at = Wall(from.0 + until.0.saturating_sub(from.0) / 2);
    if now < overdue_at {
        let what = format!(
            "the certificate of {} is valid until {until} UTC; a node with admission.key renews it after \
             {from}",
            own.name
        );
        return Finding::ok("certificate", what);
    }
    let what = format!(
        "the certificate of {} expires on {until} UTC, and has been due for renewal since {from}",
        own.name
    );
    Finding::warning("certificate", what, CERTIFICATE_RENEWAL_ADVICE)
}

/// Reports that a state directory has no mesh membership. If `has_key` is set, the node was a member but has
/// lost the files listed in `missing`. Otherwise it never joined a mesh.
pub fn no_member(dir: &str, missing: &[&str], has_key: bool) -> Finding {
    if has_key {
        let what = format!("{dir} lacks {}: the node has lost its mesh membership", missing.join(" and "));
        return Finding::error("member", what, REJOIN_ADVICE);
    }
    let fix = "create a mesh with `orbweave init NAME`, or join one: orbweave join TICKET -d";
    Finding::error("member", format!("{dir} belongs to no mesh"), fix)
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_api::finding::Level;
    use orbweave_model::{MeshId, PublicKey};

    const DAY: u64 = 86_400_000;

    fn own_certificate() -> Certificate {
        Certificate {
            mesh: MeshId([1; 32]),
            node: NodeId([2; 32]),
            name: "a".to_owned(),
            issuer: PublicKey([3; 32]),
            not_before: Wall(0),
            expires: Wall(100 * DAY),
            serial: 1,
        }
    }

    #[test]
    fn certificate_is_checked_for_validity_period_and_node() {
        let at = |day: u64| certificate(NodeId([2; 32]), &Ok(own_certificate()), Wall(day * DAY)).level;
        assert_eq!([10, 60, 74, 76].map(at), [Level::Ok, Level::Ok, Level::Ok, Level::Warning]);
        let other = certificate(NodeId([9; 32]), &Ok(own_certificate()), Wall(DAY));
        assert!(other.level == Level::Error && other.fix.unwrap().contains("orbweave join TICKET"));
        let expired = Err(CertificateError::Expired { certificate: Box::new(own_certificate()) });
        let found = certificate(NodeId([2; 32]), &expired, Wall(101 * DAY));
        assert!(found.what.ends_with("expired on 1970-04-11 00:00:00 UTC"), "{}", found.what);
        assert!(found.fix.unwrap().contains("admission.key"));
    }

    #[test]
    fn lost_certificate_is_distinguished_from_a_node_that_never_joined() {
        let lost = no_member("/s", &["certificate"], true);
        assert_eq!(lost.what, "/s lacks certificate: the node has lost its mesh membership");
        assert!(no_member("/s", &["genesis", "certificate"], false).fix.unwrap().contains("orbweave init"));
        assert!(twin(Wall(0)).fix.unwrap().ends_with("orbweave join TICKET --new-key --name NAME -d"));
    }
}
