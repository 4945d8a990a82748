//! Derives the audit log from signed records. It needs no node, so that an export can be verified offline.

#[doc(hidden)]
pub mod sql;

use crate::cordon::{Cordon, Service};
use crate::fleet_records::{Deviation, SitePolicy};
use crate::job::ticket::JobSpec;
use crate::schedule::record::Schedule;
use crate::scope;
use crate::secrets::Secret;
use crate::secrets::certificates::describe_change;
use crate::workload::{WorkloadOptions, WorkloadSpec};
use orbweave_model::isolation::DEFAULT;
use orbweave_model::uses::SharedStoreName;
use orbweave_model::{Hash, MeshId, PublicKey};
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::access::{Document, Scope, Statement};
use orbweave_trust::{Authority, Genesis, Release, Roles, Strict, TrustStatement};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// One change. Every field follows from signed records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Entry {
    /// The time that the author stated, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The name in the author's grant, or the role of a key that has none.
    pub author: String,
    /// The author's key.
    pub key: PublicKey,
    /// The kind of change, such as `deploy`.
    pub action: String,
    /// The namespaces that the change applies to. `None` for the whole mesh.
    pub namespaces: Scope,
    /// The name of the changed item.
    pub subject: String,
    /// A summary of the new state.
    pub detail: String,
    /// Whether the author had the right to make the change at its time.
    pub authorised: bool,
    /// The digest of the record.
    pub record: Hash,
}

/// The action, the subject and the detail of an entry.
type Description = (&'static str, String, String);

/// Returns the entries for records with verified signatures, oldest first.
pub fn entries(mesh: MeshId, genesis: Genesis, records: &[Record]) -> Vec<Entry> {
    let authority = authority_without_revocations(mesh, genesis, records);
    let sorted: BTreeMap<_, _> =
        records.iter().map(|record| ((record.hlc(), record.digest()), record)).collect();
    let mut previous = BTreeMap::new();
    let entry = |record: &Record| {
        let before = previous.insert((record.id().kind, record.id().key.clone()), record.clone());
        let (action, subject, detail) = describe(&authority, record, before.as_ref())?;
        Some(Entry {
            at_ms: record.hlc().wall.0,
            author: key_name(&authority, &record.id().author),
            key: record.id().author,
            action: action.to_owned(),
            namespaces: scope_of(&authority, record),
            subject,
            detail,
            authorised: was_authorised(&authority, record),
            record: record.digest(),
        })
    };
    sorted.into_values().filter_map(entry).collect()
}

/// Returns the trust state in which [`was_authorised`] evaluates past changes.
pub fn authority_without_revocations(mesh: MeshId, genesis: Genesis, records: &[Record]) -> Authority {
    // Revocations are entries of their own. They do not undo the fact that a change was authorised.
    let mut authority = Authority::new(mesh, genesis);
    for body in records.iter().filter(|record| record.id().kind == RecordKind::TRUST).map(Record::body) {
        match (Document::open(body, mesh, &Strict), TrustStatement::decode_unchecked(body)) {
            (Some(document), _) => authority.apply_access(document),
            (_, Some(TrustStatement::Delegate { .. })) => drop(authority.apply(body, &Strict)),
            _ => {}
        }
    }
    authority
}

/// Returns the namespaces that a record applies to.
pub fn scope_of(authority: &Authority, record: &Record) -> Scope {
    let access = authority.access();
    let one = |namespace: &str| Scope(Some(namespace.parse().into_iter().collect()));
    match (scope::subject(record), access_document(authority, record), &record.id().key) {
        (Some(name), ..) => one(access.namespaces().owner(&name)),
        (.., key) if record.id().kind == sql::SQL_KIND => one(access.namespaces().owner(key)),
        (_, Some(document), _) => access.scope_of(&document.statement).unwrap_or(Scope::ALL),
        (.., key) if record.id().kind == RecordKind::QUOTA => {
            one(if access.namespaces().contains(key) { key } else { DEFAULT })
        }
        _ => Scope::ALL,
    }
}

/// Returns a name for a key. A role is in brackets, so that no user's name can imitate it.
pub fn key_name(authority: &Authority, key: &PublicKey) -> String {
    let grant = authority.access().grants_of(key).iter().min_by_key(|grant| grant.issuer.is_some());
    match grant {
        _ if authority.genesis().roots.contains(key) => "(root)".to_owned(),
        _ if authority.was_entrusted(key, Roles::OPERATE) => "(operator)".to_owned(),
        _ if authority.was_entrusted(key, Roles::ADMIT) => "(admission)".to_owned(),
        Some(grant) => grant.terms.name.to_string(),
        None => format!("({})", key.short()),
    }
}

fn access_document<'a>(authority: &'a Authority, record: &Record) -> Option<&'a Document> {
    let id = (record.id().kind == RecordKind::TRUST).then(|| Hash::of(record.body()))?;
    authority.access().documents().get(&id).map(AsRef::as_ref)
}

/// Returns whether the author of a record had the right to make its change at its time.
pub fn was_authorised(authority: &Authority, record: &Record) -> bool {
    let (author, at, genesis) = (&record.id().author, record.hlc().wall, authority.genesis());
    match (record.id().kind, access_document(authority, record)) {
        (_, Some(document)) => {
            document.signers.contains(author)
                && document.issued_at == at
                && authority.access().check(document).is_ok()
        }
        (RecordKind::TRUST, _) => {
            genesis.roots.contains(author)
                && TrustStatement::verify(record.body(), authority.mesh(), genesis, &Strict).is_ok()
        }
        (RecordKind::QUOTA, _) => authority.may(author, Roles::ADMIT, at),
        (sql::SQL_KIND, _) if sql::is_by_admin(authority, record) => true,
        _ => authority.may(author, Roles::OPERATE, at) || scope::is_by_deployer(authority, record, at),
    }
}

fn describe(authority: &Authority, record: &Record, before: Option<&Record>) -> Option<Description> {
    let (key, body) = (record.id().key.clone(), record.body());
    if let Some(document) = access_document(authority, record) {
        return describe_access(authority, &document.statement);
    }
    if let Some(schedule) = Schedule::of(record) {
        let (action, cron) =
            schedule.plan.as_ref().map_or(("schedule rm", ""), |plan| ("schedule set", &plan.cron));
        return Some((action, schedule.name.to_string(), cron.to_owned()));
    }
    Some(match record.id().kind {
        RecordKind::WORKLOAD => describe_workload(record, before)?,
        RecordKind::SECRET if let Some(description) = describe_change(record, before) => description,
        RecordKind::SECRET => {
            let (secret, withheld) = Secret::decode_including_withheld(body).ok()?;
            let action = if secret.hash.is_some() { "secret set" } else { "secret rm" };
            (withheld.map_or(action, |_| "secret withhold"), key, format!("version {}", secret.version))
        }
        RecordKind::JOB => {
            let spec = JobSpec::of(record).ok()?;
            (if spec.cancelled { "job cancel" } else { "job run" }, key, format!("tasks: {}", spec.tasks))
        }
        RecordKind::CORDON => match Cordon::decode(body).ok()?.service {
            Service::Open => ("uncordon", key, String::new()),
            Service::Cordoned => ("cordon", key, String::new()),
            Service::Drained => ("drain", key, String::new()),
        },
        RecordKind::TRUST => match TrustStatement::decode_unchecked(body)? {
            TrustStatement::Delegate { key, roles, not_after } => {
                ("grant", key.short(), format!("{roles} until {not_after}"))
            }
            TrustStatement::Revoke { key } => {
                ("revoke", key_name(authority, &key), format!("key {}", key.short()))
            }
        },
        RecordKind::SITE_POLICY => {
            let (new, old) = (
                SitePolicy::decode(body).ok()?,
                before.and_then(|of| SitePolicy::decode(of.body()).ok()).unwrap_or_default(),
            );
            match new.hold {
                _ if new.window != old.window => {
                    ("sites window", key, new.window.map_or("none".to_owned(), |of| of.cron))
                }
                Some(reason) => ("sites hold", key, reason),
                None => ("sites release", key, String::new()),
            }
        }
        RecordKind::DEVIATION => {
            let ((name, zone), revision) =
                (Deviation::parse_key(&key)?, Deviation::decode(body).ok()?.revision);
            match revision.and_then(|of| Release::read(&of.release, &Strict).ok()) {
                Some(release) => {
                    ("deploy --site", name.to_string(), format!("site {zone}, version {}", release.version))
                }
                None => ("rollout rejoin", name.to_string(), format!("site {zone}")),
            }
        }
        RecordKind::SITE_EXPORT => ("sites export", key, format!("file {}", Hash::of(body).short())),
        RecordKind::SITE_IMPORT => {
            ("sites import", key, format!("file {}, signed at this time", Hash::of(body).short()))
        }
        sql::SQL_KIND => sql::describe(record)?,
        RecordKind::QUOTA => ("quota", key, String::new()),
        RecordKind::VOTER_CHANGE_REQUEST => ("voters", key, String::new()),
        RecordKind::CONTACT_PLAN => ("contacts set", key, String::new()),
        _ => return None,
    })
}

fn describe_workload(record: &Record, before: Option<&Record>) -> Option<Description> {
    let read =
        |r: &Record| Some((WorkloadSpec::decode(r.body()).ok()?, WorkloadOptions::decode_lenient(r.body())));
    let (name, (spec, options)) = (record.id().key.parse().ok()?, read(record)?);
    let is_scaling = before.and_then(read).is_some_and(|(old, old_options)| {
        old.replicas != spec.replicas
            && (old.run_key(), &old.route, &old.requires) == (spec.run_key(), &spec.route, &spec.requires)
            && (&old_options.uses, &old_options.topics) == (&options.uses, &options.topics)
            && old_options.routing == options.routing
            && old_options.websockets == options.websockets
    });
    let action = match spec.deleted {
        true if options.drops_stores == Some(true) => "delete --data",
        true if SharedStoreName::from_owner_workload(&name).is_some() => "store",
        true => "delete",
        false if spec.revoked_key_causing_stop().is_some() => "stop",
        false if is_scaling => "scale",
        false => "deploy",
    };
    let mut detail = format!("generation {}", spec.generation);
    if let Ok(release) = Release::read(&spec.release, &Strict) {
        detail += &format!(", version {}, replicas: {}", release.version, spec.replicas);
    }
    Some((action, SharedStoreName::format_workload_or_store_name(&name), detail))
}

fn describe_access(authority: &Authority, statement: &Statement) -> Option<Description> {
    let user = |id| Some(authority.access().terms(id)?.name.to_string());
    Some(match statement {
        Statement::Namespace(name, set) => (
            "namespace set",
            name.to_string(),
            [&set.hosts[..], &set.folders, &set.plugins].concat().join(", "),
        ),
        Statement::Grant(terms) => {
            let action = if terms.accept_by.is_some() { "invite" } else { "access renew" };
            (action, terms.name.to_string(), format!("{} until {}", terms.role, terms.not_after))
        }
        Statement::Acceptance(id, key) => ("accept", user(id)?, format!("key {}", key.short())),
        Statement::Withdrawal(id) => ("access rm", user(id)?, String::new()),
        Statement::Policy(policy) if policy.source.is_empty() => {
            ("policy rm", policy.name.to_string(), String::new())
        }
        Statement::Policy(policy) => {
            let (mode, hash) =
                (if policy.warn_only { "warn" } else { "enforce" }, Hash::of(policy.source.as_bytes()));
            ("policy set", policy.name.to_string(), format!("{mode}, source {}", hash.short()))
        }
    })
}
