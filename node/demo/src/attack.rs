//! Attempts to deploy two forgeries that must not run: a component that was altered after signing, and an
//! unsigned one.
//!
//! The attempts use the real operator key, so they test each node's own verification of releases, not the
//! permission to deploy. The forgeries bypass the command line and go directly to each node, as an attacker's
//! would.

use super::assets::{COMPONENT_VERSION, SEA_WATCH_COMPONENT};
use super::error::DemoError;
use super::fleet::{Fleet, NodeProcess};
use super::timeline::{Timeline, now_ms};
use bytes::Bytes;
use orbweave_api::ClientError;
use orbweave_api::types::{BlobResponse, InstanceView, Status};
use orbweave_core::workload::WorkloadSpec;
use orbweave_dir::KeyFile;
use orbweave_model::{Hash, Hlc, Wall};
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::{ReleaseStatement, SecretKey};
use sha2::{Digest, Sha256};
use std::time::Duration;
use tokio::time::sleep;

/// The results of submitting the two forged releases (one tampered, one unsigned) to the nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ForgeryResults {
    /// Number of forgeries submitted, summed over all nodes.
    pub submitted_count: u64,
    /// Number of forgeries rejected for the expected reason.
    pub rejected_count: u64,
    /// Number of times that a node listed a replica of a forged component. It must be zero, because such a
    /// component must never run.
    pub forged_replica_count: u64,
    /// Whether every node rejected the altered component.
    pub all_nodes_rejected_tampered_component: bool,
    /// Whether every node rejected the unsigned component.
    pub all_nodes_rejected_unsigned_component: bool,
}

/// Time to wait after submitting the forged releases before checking that no node runs them.
const FORGED_REPLICA_CHECK_DELAY: Duration = Duration::from_secs(1);

/// Submits a tampered and an unsigned release to every healthy node, then checks that no node lists a replica
/// of either. Prints each node's response to `timeline`, if given.
pub async fn submit_forgeries(
    fleet: &Fleet,
    timeline: Option<&Timeline>,
) -> Result<ForgeryResults, DemoError> {
    let Some(founder) = fleet.nodes.first() else { return Ok(ForgeryResults::default()) };
    let publisher = founder.state_dir.read_key(KeyFile::Publisher)?;
    let operator = founder.state_dir.read_key(KeyFile::Operator)?;
    let altered = tampered_component();
    // One bit of the component is flipped, and the release is patched with the new hashes, but keeps its old
    // signature.
    let genuine = release_statement(SEA_WATCH_COMPONENT, "tampered", &publisher).sign(&publisher);
    let forged = replace_component_hashes(&genuine, SEA_WATCH_COMPONENT, &altered);
    let unsigned = release_statement(SEA_WATCH_COMPONENT, "unsigned", &publisher).unsigned();
    let report = |text: String| timeline.into_iter().for_each(|timeline| timeline.print_line(&text));

    let mut refusals = ForgeryResults {
        all_nodes_rejected_tampered_component: true,
        all_nodes_rejected_unsigned_component: true,
        ..ForgeryResults::default()
    };
    let forgeries = [("tampered", forged, "wrongly signed"), ("unsigned", unsigned, "unsigned")];
    for (_, node) in fleet.healthy_nodes() {
        upload_component(node, &altered).await?;
        for (name, release, reason) in &forgeries {
            let rejection = submit_workload(node, &operator, name, release.clone()).await?;
            let is_refused = rejection.as_ref().is_some_and(|rejection| rejection.contains(reason));
            report(match rejection {
                Some(rejection) => {
                    format!("{} rejected the {name} component: {}", node.name, first_line(&rejection))
                }
                None => format!("{} ACCEPTED the {name} component", node.name),
            });
            refusals.submitted_count += 1;
            refusals.record_outcome(name, is_refused);
        }
    }

    sleep(FORGED_REPLICA_CHECK_DELAY).await;
    for (_, node) in fleet.healthy_nodes() {
        let instances: Vec<InstanceView> =
            node.client.get("/v1/instances").await.map_err(DemoError::api(node.name))?;
        for (name, ..) in &forgeries {
            if instances.iter().any(|i| i.workload.as_str() == *name) {
                report(format!("{} lists a replica of the {name} component, which must not run", node.name));
                refusals.forged_replica_count += 1;
                refusals.record_outcome(name, false);
            }
        }
    }
    Ok(refusals)
}

impl ForgeryResults {
    fn record_outcome(&mut self, name: &str, is_refused: bool) {
        self.rejected_count += u64::from(is_refused);
        let all = if name == "tampered" {
            &mut self.all_nodes_rejected_tampered_component
        } else {
            &mut self.all_nodes_rejected_unsigned_component
        };
        *all &= is_refused;
    }
}

/// Returns the component with one bit of its middle byte flipped.
fn tampered_component() -> Vec<u8> {
    let mut bytes = SEA_WATCH_COMPONENT.to_vec();
    let middle = bytes.len() / 2;
    if let Some(byte) = bytes.get_mut(middle) {
        *byte ^= 1;
    }
    bytes
}

fn sha256(bytes: &[u8]) -> [u8; 32] {
    Sha256::digest(bytes).into()
}

fn release_statement(component: &[u8], name: &str, publisher: &SecretKey) -> ReleaseStatement {
    let now = Wall(now_ms());
    ReleaseStatement {
        name: name.to_owned(),
        version: COMPONENT_VERSION.to_owned(),
        blake3: Hash::of(component),
        sha256: sha256(component),
        size: component.len() as u64,
        imports: Vec::new(),
        exports: Vec::new(),
        publisher: publisher.public(),
        not_before: now - Duration::from_secs(60),
        expires: now + Duration::from_secs(3_600),
        sequence: now.0,
        mesh: None,
    }
}

/// Returns `release` with the hashes of the component `from` replaced by those of `to`.
fn replace_component_hashes(release: &[u8], from: &[u8], to: &[u8]) -> Vec<u8> {
    let release = replace_hash(release, Hash::of(from).as_bytes(), Hash::of(to).as_bytes());
    replace_hash(&release, &sha256(from), &sha256(to))
}

fn replace_hash(bytes: &[u8], from: &[u8; 32], to: &[u8; 32]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    if let Some(at) = bytes.windows(32).position(|window| window == from)
        && let Some(place) = bytes.get_mut(at..at + 32)
    {
        place.copy_from_slice(to);
    }
    bytes
}

async fn upload_component(node: &NodeProcess, component: &[u8]) -> Result<(), DemoError> {
    let response = node.client.post_bytes("/v1/blobs", Bytes::copy_from_slice(component)).await;
    let response = response.map_err(DemoError::api(node.name))?;
    let _: BlobResponse = serde_json::from_slice(&response)
        .map_err(|e| DemoError::api(node.name)(ClientError::Malformed(e.to_string())))?;
    Ok(())
}

/// Submits a workload that uses `release` to a node. Returns the node's error message, or `None` if the node
/// accepts the workload.
async fn submit_workload(
    node: &NodeProcess,
    operator: &SecretKey,
    name: &str,
    release: Vec<u8>,
) -> Result<Option<String>, DemoError> {
    let status: Status = node.client.get("/v1/status").await.map_err(DemoError::api(node.name))?;
    let spec = WorkloadSpec { deleted: false, release, replicas: 1, ..WorkloadSpec::deletion(1) };
    let hlc = Hlc { wall: Wall(now_ms()), count: 0 };
    let record = Record::sign(operator, status.mesh, RecordKind::WORKLOAD, name, hlc, spec.encode());
    match node.client.post_bytes("/v1/records", record.into()).await {
        Ok(_) => Ok(None),
        Err(ClientError::Refused(refused)) => Ok(Some(refused.error)),
        Err(error) => Err(DemoError::api(node.name)(error)),
    }
}

fn first_line(text: &str) -> &str {
    text.lines().next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_forged_release_names_the_altered_component_under_the_old_signature() {
        let publisher = SecretKey::from_bytes([3; 32]);
        let (honest_component, other) = (&b"honest"[..], &b"other!"[..]);
        let genuine = release_statement(honest_component, "tampered", &publisher).sign(&publisher);
        let forged = replace_component_hashes(&genuine, honest_component, other);
        assert_eq!(forged.len(), genuine.len());
        assert!(forged.windows(32).any(|w| w == Hash::of(other).as_bytes()));
        assert!(forged.windows(32).any(|w| w == sha256(other)));
        assert!(!forged.windows(32).any(|w| w == Hash::of(honest_component).as_bytes()));
        assert_eq!(forged[forged.len() - 64..], genuine[genuine.len() - 64..], "the signature stays");
    }

    #[test]
    fn the_altered_component_differs_in_one_bit() {
        let altered = tampered_component();
        let differ: u32 = altered.iter().zip(SEA_WATCH_COMPONENT).map(|(a, b)| (a ^ b).count_ones()).sum();
        assert_eq!((altered.len(), differ), (SEA_WATCH_COMPONENT.len(), 1));
    }
}
