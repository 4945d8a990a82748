//! Describes the certificates and their problems. Each finding starts with the certificate's name, by which it is
//! shown to the users of its namespace.

use super::{CertificatesHandle, LocalCertificate, version};
use data_encoding::BASE64;
use orbweave_api::certificate::{CertificateCondition as Condition, CertificateView, LocalCertificateUse};
use orbweave_api::finding::{Finding, format_names};
use orbweave_core::Node;
use orbweave_core::secrets::certificates::CertificateState;
use orbweave_model::{NodeId, Wall};
use std::collections::BTreeMap;
use std::time::Duration;

const ORDER_CODE: &str = "tls-order";
const EXPIRY_CODE: &str = "tls-expiry";
const UNSERVED_CODE: &str = "tls-unserved";
const EXPOSED_KEY_CODE: &str = "tls-key-exposed";
/// A certificate expires soon in the last sixth of its lifetime, and at most for this time.
const EXPIRY_NOTICE_MAX: Duration = Duration::from_secs(30 * 24 * 3_600);
/// Time that the keys may take to reach a node.
const KEY_ARRIVAL_TIME: Duration = Duration::from_secs(60);

impl CertificatesHandle {
    /// Lists the certificates.
    pub async fn views(&self) -> Vec<CertificateView> {
        let with_names = |node: &Node| {
            let with_names = |state: CertificateState| {
                let issuer = state.issued.as_ref().map(|issued| node.name(issued.node));
                (issuer, state.attempt.as_ref().map(|attempt| node.name(attempt.node)), state)
            };
            let all: Vec<_> = node.secrets().certificates().into_iter().map(with_names).collect();
            (if all.is_empty() { BTreeMap::new() } else { node.secrets().revoked_nodes() }, all)
        };
        let (revoked_nodes, all) = self.secrets.actor.query_node(with_names).await.unwrap_or_default();
        let (now, listener, local) =
            (self.clock.corrected_wall_time(), self.ingress.https_listener(), self.local());
        let view = |(ordered_by, attempted_by, state): (Option<String>, Option<String>, CertificateState)| {
            let (own, condition) = (local.get(&state.secret_name), condition(&state, now));
            let is_loaded =
                own.is_some_and(|own| own.served.is_some() && own.loaded == Some((version(&state), None)));
            let listen_error =
                listener.as_ref().and_then(|listener| listener.as_ref().err()).filter(|_| is_loaded);
            let problems = [
                order_problem(&state, &attempted_by.unwrap_or_default(), now),
                expiry_problem(&state, now),
                withholding_problem(&state),
                own.and_then(|own| local_problem(&state, own, listen_error)),
                exposure_problem(&state, &revoked_nodes),
            ];
            let attempt = state.attempt.as_ref();
            CertificateView {
                name: state.name().to_owned(),
                version: state.secret.version,
                directory: state.settings.acme.as_ref().map(|acme| acme.directory.clone()),
                state: condition,
                here: match is_loaded && matches!(listener, Some(Ok(_))) {
                    _ if !state.is_held_here || condition == Condition::Withheld => {
                        LocalCertificateUse::Excluded
                    }
                    true => LocalCertificateUse::Served,
                    false => LocalCertificateUse::Waiting,
                },
                expires_ms: state.validity().map(|validity| validity.ends.0),
                next_order_ms: state.next_order_at().map(|at| at.0),
                ordered_by,
                failed_orders: attempt.map_or(0, |last| last.number.saturating_sub(last.is_running.into())),
                error: attempt.and_then(|last| last.error.clone()),
                problems: problems.into_iter().flatten().collect(),
                record: BASE64.encode(&state.body),
                hosts: state.hosts,
                requires: state.requires,
            }
        };
        all.into_iter().map(view).collect()
    }

    /// Runs the health checks of the certificates.
    pub async fn findings(&self) -> Vec<Finding> {
        let of_view = |view: CertificateView| match view.expires_ms.filter(|_| view.problems.is_empty()) {
            Some(end) => {
                let subject = subject(&view.name, &view.hosts);
                vec![Finding::ok(EXPIRY_CODE, format!("{subject} is valid until {} UTC", Wall(end)))]
            }
            None => view.problems,
        };
        self.views().await.into_iter().flat_map(of_view).collect()
    }
}

fn subject(name: &str, hosts: &[String]) -> String {
    format!("{name} (the TLS certificate for {})", format_names(hosts))
}

fn condition(state: &CertificateState, now: Wall) -> Condition {
    match state.validity() {
        _ if state.is_withheld || state.hosts.is_empty() => Condition::Withheld,
        _ if state.is_progress_unknown => Condition::Unknown,
        _ if state.attempt.as_ref().is_some_and(|last| last.error.is_some()) => Condition::Failing,
        _ if state.renews_at().is_some_and(|at| at <= now || state.current().is_none()) => {
            Condition::Ordering
        }
        Some(validity) if validity.ends < now => Condition::Expired,
        _ if expiry_problem(state, now).is_some() => Condition::Expiring,
        _ => Condition::Valid,
    }
}

fn order_problem(state: &CertificateState, node: &str, now: Wall) -> Option<Finding> {
    let (name, next) = (state.name(), state.next_order_at()?);
    let subject = subject(name, &state.hosts);
    let verb = if state.issued.is_some() { "renewed" } else { "obtained" };
    if let Some(error) = state.attempt.as_ref().and_then(|last| last.error.as_ref()) {
        let cause = match error {
            _ if error.contains("--agree-tos") => "order it again with --agree-tos",
            _ if error.contains("UnknownIssuer") => {
                "for a private CA, order it again with its root in --ca-root"
            }
            _ => {
                "the nodes must reach the CA's directory, and port 80 of each host must lead to nodes of this release"
            }
        };
        let fix =
            format!("{cause}; the mesh tries again from {next} UTC, or after `orbweave cert renew {name}`");
        return Some(Finding::warning(
            ORDER_CODE,
            format!("{subject} could not be {verb} by {node}: {error}"),
            fix,
        ));
    }
    let what = format!("{subject} is due since {} UTC, but no node has {verb} it", state.renews_at()?);
    let fix = "start or reconnect a node that has its keys: see `orbweave secret ls -o json`";
    state.is_overdue(now).then(|| Finding::warning(ORDER_CODE, what, fix))
}

fn expiry_problem(state: &CertificateState, now: Wall) -> Option<Finding> {
    let (name, validity) = (state.name(), state.validity().filter(|_| !state.is_withheld)?);
    let verb = match validity.ends {
        end if end < now => "expired",
        end if end < now + EXPIRY_NOTICE_MAX.min(validity.length() / 6) => "expires",
        _ => return None,
    };
    let fix = match state.settings.acme {
        Some(_) => "see `orbweave cert ls` for why it is not renewed".to_owned(),
        None => format!("replace it with `orbweave cert add {name}`"),
    };
    let what = format!("{} {verb} on {} UTC", subject(name, &state.hosts), validity.ends);
    Some(Finding::warning(EXPIRY_CODE, what, fix))
}

fn withholding_problem(state: &CertificateState) -> Option<Finding> {
    let (name, all) = (state.name(), &state.settings.hosts);
    let lost: Vec<String> = all.iter().filter(|host| !state.hosts.contains(host)).cloned().collect();
    let why = match lost.is_empty() {
        _ if state.is_withheld => ", because the key that set it was revoked".to_owned(),
        false => format!(" for {}, which another namespace now owns", format_names(&lost)),
        true => return None,
    };
    let fix = format!("order or add it again, or run `orbweave cert rm {name}`");
    Some(Finding::warning(UNSERVED_CODE, format!("{} is not served{why}", subject(name, all)), fix))
}

fn exposure_problem(state: &CertificateState, revoked_nodes: &BTreeMap<NodeId, Wall>) -> Option<Finding> {
    let nodes: Vec<String> = state.revoked_holders(revoked_nodes).iter().map(|node| node.short()).collect();
    let (name, plural) = (state.name(), if nodes.len() > 1 { "s" } else { "" });
    let what = format!(
        "{} has a private key that the revoked node{plural} {} may have",
        subject(name, &state.hosts),
        format_names(&nodes)
    );
    let replace = match state.settings.acme {
        Some(_) => format!(
            "renewals keep the key: order the hosts under another name, run `orbweave cert rm {name}`,"
        ),
        None => format!("replace it with `orbweave cert add {name}` and a new key,"),
    };
    let fix = format!("{replace} and have the CA revoke the old certificate if the key may have been stolen");
    (!nodes.is_empty()).then(|| Finding::warning(EXPOSED_KEY_CODE, what, fix))
}

fn local_problem(
    state: &CertificateState,
    own: &LocalCertificate,
    listen_error: Option<&String>,
) -> Option<Finding> {
    let (why, fix) = match (own.lacks_keys_since, &own.loaded, listen_error) {
        (Some(since), ..) if since.elapsed() < KEY_ARRIVAL_TIME => return None,
        (Some(_), ..) => (
            "no reachable node has its keys",
            "start or reconnect a node that has them, or remove the certificate and order or add it again",
        ),
        (None, Some((loaded, Some(error))), _) if *loaded == version(state) => {
            (error.as_str(), "replace it with `orbweave cert renew` or `cert add`")
        }
        (.., Some(error)) => {
            (error.as_str(), "free the port, or restart the node with another --https-address")
        }
        _ => return None,
    };
    let what = format!("{} cannot be served by this node: {why}", subject(state.name(), &state.hosts));
    Some(Finding::warning(UNSERVED_CODE, what, fix))
}
