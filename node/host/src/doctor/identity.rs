//! Who this node is: its key, its certificate, and whether another process is the same.

use orbweave_api::finding::Finding;
use orbweave_model::{NodeId, Wall};
use orbweave_trust::{Certificate, CertificateError};

const JOIN_AGAIN: &str = "make a ticket with `orbweave ticket create` on a member, then here, with the name that it had: orbweave join TICKET --name NAME -d";
const RENEWER: &str = "start the node that holds admission.key (`orbweave up -d` there): this one then gets a new one by itself";

/// Another process has this node's key, and had it first. Only a running node can tell: before, a
/// copy on the same machine shows as a taken port.
pub fn twin(began: Wall) -> Finding {
    let what = format!(
        "another process runs under this node's key since {began} UTC: one of both is a copy (a cloned disk, a restored backup)"
    );
    Finding::error(
        "twin",
        what,
        "on the copy, with a new ticket: orbweave down && orbweave join TICKET --new-key --name NAME -d",
    )
}

/// What came of verifying this node's certificate.
pub fn certificate(node: NodeId, verified: &Result<Certificate, CertificateError>, now: Wall) -> Finding {
    match verified {
        Ok(own) if own.node != node => {
            let what = format!(
                "the certificate is that of node {}, and the key that of {}",
                own.node.short(),
                node.short()
            );
            Finding::error("certificate", what, JOIN_AGAIN)
        }
        Ok(own) => in_time(own, now),
        Err(CertificateError::Expired { certificate }) => {
            let what =
                format!("the certificate of {} has expired on {} UTC", certificate.name, certificate.expires);
            Finding::error("certificate", what, RENEWER)
        }
        Err(error @ CertificateError::NotYetValid { .. }) => {
            Finding::error("certificate", error.to_string(), super::clock::way_to_set())
        }
        Err(error) => Finding::error("certificate", error.to_string(), JOIN_AGAIN),
    }
}

/// It is renewed from half of its life on; with a quarter left nobody did so.
fn in_time(own: &Certificate, now: Wall) -> Finding {
    let (from, until) = (own.renew_from(), own.expires);
    let late = Wall(from.0 + until.0.saturating_sub(from.0) / 2);
    if now < late {
        let what = format!(
            "the certificate of {} holds until {until} UTC; from {from} on a node with admission.key renews it",
            own.name
        );
        return Finding::ok("certificate", what);
    }
    let what =
        format!("the certificate of {} ends on {until} UTC, and was to be renewed since {from}", own.name);
    Finding::warning("certificate", what, RENEWER)
}

/// What lies in the state directory of a node that belongs to no mesh, or does not any more.
pub fn no_member(dir: &str, missing: &[&str], has_key: bool) -> Finding {
    if has_key {
        let what = format!("{dir} lacks {}: the node has lost its mesh", missing.join(" and "));
        return Finding::error("member", what, JOIN_AGAIN);
    }
    let fix = "found a mesh with `orbweave init NAME`, or join one: orbweave join TICKET -d";
    Finding::error("member", format!("{dir} belongs to no mesh"), fix)
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_api::finding::Level;
    use orbweave_model::{MeshId, PublicKey};

    const DAY: u64 = 86_400_000;

    fn own() -> Certificate {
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
    fn a_certificate_is_judged_by_its_time_and_its_node() {
        let at = |day: u64| certificate(NodeId([2; 32]), &Ok(own()), Wall(day * DAY)).level;
        assert_eq!([10, 60, 74, 76].map(at), [Level::Ok, Level::Ok, Level::Ok, Level::Warning]);
        let other = certificate(NodeId([9; 32]), &Ok(own()), Wall(DAY));
        assert!(other.level == Level::Error && other.fix.unwrap().contains("orbweave join TICKET"));
        let expired = Err(CertificateError::Expired { certificate: Box::new(own()) });
        let found = certificate(NodeId([2; 32]), &expired, Wall(101 * DAY));
        assert!(found.what.ends_with("has expired on 1970-04-11 00:00:00 UTC"), "{}", found.what);
        assert!(found.fix.unwrap().contains("admission.key"));
    }

    #[test]
    fn a_lost_certificate_is_told_from_a_node_that_never_joined() {
        let lost = no_member("/s", &["certificate"], true);
        assert_eq!(lost.what, "/s lacks certificate: the node has lost its mesh");
        assert!(no_member("/s", &["genesis", "certificate"], false).fix.unwrap().contains("orbweave init"));
        assert!(twin(Wall(0)).fix.unwrap().ends_with("orbweave join TICKET --new-key --name NAME -d"));
    }
}
