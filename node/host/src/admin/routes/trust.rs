//! Admin routes that report the effects of revoking a key, and the copies and changes of secrets.

use crate::clock::MeshClock;
use crate::inbox::ActorHandle;
use crate::secrets::{self, SecretsHandle};
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::routing::get;
use axum::{Json, Router};
use orbweave_api::error::ApiError;
use orbweave_api::secret::{SecretChanges, SecretCopies};
use orbweave_api::trust::{Dependent, DependentKind, KeyReport};
use orbweave_core::Node;
use orbweave_core::secrets::Secret;
use orbweave_core::sites::Deviation;
use orbweave_model::uses::SharedStoreName;
use orbweave_model::{PublicKey, Wall};
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::{Authority, Release, Roles, Strict};

pub fn read_routes(actor: ActorHandle, clock: MeshClock, secrets: SecretsHandle) -> Router {
    Router::new()
        .route("/v1/secrets/changes", get(list_secret_changes).with_state(actor.clone()))
        .route("/v1/keys/{key}", get(get_key_report).with_state((actor, clock)))
        .route("/v1/secrets/copies", get(list_secret_copies).with_state(secrets))
}

async fn list_secret_copies(State(handle): State<SecretsHandle>) -> Json<Vec<SecretCopies>> {
    Json(secrets::recount_secret_copies(&handle).await)
}

async fn list_secret_changes(State(actor): State<ActorHandle>) -> Result<Json<Vec<SecretChanges>>, ApiError> {
    let changes = actor.query_node(secrets::list_secret_changes).await;
    changes.map(Json).ok_or_else(|| ApiError::unavailable("the node is stopping"))
}

async fn get_key_report(
    State((actor, clock)): State<(ActorHandle, MeshClock)>,
    key: Result<Path<String>, PathRejection>,
) -> Result<Json<KeyReport>, ApiError> {
    let Path(key) = key.map_err(|e| ApiError::bad_request(e.body_text()))?;
    let key = key.parse::<PublicKey>().map_err(|e| ApiError::bad_request(e.to_string()))?;
    let now = clock.corrected_wall_time();
    let report = actor.query_node(move |node| RevocationAnalysis::new(node, key).build_key_report(now)).await;
    report.map(Json).ok_or_else(|| ApiError::unavailable("the node is stopping"))
}

/// An analysis of the effects of revoking a key, whether the revocation is planned or has already happened.
struct RevocationAnalysis<'a> {
    node: &'a Node,
    revoked_key: PublicKey,
    authority_after_revocation: Authority,
}

impl<'a> RevocationAnalysis<'a> {
    fn new(node: &'a Node, key: PublicKey) -> Self {
        Self { node, revoked_key: key, authority_after_revocation: node.authority().preview_revocation(key) }
    }

    /// Returns whether `key` loses `role` through the revocation. It does if `key` itself is revoked, or if
    /// the revoked key is the root key that signed its delegation.
    fn removes_role(&self, key: &PublicKey, role: Roles, name: &str) -> bool {
        let is_delegate = || {
            let authority = self.node.authority();
            authority.genesis().roots.contains(&self.revoked_key) && !authority.is_revoked(key)
        };
        let mut grants = self.authority_after_revocation.access().grants_of(key).iter();
        let is_invited = grants.any(|grant| grant.issuer == Some(self.revoked_key));
        !self.authority_after_revocation.was_entrusted_with(key, role, name)
            && (*key == self.revoked_key || is_invited || is_delegate())
    }

    fn build_key_report(&self, now: Wall) -> KeyReport {
        let records = self.node.effective_records().into_iter();
        let mut dependents: Vec<Dependent> =
            records.filter_map(|record| self.describe_affected_record(record)).collect();
        dependents.sort_by_key(|dependent| dependent.kind);
        let keys = |role| {
            self.authority_after_revocation
                .keys_with_roles()
                .into_iter()
                .filter(|key| self.authority_after_revocation.may(key, role, now))
                .collect()
        };
        let certified = self.node.member_certificates().filter(|c| {
            [Roles::ADMIT, Roles::ADMIT_TO_ZONE].iter().any(|role| self.removes_role(&c.issuer, *role, ""))
        });
        let (authority, id) = (self.node.authority(), self.revoked_key.to_string());
        let is_revoked = authority.is_revoked(&self.revoked_key);
        let is_known = is_revoked
            || authority.keys_with_roles().contains(&self.revoked_key)
            || authority.genesis().roots.contains(&self.revoked_key)
            || self
                .node
                .records()
                .any(|record| record.id().author == self.revoked_key || record.id().key == id);
        KeyReport {
            is_unknown: !is_known,
            is_revoked,
            dependents,
            certified_nodes: certified.map(|certificate| certificate.name.clone()).collect(),
            operators: keys(Roles::OPERATE),
            publishers: keys(Roles::PUBLISH),
            admitters: keys(Roles::ADMIT),
        }
    }

    fn describe_affected_record(&self, record: &Record) -> Option<Dependent> {
        let id = record.id();
        let role = if id.kind == RecordKind::QUOTA { Roles::ADMIT } else { Roles::OPERATE };
        let name = orbweave_core::scope::subject(record).unwrap_or_default();
        let mut authors = orbweave_core::scope::author_before_restore(record).into_iter().chain([id.author]);
        let mut dependent = Dependent {
            kind: DependentKind::Quota,
            name: id.key.clone(),
            record_key: id.key.clone(),
            signed_ms: record.hlc().wall.0,
            body: if id.kind == RecordKind::WORKLOAD { Vec::new() } else { record.body().to_vec() },
            as_author: authors.any(|author| self.removes_role(&author, role, &name)),
            as_publisher: false,
            is_stopped: false,
            has_data: false,
            used_by: Vec::new(),
        };
        let stopped_by = match id.kind {
            RecordKind::WORKLOAD => self.fill_workload_details(&mut dependent)?,
            RecordKind::SECRET => {
                let (secret, revoked) = Secret::decode_including_withheld(record.body()).ok()?;
                dependent.kind = secret.hash.map_or(DependentKind::DeletedSecret, |_| DependentKind::Secret);
                let users = self.node.secrets().users(&id.key);
                dependent.used_by = users.map(|(workload, _)| workload.to_string()).collect();
                revoked
            }
            RecordKind::CORDON => {
                (dependent.kind, dependent.name) = match orbweave_core::schedules::Schedule::of(record) {
                    Some(of) if of.plan.is_some() => {
                        let release =
                            of.plan.as_ref().and_then(|plan| Release::read(&plan.job.release, &Strict).ok());
                        dependent.as_publisher = release.is_some_and(|release| {
                            self.removes_role(&release.publisher, Roles::PUBLISH, of.name.as_str())
                        });
                        (DependentKind::Schedule, of.name.to_string())
                    }
                    Some(of) => (DependentKind::DeletedSchedule, of.name.to_string()),
                    None => (DependentKind::Cordon, self.node.name(id.key.parse().ok()?)),
                };
                None
            }
            RecordKind::SITE_POLICY => {
                dependent.kind = DependentKind::SitePolicy;
                None
            }
            RecordKind::DEVIATION => {
                let revision = Deviation::decode(record.body()).ok()?.revision;
                dependent.kind =
                    revision.as_ref().map_or(DependentKind::EndedDeviation, |_| DependentKind::Deviation);
                dependent.as_publisher = revision.is_some_and(|of| self.invalidates_release(&of.release));
                None
            }
            _ => None,
        };
        dependent.is_stopped = stopped_by.is_some();
        let is_stopped_by_key = stopped_by.is_some_and(|key| self.removes_role(&key, Roles::ALL, &name));
        (dependent.as_author || dependent.as_publisher || is_stopped_by_key).then_some(dependent)
    }

    fn invalidates_release(&self, release: &[u8]) -> bool {
        Release::read(release, &Strict).is_ok_and(|stated| {
            let loses = |key: &PublicKey, name: &str| self.removes_role(key, Roles::PUBLISH, name);
            loses(&stated.publisher, &stated.name)
                || stated.part_publishers().any(|(part, key)| loses(&key, part) && loses(&key, &stated.name))
        })
    }

    /// Fills in the workload details of `dependent`. Returns `None` if the workload is unknown. Otherwise the
    /// inner value is the revoked key that caused the workload to stop, if any.
    fn fill_workload_details(&self, dependent: &mut Dependent) -> Option<Option<PublicKey>> {
        let name = dependent.record_key.parse().ok()?;
        let spec = self.node.workload(&name)?.spec;
        dependent.name = SharedStoreName::format_workload_or_store_name(&name);
        dependent.has_data = self.node.workload_has_data(&name);
        dependent.kind = match (spec.deleted, dependent.has_data) {
            (false, _) => DependentKind::Workload,
            (true, true) => DependentKind::KeptData,
            (true, false) => DependentKind::DeletedWorkload,
        };
        let is_lost = |release: &[u8]| self.invalidates_release(release);
        // After a rollback the previous revision runs.
        let has_failed = self.node.progress(&name).is_some_and(|progress| progress.failed.is_some());
        let previous = spec.rollout.as_ref().and_then(|rollout| rollout.previous.as_ref());
        dependent.as_publisher = is_lost(&spec.release)
            || spec.original_before_revocation().is_some_and(|before| is_lost(&before.release))
            || (has_failed && previous.is_some_and(|previous| is_lost(&previous.release)));
        Some(spec.revoked_key_causing_stop())
    }
}
