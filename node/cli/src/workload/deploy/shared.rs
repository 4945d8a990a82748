//! Stores that workloads share by name. Each is represented by an owner record, which `deploy` creates or
//! updates before the workloads that use the store.

use super::{PreparedWorkload, sizes};
use crate::client::workloads::{fetch_spec, fetch_workload_options};
use crate::output;
use crate::store::voters;
use crate::workload::changes::Change;
use crate::workload::sites;
use crate::workload::uses::{format_container_provider, format_store_provider};
use orbweave_api::Client;
use orbweave_api::types::WorkloadView;
use orbweave_core::object::CONTAINER_BYTES;
use orbweave_core::register::STORE_BYTES;
use orbweave_core::workload::{WorkloadOptions, WorkloadSpec};
use orbweave_failure::Failure;
use orbweave_input::manifest::SharedStoreUse;
use orbweave_input::words;
use orbweave_model::uses::{DatabaseKind, MESH, PerSite, SHARED_STORE_ENTRY_NAME, SharedStoreName};
use orbweave_model::{Selector, WorkloadName};
use std::collections::BTreeSet;

/// A prepared update of a shared store's settings. The mesh represents each shared store as a workload
/// record, and this is the next generation of that record.
pub struct SharedStoreRecord {
    /// The store's name.
    pub name: SharedStoreName,
    /// The specification in the workload record that represents the store.
    pub spec: WorkloadSpec,
    /// The store's limits and voters.
    pub options: WorkloadOptions,
    /// Whether the store's record in the mesh already has these settings, so that nothing needs to be
    /// submitted.
    pub is_unchanged: bool,
    /// The store's current limits and voters; empty for a new store.
    current_options: WorkloadOptions,
}

impl SharedStoreRecord {
    /// Returns the store settings whose desired value differs from the current one, for `plan` to show.
    pub fn changes(&self) -> Vec<Change> {
        let pairs =
            list_store_settings(&self.current_options).into_iter().zip(list_store_settings(&self.options));
        let change = |((field, from), (_, to))| Change { field: format!("{} {field}", self.name), from, to };
        pairs.filter(|(current, desired)| current != desired).map(change).collect()
    }

    /// Returns the line that `deploy` prints about creating or updating the store, or `None` if no setting
    /// changed.
    pub fn format_summary(&self) -> Option<String> {
        let verb = if self.current_options.uses.is_none() { "Created" } else { "Updated" };
        let settings = list_store_settings(&self.options).into_iter();
        let settings: Vec<_> =
            settings.filter_map(|(field, value)| Some(format!("{field} {}", value?))).collect();
        (!self.changes().is_empty()).then(|| format!("{verb} {}: {}\n", self.name, settings.join("; ")))
    }
}

fn list_store_settings(options: &WorkloadOptions) -> [(&'static str, Option<String>); 6] {
    let (uses, database) = (options.uses.as_ref(), DatabaseKind::Sqlite.store_key(SHARED_STORE_ENTRY_NAME));
    [
        ("sqlite", uses.and_then(|uses| uses.stores.get(&database)).map(format_store_provider)),
        (
            "keyvalue",
            uses.and_then(|uses| uses.stores.get(SHARED_STORE_ENTRY_NAME)).map(format_store_provider),
        ),
        (
            "blobstore",
            uses.and_then(|uses| uses.containers.get(SHARED_STORE_ENTRY_NAME)).map(format_container_provider),
        ),
        ("acrossZones", options.spread_voters_across_zones.map(|across| across.to_string())),
        ("mirrorTo", uses.and_then(|uses| uses.mirror_to.clone())),
        ("perSite", sites::template_of(options).map(|_| "true".to_owned())),
    ]
}

/// Returns the deployed workloads that use a shared store, except those in `ignored`.
pub async fn fetch_store_users(
    client: &Client,
    name: &SharedStoreName,
    ignored: &[&WorkloadName],
) -> Result<Vec<String>, Failure> {
    let all: Vec<WorkloadView> = client.get("/v1/workloads").await?;
    let mut users = Vec::new();
    for workload in all.iter().filter(|workload| !workload.deleted && !ignored.contains(&&workload.name)) {
        if workload.namespace == *name.namespace()
            && fetch_workload_options(client, &workload.name)
                .await?
                .uses
                .is_some_and(|uses| uses.site.is_none() && uses.shared_store_names().contains(name))
        {
            users.push(workload.name.to_string());
        }
    }
    Ok(users)
}

/// Warns if a manifest replaces a workload's private store with a shared store, because the existing data is
/// not copied.
pub fn warn_of_uncopied_private_data(
    name: &WorkloadName,
    current: &WorkloadOptions,
    desired: &WorkloadOptions,
) {
    let (Some(current), Some(desired)) = (&current.uses, &desired.uses) else { return };
    let stores = current.stores.iter().filter(|(_, store)| store.is_of_mesh());
    let stores = stores.filter_map(|(key, _)| Some((key, desired.stores.get(key)?.shared_store_name()?)));
    let containers = current.containers.iter().filter(|(_, container)| container.mesh.is_some());
    let containers =
        containers.filter_map(|(key, _)| Some((key, desired.containers.get(key)?.shared_store_name()?)));
    for (key, shared) in stores.chain(containers) {
        output::warn(&format!(
            "the data in the private store {key} of {name} is not copied to {shared}: move the data with \
             `orbweave store export` before the change and `import` after it. Deploying the previous \
             manifest makes the private store accessible again"
        ));
    }
}

/// Prepares, without submitting it, an updated record for each shared store that a manifest uses.
pub async fn prepare_shared_stores(
    client: &Client,
    workloads: &[PreparedWorkload],
    dropped: &[WorkloadName],
) -> Result<Vec<SharedStoreRecord>, Failure> {
    // The store of another namespace is created and configured there.
    let namespace = workloads.first().map(|prepared| prepared.spec.namespace());
    let is_own =
        |used: &&SharedStoreUse| Some(used.name.namespace()) == namespace.as_ref() && !used.is_mirror;
    let all = || {
        workloads
            .iter()
            .flat_map(|prepared| prepared.manifest.manifest.spec.uses.shared_stores())
            .filter(is_own)
    };
    let own: Vec<&WorkloadName> = workloads.iter().map(PreparedWorkload::name).chain(dropped).collect();
    let mirrored = workloads.iter().flat_map(|prepared| prepared.manifest.manifest.spec.uses.shared_stores());
    for used in mirrored.filter(|used| used.is_mirror && Some(used.name.namespace()) == namespace.as_ref()) {
        let is_source = |written: &SharedStoreUse| {
            let of_site = used
                .name
                .name()
                .strip_prefix(written.name.name())
                .is_some_and(|rest| rest.starts_with("-at-"));
            written.name == used.name || (written.is_per_site && of_site)
        };
        if !all().any(is_source) {
            check_store_exists(client, &used.name, used).await?;
        }
    }
    let mut owners = Vec::new();
    for name in all().map(|used| &used.name).collect::<BTreeSet<_>>() {
        let record = fetch_spec(client, name.owner_workload()).await?;
        if record.as_ref().is_some_and(|record| !record.deleted) {
            let owner = name.owner_workload();
            return Err(Failure::new(format!(
                "cannot create the shared store {name}: the store needs the name {owner}, which a workload \
                 already uses"
            ))
            .fix("choose another name for the store"));
        }
        let recorded = fetch_workload_options(client, name.owner_workload()).await?;
        let current =
            if recorded.drops_stores == Some(true) { WorkloadOptions::default() } else { recorded.clone() };
        let specified: Vec<&SharedStoreUse> = all().filter(|used| used.name == *name).collect();
        let others = fetch_store_users(client, name, &own).await?;
        let mut options = merge_store_settings(name, &specified, &current, &others)?;
        sites::check_change(client, name.owner_workload(), (record.as_ref(), &recorded), &options).await?;
        sizes::check_databases(client, name.owner_workload(), &current, &options).await?;
        sites::warn_of_unmatched(client, name.owner_workload(), None, &options).await?;
        let known_requires = record.as_ref().map(|record| record.requires.clone()).unwrap_or_default();
        let requires =
            if others.is_empty() { common_requirements(name, workloads) } else { known_requires.clone() };

        // Voters retain a replaced object for the longest call that may be reading it.
        let readers = workloads.iter().filter(|prepared| {
            prepared
                .manifest
                .manifest
                .spec
                .uses
                .shared_stores()
                .any(|used| used.name == *name && used.is_container)
        });
        let known_call_ms = record.as_ref().map_or(0, |record| record.call_time_ms);
        let spec = WorkloadSpec {
            namespace: Some(name.namespace().clone()),
            requires,
            call_time_ms: readers.map(|prepared| prepared.spec.call_time_ms).fold(known_call_ms, u64::max),
            ..WorkloadSpec::deletion(record.map_or(1, |record| record.generation + 1))
        };
        options.stores =
            voters::choose_store_voters(client, name.owner_workload(), &spec, (&recorded, &options)).await?;
        let is_unchanged =
            options == recorded && spec.call_time_ms == known_call_ms && spec.requires == known_requires;
        owners.push(SharedStoreRecord {
            name: name.clone(),
            spec,
            options,
            is_unchanged,
            current_options: current,
        });
    }
    Ok(owners)
}

/// Fails unless a service has created a shared store, or container, that a mirror or a job refers to.
pub async fn check_store_exists(
    client: &Client,
    name: &SharedStoreName,
    used: &SharedStoreUse,
) -> Result<(), Failure> {
    let uses = fetch_workload_options(client, name.owner_workload()).await?.uses.unwrap_or_default();
    let (exists, kind) = match used.is_container {
        true => (uses.containers.contains_key(SHARED_STORE_ENTRY_NAME), "container"),
        false => (
            uses.stores.contains_key(&used.entry_name()),
            if used.is_database { "database" } else { "store" },
        ),
    };
    if exists {
        return Ok(());
    }
    Err(Failure::new(format!("there is no {kind} {name}"))
        .fix(format!("first deploy the service that has `shared: {}`; see `orbweave store ls`", name.name())))
}

/// Returns the label conditions that all writers of a shared store have. They determine the store's home.
fn common_requirements(name: &SharedStoreName, workloads: &[PreparedWorkload]) -> Selector {
    let is_user = |prepared: &&PreparedWorkload| {
        prepared.manifest.manifest.spec.uses.shared_stores().any(|used| used.name == *name && !used.is_mirror)
    };
    let conditions =
        workloads.iter().filter(is_user).map(|user| user.spec.requires.conditions().collect::<BTreeSet<_>>());
    let common = conditions.reduce(|common, other| &common & &other).unwrap_or_default();
    Vec::from_iter(common).join(",").parse().unwrap_or_default()
}

/// Merges a manifest's settings for a shared store with the store's current settings.
///
/// Omitted settings normally keep their values. However, a manifest defines the store completely if it
/// specifies a size and contains all of the store's users. While the workloads in `others` also use the
/// store, its size can only grow and its `ttl` cannot change.
fn merge_store_settings(
    name: &SharedStoreName,
    specified: &[&SharedStoreUse],
    current: &WorkloadOptions,
    others: &[String],
) -> Result<WorkloadOptions, Failure> {
    let (containers, stores): (Vec<&SharedStoreUse>, Vec<&SharedStoreUse>) =
        specified.iter().partition(|used| used.is_container);
    let (is_sole_user, others) = (others.is_empty(), others.join(", "));
    let size = |specified: Option<u64>, current: Option<u64>| match (specified, current) {
        (Some(specified), Some(current)) if specified < current && !is_sole_user => {
            let size = words::bytes(current);
            output::note(&format!(
                "the store {name} keeps its larger size of {size}, because the store is also used by \
                 {others}"
            ));
            Some(current)
        }
        _ => specified.or(current),
    };
    let mut uses = current.uses.clone().unwrap_or_default();
    // A key-value store and a database may have the same shared name.
    for entry in stores.iter().map(|used| used.entry_name()).collect::<BTreeSet<_>>() {
        let stores: Vec<_> = stores.iter().filter(|used| used.entry_name() == entry).collect();
        let bytes_max = consistent_setting_value(name, "mesh", stores.iter().map(|used| used.bytes_max))?;
        let lifetime_ms = consistent_setting_value(name, "ttl", stores.iter().map(|used| used.value_ttl_ms))?;
        let exists = uses.stores.contains_key(&entry);
        let store = uses.stores.entry(entry).or_default();
        if exists && !is_sole_user && lifetime_ms.is_some() && lifetime_ms != store.lifetime_ms {
            let ttl =
                store.lifetime_ms.map_or("no ttl".to_owned(), |ms| format!("a ttl of {}", words::age(ms)));
            return Err(Failure::new(format!(
                "cannot change the `ttl` of a shared store: {name} has {ttl}, and is also used by {others}"
            ))
            .fix("remove `ttl` from this manifest, or choose another name for the store"));
        }
        if lifetime_ms.is_some() || (is_sole_user && bytes_max.is_some()) {
            store.lifetime_ms = lifetime_ms;
        }
        store.url = Some(MESH.to_owned());
        store.bytes_max = size(bytes_max, store.bytes_max).or(Some(STORE_BYTES));
    }
    if !containers.is_empty() {
        let bytes_max = consistent_setting_value(name, "mesh", containers.iter().map(|used| used.bytes_max))?;
        let container = uses.containers.entry(SHARED_STORE_ENTRY_NAME.to_owned()).or_default();
        container.mesh = size(bytes_max, container.mesh).or(Some(CONTAINER_BYTES));
    }
    let across_zones = consistent_setting_value(
        name,
        "acrossZones",
        specified.iter().map(|used| used.spreads_across_zones),
    )?;
    let may_reset =
        is_sole_user && (across_zones.is_some() || specified.iter().any(|used| used.bytes_max.is_some()));
    let is_across =
        across_zones == Some(true) || (current.spread_voters_across_zones == Some(true) && !may_reset);
    let mirror_to =
        consistent_setting_value(name, "mirrorTo", specified.iter().map(|used| used.mirror_to.clone()))?;
    if mirror_to.is_some() || is_sole_user {
        uses.mirror_to = mirror_to;
    }
    let is_per_site =
        consistent_setting_value(name, "perSite", specified.iter().map(|used| Some(used.is_per_site)))?;
    uses.per_site = (is_per_site == Some(true)).then(PerSite::default);
    let mut options = WorkloadOptions::default();
    (options.uses, options.spread_voters_across_zones) = (Some(uses), is_across.then_some(true));
    Ok(options)
}

/// Returns the value that a manifest specifies for one setting of a shared store, if any. Fails if the
/// manifest specifies different values in different places.
fn consistent_setting_value<T: Ord>(
    name: &SharedStoreName,
    field: &str,
    values: impl Iterator<Item = Option<T>>,
) -> Result<Option<T>, Failure> {
    let mut values: BTreeSet<T> = values.flatten().collect();
    if values.len() > 1 {
        return Err(Failure::new(format!("the manifest specifies different values of `{field}` for {name}"))
            .fix("specify the setting in one place only"));
    }
    Ok(values.pop_first())
}
