//! Manages the mesh's secrets on this node: [stores](keyring) their values, and [fetches and
//! serves](exchange) them. The decisions are made in [`orbweave_core::secrets`].

mod copies;
mod exchange;
mod keyring;

pub use copies::{
    export_secret, list_cached_secret_copies, list_secret_copies, recount_secret_copies, secrets_at_risk,
};
pub use exchange::serve;
pub use keyring::Keyring;

use crate::inbox::{ActorHandle, SubmitError};
use futures::{StreamExt, stream};
use keyring::{DesiredSecret, SecretValue};
use orbweave_api::ApiError;
use orbweave_api::secret::{SecretChangeView, SecretChanges, SecretView, SetSecret};
use orbweave_core::Node;
use orbweave_core::secrets::changes::SecretChange;
use orbweave_core::secrets::{Secret, StoredSecret};
use orbweave_failure::Failure;
use orbweave_model::uses::Uses;
use orbweave_model::{Backoff, Hash, Wall, WorkloadName};
use orbweave_net::Net;
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::Strict;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The start of a value that holds the keys of a certificate. No workload gets such a value, whatever its record says.
pub const CERTIFICATE_KEYS_PREFIX: &str = "orbweave certificate keys\n";
/// Initial and maximum delay between attempts to fetch a secret's value, with exponential backoff.
const SECRET_FETCH_BACKOFF: Backoff =
    Backoff { initial_delay: Duration::from_millis(50), max_delay: Duration::from_secs(5) };
/// The same in a leaf, where each attempt crosses the uplink.
const LEAF_FETCH_BACKOFF: Backoff = Backoff { max_delay: Duration::from_secs(60), ..SECRET_FETCH_BACKOFF };
/// Minimum interval between scans of the secret records. Each change of the route table triggers a scan, so
/// this limits their rate.
const SECRET_RECORD_SCAN_INTERVAL_MIN: Duration = Duration::from_millis(50);
/// Maximum time that a replica or task waits for its secrets before it fails.
const SECRET_WAIT_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum number of secret values that are fetched concurrently.
const CONCURRENT_FETCHES_MAX: usize = 8;

/// The node's keyring of secret values, with the actor and network handles needed to fetch missing values.
#[derive(Clone)]
pub struct SecretsHandle {
    pub actor: ActorHandle,
    pub net: Net,
    pub keyring: Keyring,
}

/// Keeps the keyring consistent with the secret records until the node stops.
pub async fn maintain_keyring(handle: SecretsHandle, route_changes: watch::Receiver<u64>) {
    tokio::select! {
        () = watch_secret_records(&handle, route_changes) => {}
        _ = copies::maintain_copies(&handle) => {}
    }
}

async fn watch_secret_records(handle: &SecretsHandle, mut changes: watch::Receiver<u64>) {
    let (mut fetching, mut task) = (BTreeMap::new(), JoinSet::new());
    while sync_keyring(handle).await.is_some() {
        let missing = handle.keyring.missing_secrets();
        // Restart the fetch task only if another value is missing, not because a value has arrived.
        if missing.iter().any(|(name, hash)| fetching.get(name) != Some(hash)) {
            task.shutdown().await;
            task.spawn(fetch_missing_secrets(handle.clone()));
        }
        fetching = missing;
        sleep(SECRET_RECORD_SCAN_INTERVAL_MIN).await;
        tokio::select! {
            _ = changes.changed() => {}
            () = handle.actor.wait_until_stopped() => return,
        }
    }
}

/// Updates the keyring from the current records. Returns `None` if the node has stopped.
async fn sync_keyring(handle: &SecretsHandle) -> Option<()> {
    let _guard = handle.keyring.lock_updates().await;
    let wanted = |node: &Node| {
        let wanted =
            |StoredSecret { name, secret, signed_at: signed, retention: keep, revoked_key: revoked }| {
                (
                    name.to_owned(),
                    DesiredSecret {
                        signed_at: signed,
                        value_hash: secret.hash,
                        retention: keep,
                        is_withheld: revoked.is_some() || !node.secrets().may_hold(name),
                    },
                )
            };
        node.secrets().stored_secrets().map(wanted).collect()
    };
    handle.keyring.apply_desired_state(handle.actor.query_node(wanted).await?).await;
    Some(())
}

async fn fetch_missing_secrets(handle: SecretsHandle) {
    for attempt in 0..u32::MAX {
        let missing = handle.keyring.missing_secrets();
        if missing.is_empty() {
            return;
        }
        let fetch = |name| fetch_into_keyring(&handle, name, attempt, None);
        stream::iter(missing.into_keys()).for_each_concurrent(CONCURRENT_FETCHES_MAX, fetch).await;
        let is_in_leaf = handle.actor.query_node(|node| node.uplink_report().is_some()).await == Some(true);
        sleep(if is_in_leaf {
            LEAF_FETCH_BACKOFF.delay_after_failures(attempt / 4)
        } else {
            retry_delay(attempt)
        })
        .await;
    }
}

async fn fetch_into_keyring(handle: &SecretsHandle, name: String, attempt: u32, job: Option<WorkloadName>) {
    if let Some(value) = exchange::fetch_secret(handle, name, attempt, job).await {
        handle.keyring.add(value);
        sync_keyring(handle).await;
    }
}

fn retry_delay(attempt: u32) -> Duration {
    SECRET_FETCH_BACKOFF.delay_after_failures(attempt / 2)
}

/// Waits for the secrets that a replica reads. The secrets are retained until the returned guard is dropped,
/// even if the workload is deleted.
pub async fn acquire_replica_secrets(
    handle: &SecretsHandle,
    uses: &Uses,
) -> Result<impl Sized + use<>, String> {
    for name in uses.secrets.keys() {
        handle.keyring.wait_for_secret(name, SECRET_WAIT_TIMEOUT).await?;
    }
    Ok(uses.secret_names().map(|name| handle.keyring.pin(name)).collect::<Vec<_>>())
}

/// Fetches the secrets of a job. The secrets stay in memory until the returned guard is dropped.
pub async fn acquire_job_secrets(
    handle: &SecretsHandle,
    job: &WorkloadName,
    uses: &Uses,
) -> Result<impl Sized + use<>, String> {
    let keyring = &handle.keyring;
    let pins: Vec<_> = uses.secret_names().map(|name| keyring.pin(name)).collect();
    for name in uses.secret_names() {
        sync_keyring(handle).await;
        // A provider's login is optional, because it may come from a file on this node.
        let is_required = uses.secrets.contains_key(name);
        let fetching = async {
            for attempt in
                (0..u32::MAX).take_while(|_| !keyring.has_newest_value(name).unwrap_or(!is_required))
            {
                sleep(attempt.checked_sub(1).map_or(Duration::ZERO, retry_delay)).await;
                fetch_into_keyring(handle, name.clone(), attempt, Some(job.clone())).await;
            }
        };
        if timeout(SECRET_WAIT_TIMEOUT, fetching).await.is_err() && is_required {
            keyring.wait_for_secret(name, Duration::ZERO).await?;
        }
    }
    Ok(pins)
}

/// Sets a secret from its value and its signed record. Persists the value before any other node receives the
/// record.
pub async fn set_secret(
    handle: &SecretsHandle,
    SetSecret { record, salted }: SetSecret,
) -> Result<(), ApiError> {
    let opened = Record::open(&record, handle.actor.mesh_id(), &Strict)
        .map_err(|e| ApiError::refused(e.to_string()))?;
    let secret = Secret::decode(opened.body()).ok().filter(|secret| secret.origin == handle.actor.id());
    let version = secret.as_ref().map_or(0, |secret| secret.version);
    let value = secret
        .filter(|_| opened.id().kind == RecordKind::SECRET)
        .and_then(|secret| {
            SecretValue::new(opened.id().key.clone(), opened.hlc().wall, secret.hash?, salted.into())
        })
        .ok_or_else(|| {
            ApiError::refused(
                "the secret's signed record does not match the submitted value, or was signed for \
                 submission to a different node",
            )
        })?;
    let (keyring, name) = (&handle.keyring, value.name.clone());
    let guard = keyring.lock_updates().await;
    let known = handle.actor.query_node(move |node| node.secrets().get(&name)).await.flatten();
    if known.is_some_and(|(known, _)| known.version >= version) {
        return Err(ApiError::refused("another request changed the secret at the same time")
            .fix("set the secret again"));
    }
    keyring
        .save(&value)
        .await
        .map_err(|why| ApiError::unavailable(why.to_string()).fix("see `orbweave doctor`"))?;
    let hash = value.hash;
    keyring.add(value);
    if let Err(error) = handle.actor.submit_record(record).await {
        if matches!(error, SubmitError::Refused(_)) {
            keyring.remove(hash).await;
        }
        return Err(error.into());
    }
    drop(guard);
    sync_keyring(handle).await;
    Ok(())
}

/// Returns all secrets, without their values.
pub async fn list_secrets(handle: &SecretsHandle) -> Vec<SecretView> {
    let keyring = handle.keyring.clone();
    let list = move |node: &Node| {
        let secrets = node.secrets();
        let view = |name: &str| {
            let (secret, changed) = secrets.get(name)?;
            Some(SecretView {
                name: name.to_owned(),
                version: secret.version,
                deleted: secret.hash.is_none(),
                changed_ms: changed.0,
                set_on: node.name(secret.origin),
                here: keyring.has_newest_value(name) == Some(true),
                used_by: secrets.users(name).map(|(workload, _)| workload.clone()).collect(),
            })
        };
        secrets.names().into_iter().filter_map(view).collect()
    };
    handle.actor.query_node(list).await.unwrap_or_default()
}

/// Returns the lost changes of each secret, and what its next change needs.
pub fn list_secret_changes(node: &Node) -> Vec<SecretChanges> {
    let mut lost: BTreeMap<_, _> = node.secrets().conflicts().map(|of| (of.name, of.lost)).collect();
    let view = |name: &str| {
        let (next_version, lineage) = node.next_secret_change(name);
        SecretChanges {
            name: name.to_owned(),
            lost: lost.remove(name).iter().flatten().map(|change| change_view(node, change)).collect(),
            next_version,
            next_lineage: data_encoding::BASE64.encode(&lineage),
        }
    };
    node.secrets().names().into_iter().map(view).collect()
}

pub fn change_view(node: &Node, change: &SecretChange) -> SecretChangeView {
    SecretChangeView {
        version: change.version,
        deleted: change.is_deletion,
        changed_ms: change.signed_at.0,
        set_on: node.name(change.origin),
    }
}

impl Keyring {
    /// Stores a value from a backup.
    pub async fn restore(&self, name: String, signed_at: Wall, salted: Vec<u8>) -> Result<(), Failure> {
        let failed = |why: String| Failure::new(format!("cannot restore the secret {name}: {why}"));
        let value = SecretValue::new(name.clone(), signed_at, Hash::of(&salted), salted.into());
        self.save(&value.ok_or_else(|| failed("its value is malformed".to_owned()))?)
            .await
            .map_err(|why| failed(why.to_string()))
    }
}
