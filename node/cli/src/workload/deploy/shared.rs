//! Stores shared by name: `deploy` creates or updates their owner records before the workloads that use them.

use super::Prepared;
use crate::client::workloads::{options_of, spec_of};
use crate::output;
use crate::store::voters;
use crate::workload::changes::Change;
use crate::workload::uses::{container_provider, store_provider};
use orbweave_api::Client;
use orbweave_api::types::WorkloadView;
use orbweave_core::object::CONTAINER_BYTES;
use orbweave_core::register::STORE_BYTES;
use orbweave_core::workload::{WorkloadOptions, WorkloadSpec};
use orbweave_failure::Failure;
use orbweave_input::manifest::SharedUse;
use orbweave_input::words;
use orbweave_model::WorkloadName;
use orbweave_model::uses::{MESH, SHARED_STORE, SharedName};
use std::collections::BTreeSet;

/// The next record of a shared store.
pub struct Owner {
    /// The store.
    pub name: SharedName,
    /// Its specification.
    pub spec: WorkloadSpec,
    /// Its limits and voters.
    pub options: WorkloadOptions,
    /// Whether the mesh has these settings already.
    pub is_unchanged: bool,
    /// The current limits; empty for a new store.
    known: WorkloadOptions,
}

impl Owner {
    /// The settings that differ, for `plan`.
    pub fn changes(&self) -> Vec<Change> {
        let pairs = settings(&self.known).into_iter().zip(settings(&self.options));
        let change = |((field, from), (_, to))| Change { field: format!("{} {field}", self.name), from, to };
        pairs.filter(|(known, wanted)| known != wanted).map(change).collect()
    }

    /// The line that `deploy` prints, if a setting changed.
    pub fn summary(&self) -> Option<String> {
        let verb = if self.known.uses.is_none() { "Created" } else { "Updated" };
        let settings = settings(&self.options).into_iter();
        let settings: Vec<_> =
            settings.filter_map(|(field, value)| Some(format!("{field} {}", value?))).collect();
        (!self.changes().is_empty()).then(|| format!("{verb} {}: {}\n", self.name, settings.join("; ")))
    }
}

fn settings(options: &WorkloadOptions) -> [(&'static str, Option<String>); 3] {
    let uses = options.uses.as_ref();
    [
        ("keyvalue", uses.and_then(|uses| uses.stores.get(SHARED_STORE)).map(store_provider)),
        ("blobstore", uses.and_then(|uses| uses.containers.get(SHARED_STORE)).map(container_provider)),
        ("acrossZones", options.across_zones.map(|across| across.to_string())),
    ]
}

/// The deployed workloads that use a shared store, except those in `ignored`.
pub async fn users(
    client: &Client,
    name: &SharedName,
    ignored: &[&WorkloadName],
) -> Result<Vec<String>, Failure> {
    let all: Vec<WorkloadView> = client.get("/v1/workloads").await?;
    let mut users = Vec::new();
    for workload in all.iter().filter(|workload| !workload.deleted && !ignored.contains(&&workload.name)) {
        if workload.namespace == *name.namespace()
            && options_of(client, &workload.name).await?.uses.is_some_and(|uses| uses.shared().contains(name))
        {
            users.push(workload.name.to_string());
        }
    }
    Ok(users)
}

/// Warns when a private store becomes a shared one, which does not have its data.
pub fn warn_of_private_data(name: &WorkloadName, known: &WorkloadOptions, wanted: &WorkloadOptions) {
    let (Some(known), Some(wanted)) = (&known.uses, &wanted.uses) else { return };
    let stores = known.stores.iter().filter(|(_, store)| store.is_of_mesh());
    let stores = stores.filter_map(|(key, _)| Some((key, wanted.stores.get(key)?.shared()?)));
    let containers = known.containers.iter().filter(|(_, container)| container.mesh.is_some());
    let containers = containers.filter_map(|(key, _)| Some((key, wanted.containers.get(key)?.shared()?)));
    for (key, shared) in stores.chain(containers) {
        output::warn(&format!(
            "the data in the private store {key} of {name} is not copied to {shared}: move it with \
             `orbweave store export` before the change and `import` after it. The previous manifest opens it again"
        ));
    }
}

/// The records of all shared stores that a manifest uses. Nothing is submitted.
pub async fn prepare(
    client: &Client,
    workloads: &[Prepared],
    dropped: &[WorkloadName],
) -> Result<Vec<Owner>, Failure> {
    let all = || workloads.iter().flat_map(|prepared| prepared.file.shared());
    let own: Vec<&WorkloadName> = workloads.iter().map(Prepared::name).chain(dropped).collect();
    let mut owners = Vec::new();
    for name in all().map(|used| &used.name).collect::<BTreeSet<_>>() {
        let record = spec_of(client, name.owner()).await?;
        if record.as_ref().is_some_and(|record| !record.deleted) {
            let owner = name.owner();
            return Err(Failure::new(format!("{name} needs the name {owner}, which a workload has"))
                .fix("choose another name for the store"));
        }
        let recorded = options_of(client, name.owner()).await?;
        let known =
            if recorded.drops_stores == Some(true) { WorkloadOptions::default() } else { recorded.clone() };
        let stated: Vec<&SharedUse> = all().filter(|used| used.name == *name).collect();
        let mut options = resolve(name, &stated, &known, &users(client, name, &own).await?)?;

        // Voters retain a replaced object for the longest call that may be reading it.
        let readers = workloads.iter().filter(|prepared| {
            prepared.file.shared().iter().any(|used| used.name == *name && used.is_container)
        });
        let known_call_ms = record.as_ref().map_or(0, |record| record.call_time_ms);
        let spec = WorkloadSpec {
            namespace: Some(name.namespace().clone()),
            call_time_ms: readers.map(|prepared| prepared.spec.call_time_ms).fold(known_call_ms, u64::max),
            ..WorkloadSpec::deletion(record.map_or(1, |record| record.generation + 1))
        };
        options.stores = voters::of_stores(client, name.owner(), &spec, (&recorded, &options)).await?;
        let is_unchanged = options == recorded && spec.call_time_ms == known_call_ms;
        owners.push(Owner { name: name.clone(), spec, options, is_unchanged, known });
    }
    Ok(owners)
}

/// Combines a manifest's settings with the current ones. Omitted settings stay. A manifest that specifies a size
/// and has all users defines the store completely. While `others` use it, it only grows and keeps its `ttl`.
fn resolve(
    name: &SharedName,
    stated: &[&SharedUse],
    known: &WorkloadOptions,
    others: &[String],
) -> Result<WorkloadOptions, Failure> {
    let (containers, stores): (Vec<&SharedUse>, Vec<&SharedUse>) =
        stated.iter().partition(|used| used.is_container);
    let (is_alone, others) = (others.is_empty(), others.join(", "));
    let size = |stated: Option<u64>, known: Option<u64>| match (stated, known) {
        (Some(stated), Some(known)) if stated < known && !is_alone => {
            let size = words::bytes(known);
            output::note(&format!(
                "{name} keeps its larger size of {size}, because it is also used by {others}"
            ));
            Some(known)
        }
        _ => stated.or(known),
    };
    let mut uses = known.uses.clone().unwrap_or_default();
    if !stores.is_empty() {
        let bytes_max = agreed(name, "mesh", stores.iter().map(|used| used.bytes_max))?;
        let lifetime_ms = agreed(name, "ttl", stores.iter().map(|used| used.lifetime_ms))?;
        let exists = uses.stores.contains_key(SHARED_STORE);
        let store = uses.stores.entry(SHARED_STORE.to_owned()).or_default();
        if exists && !is_alone && lifetime_ms.is_some() && lifetime_ms != store.lifetime_ms {
            let ttl =
                store.lifetime_ms.map_or("no ttl".to_owned(), |ms| format!("a ttl of {}", words::age(ms)));
            return Err(Failure::new(format!("{name} has {ttl}, and is also used by {others}"))
                .fix("remove `ttl` from this manifest, or choose another name for the store"));
        }
        if lifetime_ms.is_some() || (is_alone && bytes_max.is_some()) {
            store.lifetime_ms = lifetime_ms;
        }
        store.url = Some(MESH.to_owned());
        store.bytes_max = size(bytes_max, store.bytes_max).or(Some(STORE_BYTES));
    }
    if !containers.is_empty() {
        let bytes_max = agreed(name, "mesh", containers.iter().map(|used| used.bytes_max))?;
        let container = uses.containers.entry(SHARED_STORE.to_owned()).or_default();
        container.mesh = size(bytes_max, container.mesh).or(Some(CONTAINER_BYTES));
    }
    let across_zones = agreed(name, "acrossZones", stated.iter().map(|used| used.across_zones))?;
    let may_reset =
        is_alone && (across_zones.is_some() || stated.iter().any(|used| used.bytes_max.is_some()));
    let is_across = across_zones == Some(true) || (known.across_zones == Some(true) && !may_reset);
    let mut options = WorkloadOptions::default();
    (options.uses, options.across_zones) = (Some(uses), is_across.then_some(true));
    Ok(options)
}

/// The one value that a manifest specifies for a setting, if any.
fn agreed<T: Ord>(
    name: &SharedName,
    field: &str,
    values: impl Iterator<Item = Option<T>>,
) -> Result<Option<T>, Failure> {
    let mut values: BTreeSet<T> = values.flatten().collect();
    if values.len() > 1 {
        return Err(Failure::new(format!("the manifest specifies different values of `{field}` for {name}"))
            .fix("specify it in one place only"));
    }
    Ok(values.pop_first())
}
