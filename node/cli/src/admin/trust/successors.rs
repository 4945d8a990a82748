//! Signs replacements (successors) for the records that a revocation removes. Without a successor, an older
//! record would take effect, or there would be no record at all.

use super::submit_trust_statement;
use crate::args::trust::RevokeArgs;
use crate::client::workloads::{
    fetch_rollout, fetch_spec, fetch_workload_options, submit_workload_with_options,
};
use crate::signing::parts::publisher_entry;
use crate::{output, signing};
use orbweave_api::Client;
use orbweave_api::trust::{Dependent, DependentKind, KeyReport};
use orbweave_api::types::{RolloutState, Status};
use orbweave_core::lineage::with_lineage;
use orbweave_core::schedules::{Schedule, ScheduleChange};
use orbweave_core::secrets::Secret;
use orbweave_core::secrets::certificates::CertificateSettings;
use orbweave_core::sites::Deviation;
use orbweave_core::workload::WorkloadSpec;
use orbweave_dir::{StateDir, random_bytes};
use orbweave_failure::Failure;
use orbweave_model::{PublicKey, Wall, WorkloadName, wire};
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::{Release, ReleaseStatement, Roles, SecretKey, Strict, TrustStatement};
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// Validity period of the delegation to a temporary signing key. Records signed with that key stay valid
/// after the delegation expires.
const TEMPORARY_KEY_VALIDITY: Duration = Duration::from_secs(30 * 60);
/// Highest workload generation for which a replacement record is signed. A higher generation may be an
/// attempt by the revoked key's holder to exhaust the generation numbers.
const PLAUSIBLE_GENERATION_MAX: u64 = u32::MAX as u64;

/// The effect of a revocation on one record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    /// The workload or secret is signed again with the caller's keys, and keeps working.
    Resign,
    /// The workload stays listed and keeps its data, but runs nothing.
    Stop,
    /// Nodes keep the secret's value, but give it to no workload.
    Withhold,
    /// The record stays in effect.
    Keep,
}

impl Action {
    pub fn for_dependent(dependent: &Dependent, resign: bool) -> Self {
        match dependent.kind {
            DependentKind::Workload
            | DependentKind::Secret
            | DependentKind::Schedule
            | DependentKind::Deviation
                if resign =>
            {
                Self::Resign
            }
            DependentKind::Workload | DependentKind::Schedule | DependentKind::Deviation => Self::Stop,
            DependentKind::Secret => Self::Withhold,
            _ => Self::Keep,
        }
    }
}

/// Returns whether a schedule runs on behalf of the key that set it before a restore.
fn was_restored(dependent: &Dependent) -> bool {
    let plan = Schedule::decode(&dependent.body).and_then(|schedule| schedule.plan);
    plan.is_some_and(|plan| plan.job_options().author_before_restore.is_some())
}

/// The keys that sign replacements for the records that a revocation removes.
pub struct RecordReplacer<'a> {
    client: &'a Client,
    revoked_key: PublicKey,
    root_keys: &'a [&'a SecretKey],
    /// The caller's operator key, if it stays valid after the revocation. The same condition applies to
    /// `publisher_key` and `admission_key`.
    operator_key: Option<SecretKey>,
    publisher_key: Option<SecretKey>,
    admission_key: Option<SecretKey>,
    /// The publisher keys whose releases stay valid after the revocation.
    valid_publishers: Vec<PublicKey>,
    /// The timestamp that is used as the sequence number of every new release. All releases get the same
    /// number, because several workloads may share a release's name.
    new_release_timestamp: Wall,
}

impl<'a> RecordReplacer<'a> {
    /// Loads the signing keys. Fails if `--resign` or another flag needs a key that is missing or will not
    /// stay valid.
    pub fn new(
        client: &'a Client,
        dir: &StateDir,
        args: &RevokeArgs,
        report: &KeyReport,
        (revoked, roots): (PublicKey, &'a [&'a SecretKey]),
    ) -> Result<Self, Failure> {
        let valid = |key: Result<SecretKey, Failure>, keys: &[PublicKey], role: Roles, flag: &str| {
            let key = key?;
            if keys.contains(&key.public()) {
                return Ok(key);
            }
            Err(Failure::new(format!(
                "the key {} may not {role} after the revocation, so it cannot sign the replacement \
                 workloads or releases",
                key.public().short()
            ))
            .fix(format!(
                "create a new key with `orbweave grant --role {role} --key-file FILE`, and pass {flag} \
                     FILE"
            )))
        };
        let operator = signing::load_operator_key(dir, args.operator_key.as_deref());
        let operator = valid(operator, &report.operators, Roles::OPERATE, "--operator-key");
        let publisher = signing::load_publisher_key(dir, args.key.as_deref());
        let publisher = valid(publisher, &report.publishers, Roles::PUBLISH, "--key");
        let required =
            |key: Result<SecretKey, Failure>, is_needed| if is_needed { key.map(Some) } else { Ok(key.ok()) };
        let has_releases = report.dependents.iter().any(|dependent| dependent.as_publisher);
        let admission = signing::load_admission_key(dir, None).ok();
        Ok(Self {
            client,
            revoked_key: revoked,
            root_keys: roots,
            operator_key: required(operator, args.resign || args.operator_key.is_some())?,
            publisher_key: required(publisher, args.resign && has_releases)?,
            admission_key: admission.filter(|key| report.admitters.contains(&key.public())),
            valid_publishers: report.publishers.clone(),
            new_release_timestamp: Wall(output::now_ms()),
        })
    }

    /// Returns the caller's key with this role. If there is none, the root keys delegate the role to a
    /// temporary key that exists only in memory.
    async fn key_for_role(&mut self, role: Roles) -> Result<&SecretKey, Failure> {
        let slot = if role == Roles::ADMIT { &mut self.admission_key } else { &mut self.operator_key };
        let key = match slot.take() {
            Some(key) => key,
            None => {
                let roots: Vec<_> =
                    self.root_keys.iter().copied().filter(|root| root.public() != self.revoked_key).collect();
                if roots.is_empty() {
                    return Err(Failure::new(format!(
                        "none of your keys will have the role `{role}` after the revocation: pass \
                         --root-key with a root key that is not being revoked, so that the role can be \
                         granted to a temporary key"
                    )));
                }
                let key = SecretKey::from_bytes(random_bytes().map_err(Failure::new)?);
                let not_after = Wall(output::now_ms()) + TEMPORARY_KEY_VALIDITY;
                submit_trust_statement(
                    self.client,
                    &roots,
                    &TrustStatement::Delegate { key: key.public(), roles: role, not_after },
                    None,
                )
                .await?;
                key
            }
        };
        Ok(slot.insert(key))
    }

    /// Signs and submits a replacement for a record that depends on the revoked key. Returns the workload's
    /// name and new generation if the replacement causes replicas to start.
    pub async fn replace_record(
        &mut self,
        dependent: &Dependent,
        action: Action,
    ) -> Result<Option<(WorkloadName, u64)>, Failure> {
        if dependent.is_stopped && !dependent.as_author && action != Action::Resign {
            return Ok(None);
        }
        let client = self.client;
        let mesh = client.get::<Status>("/v1/status").await?.mesh;
        let (kind, role, body) = match dependent.kind {
            // The revocation itself stops a schedule.
            DependentKind::Schedule if action == Action::Stop => return Ok(None),
            DependentKind::Schedule if dependent.as_publisher || was_restored(dependent) => {
                let Some(Schedule { name, plan: Some(mut plan), term }) = Schedule::decode(&dependent.body)
                else {
                    return Err(Failure::new("the node sent a schedule that cannot be read")
                        .fix("set the schedule again"));
                };
                plan.set_author_before_restore(None);
                if dependent.as_publisher {
                    let publisher = self
                        .publisher_key
                        .as_ref()
                        .ok_or_else(|| Failure::new("there is no publisher key").fix("pass --key FILE"))?;
                    plan.job.release = self.re_sign_release(&plan.job.release, publisher)?.into();
                }
                crate::schedule::change(
                    client,
                    self.key_for_role(Roles::OPERATE).await?,
                    (&name, ScheduleChange { is_per_site: term.is_template(), ..ScheduleChange::default() }),
                    Some(plan),
                )
                .await?;
                return Ok(None);
            }
            DependentKind::Cordon | DependentKind::Schedule | DependentKind::DeletedSchedule => {
                (RecordKind::CORDON, Roles::OPERATE, dependent.body.clone())
            }
            DependentKind::SitePolicy => (RecordKind::SITE_POLICY, Roles::OPERATE, dependent.body.clone()),
            DependentKind::Deviation | DependentKind::EndedDeviation => {
                let kept = (action == Action::Resign).then(|| Deviation::decode(&dependent.body));
                let mut deviation = kept.transpose().map_err(Failure::new)?.unwrap_or_default();
                if let Some((revision, publisher)) =
                    deviation.revision.as_mut().zip(self.publisher_key.as_ref())
                {
                    revision.release = self.re_sign_release(&revision.release, publisher)?;
                }
                (RecordKind::DEVIATION, Roles::OPERATE, wire::encode(&deviation))
            }
            DependentKind::Quota => (RecordKind::QUOTA, Roles::ADMIT, dependent.body.clone()),
            DependentKind::Secret | DependentKind::DeletedSecret => {
                let (secret, revoked) =
                    Secret::decode_including_withheld(&dependent.body).map_err(Failure::new)?;
                let body = match action {
                    Action::Withhold => secret.encode_withheld(revoked.unwrap_or(self.revoked_key)),
                    _ => secret.encode(),
                };
                let body =
                    CertificateSettings::of(&dependent.body).map(|of| of.add_to(&body)).unwrap_or(body);
                let body = with_lineage(&body, &dependent.body).unwrap_or(body);
                (
                    RecordKind::SECRET,
                    Roles::OPERATE,
                    Secret::restrict_holders(body, Secret::holder_selector(&dependent.body)),
                )
            }
            DependentKind::Workload | DependentKind::KeptData | DependentKind::DeletedWorkload => {
                let name: WorkloadName = dependent.record_key.parse().map_err(Failure::new)?;
                let (spec, options) = (
                    self.build_replacement_spec(&name, dependent, action).await?,
                    fetch_workload_options(client, &name).await?,
                );
                let generation = submit_workload_with_options(
                    client,
                    self.key_for_role(Roles::OPERATE).await?,
                    mesh,
                    &name,
                    (&spec, &options),
                )
                .await?;
                let starts = action == Action::Resign && (dependent.as_publisher || dependent.is_stopped);
                return Ok(starts.then_some((name, generation)));
            }
        };
        // Of two records with the same generation the later one wins.
        let hlc = crate::client::timestamps::after(client, Some(dependent.signed_ms)).await?;
        let record =
            Record::sign(self.key_for_role(role).await?, mesh, kind, &dependent.record_key, hlc, body);
        client.post_bytes("/v1/records", record.into()).await?;
        Ok(None)
    }

    async fn build_replacement_spec(
        &self,
        name: &WorkloadName,
        dependent: &Dependent,
        action: Action,
    ) -> Result<WorkloadSpec, Failure> {
        let current = fetch_spec(self.client, name).await?;
        let current =
            current.ok_or_else(|| Failure::new(format!("the node no longer has a record of {name}")))?;
        if current.generation > PLAUSIBLE_GENERATION_MAX && dependent.as_author {
            return Err(Failure::new(format!(
                "the workload's version number (generation {}) is implausibly high: the workload may have \
                 been forged with the key being revoked",
                current.generation
            )));
        }
        let generation = current.generation.saturating_add(1);
        // The revision before an unfinished or failed rollout is still needed. Any other must not run again.
        let state = fetch_rollout(self.client, name).await?.map(|rollout| rollout.state);
        let needs_previous =
            dependent.is_stopped || state.is_some_and(|state| state != RolloutState::Complete);
        if action != Action::Resign {
            let mut spec = WorkloadSpec { generation, ..current.to_stopped_by_revocation(self.revoked_key) };
            if let Some(rollout) = spec.rollout.as_mut().filter(|_| needs_previous) {
                rollout.previous = current.rollout.and_then(|rollout| rollout.previous);
            }
            return Ok(spec);
        }
        let mut spec = match current.original_before_revocation() {
            None if dependent.is_stopped => {
                return Err(Failure::new(
                    "the workload was stopped by a revocation, and its original release was not kept: \
                     deploy the workload again",
                ));
            }
            before => WorkloadSpec { generation, ..before.unwrap_or(current) },
        };
        if let (true, Some(publisher)) = (dependent.as_publisher, &self.publisher_key) {
            spec.release = self.re_sign_release(&spec.release, publisher)?;
            if let Some(rollout) = &mut spec.rollout {
                rollout.previous.take_if(|_| !needs_previous);
                rollout.proven = None;
                if let Some(previous) = &mut rollout.previous {
                    previous.release = self.re_sign_release(&previous.release, publisher)?;
                }
            }
        }
        Ok(spec)
    }

    /// Returns the release in `bytes`, signed again with `publisher` for the same component and version.
    /// `publisher` also takes over the parts of the revoked key, but not those of a key that was revoked earlier.
    /// Returns the release unchanged if it has no such part and its publisher stays valid.
    fn re_sign_release(&self, bytes: &[u8], publisher: &SecretKey) -> Result<Vec<u8>, Failure> {
        let mut statement = Release::read(bytes, &Strict).map_err(Failure::new)?;
        let replacements: BTreeMap<String, String> = statement
            .part_publishers()
            .filter(|(_, key)| *key == self.revoked_key)
            .map(|(part, key)| (publisher_entry(part, key), publisher_entry(part, publisher.public())))
            .collect();
        if replacements.is_empty() && self.valid_publishers.contains(&statement.publisher) {
            return Ok(bytes.to_vec());
        }
        for entry in &mut statement.exports {
            if let Some(replacement) = replacements.get(entry) {
                entry.clone_from(replacement);
            }
        }
        let (sequence, expires) =
            (self.new_release_timestamp.0, self.new_release_timestamp + signing::DEPLOY_RELEASE_VALIDITY);
        Ok(ReleaseStatement { publisher: publisher.public(), sequence, expires, ..statement }.sign(publisher))
    }
}
