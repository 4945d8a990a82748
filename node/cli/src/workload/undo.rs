//! `rollout undo`: deploys the specification that the previous revision had.

use super::conflicts::{self, Version};
use super::{history, rollout};
use crate::args::RolloutChangeArgs;
use crate::client::naming::fetch_deployed_spec;
use crate::client::staging::Permission;
use crate::client::workloads::{Change, fetch_rollout, fetch_workload_options, submit_change};
use crate::output::{self, sanitise_for_terminal};
use crate::signing;
use orbweave_api::Client;
use orbweave_api::types::Status;
use orbweave_core::register::STORE_BYTES;
use orbweave_core::workload::{Revision, Rollout, WorkloadSpec};
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_model::uses::{DatabaseKind, Uses};
use orbweave_model::{Wall, WorkloadName};
use orbweave_trust::{Release, ReleaseStatement, Strict};
use std::collections::BTreeMap;

pub(super) async fn run(client: &Client, dir: &StateDir, args: RolloutChangeArgs) -> Result<(), Failure> {
    let operator = signing::load_operator_key(dir, args.operator_key.as_deref())?;
    let publisher = signing::load_publisher_key(dir, args.key.as_deref())?;
    let status: Status = client.get("/v1/status").await?;
    let name = &args.name;
    let current = (fetch_deployed_spec(client, name).await?, fetch_workload_options(client, name).await?);
    let state = fetch_rollout(client, name).await?.map(|rollout| rollout.state);
    let Some((target, update)) = current.0.rollout.clone().and_then(|of| Some((of.previous.clone()?, of)))
    else {
        return Err(Failure::new(format!("{name} has no previous revision to roll back to"))
            .fix("deploy the version that you want to run"));
    };
    let read = |release: &[u8]| {
        Release::read(release, &Strict)
            .map_err(|e| Failure::new(format!("cannot read the previous release: {e}")))
    };
    let (release, previous_release) = (read(&current.0.release)?, read(&target.release)?);
    let (version, before) = (previous_release.version.clone(), target.generation);
    let running = Revision { generation: before, release: target.release.clone(), ..current.0.revision() };
    let previous_config = current.1.update_plan.as_ref().and_then(|plan| plan.previous_config.clone());
    if previous_config.is_none()
        && running == target
        && (release.blake3, &release.version) == (previous_release.blake3, &version)
    {
        return Err(Failure::new(format!("{name} was already rolled back to version {version}"))
            .fix("deploy the version that you want to run"));
    }
    let earlier = earlier_version(client, name, &current, &target).await?;
    let (spec, mut options) = earlier.clone().unwrap_or_else(|_| current.clone());
    if let Some(config) = previous_config.filter(|_| earlier.is_err()) {
        options.uses.get_or_insert_default().config = config;
    }
    // Sign the release again, because nodes reject one that is older than a release they already have.
    let now = Wall(output::now_ms());
    let statement = ReleaseStatement {
        publisher: publisher.public(),
        sequence: signing::next_sequence(now, Some(&current.0.release)),
        expires: now + signing::DEPLOY_RELEASE_VALIDITY,
        ..previous_release
    };
    let (previous, update) =
        (rollout::rollback_target(&current.0, state), spec.rollout.clone().unwrap_or(update));
    let spec = WorkloadSpec {
        generation: current.0.generation + 1,
        origin: current.0.origin,
        part_of: rollout::with_independent_rollback(current.0.part_of.clone()),
        rollout: Some(Rollout { previous, paused: false, attempt: None, proven: None, ..update }),
        ..rollout::with_revision(spec, Revision { release: statement.sign(&publisher), ..target })
    };
    let change = Change { permission: Permission::Restore, ..Change::default() };
    let generation = submit_change(client, &operator, status.mesh, name, (&spec, &options), change).await?;
    for change in conflicts::differences(&current, &(spec, options)) {
        output::note(&sanitise_for_terminal(conflicts::format_difference(&change).trim_start()));
    }
    if let Err(why) = earlier {
        output::warn(&format!(
            "only the component and the settings of its instances are restored, because {why}. To restore the \
             other fields, deploy the earlier manifest"
        ));
    }
    if before + 1 < current.0.generation {
        output::note(&format!(
            "generation {before} has the last earlier revision that settled in all replicas; `orbweave rollout \
             history {name}` lists the others"
        ));
    }
    output::print(&format!(
        "Rolling {name} back to version {version} (generation {before}), as generation {generation}\n"
    ))
}

/// Returns the version that ran `target`, with the data that is in use now, or the reason why it cannot be restored.
async fn earlier_version(
    client: &Client,
    name: &WorkloadName,
    current: &Version,
    target: &Revision,
) -> Result<Result<Version, &'static str>, Failure> {
    let Some((spec, mut options)) = history::find_version(client, name, target).await? else {
        return Ok(Err("this node's audit log lacks that generation"));
    };
    let (now, mut then) =
        (current.1.uses.clone().unwrap_or_default(), options.uses.clone().unwrap_or_default());
    let site_lease = |uses: &Uses| uses.per_site.as_ref().map(|of| of.lease_ms.is_some());
    if spec.exclusive.is_some() != current.0.exclusive.is_some() || site_lease(&then) != site_lease(&now) {
        return Ok(Err("that generation keeps its data in another way"));
    }
    if now.migration.is_some() || now.provider_trial.is_some() {
        return Ok(Err("a change of provider is in progress"));
    }
    keep_moved_data(&mut then, &now);
    keep_raised_database_sizes(&mut then, &now);
    options.uses = Some(then).filter(|uses| options.uses.is_some() || *uses != Uses::default());
    conflicts::with_data_of(client, name, (spec, options), current).await.map(Ok)
}

/// A database may have outgrown its earlier size, and could then not grow.
fn keep_raised_database_sizes(then: &mut Uses, now: &Uses) {
    for (name, current) in now.databases(DatabaseKind::Sqlite).filter(|(_, used)| used.is_of_mesh()) {
        let restored = then.stores.get_mut(&DatabaseKind::Sqlite.store_key(name));
        if let Some(restored) = restored.filter(|used| used.is_of_mesh())
            && restored.bytes_max.unwrap_or(STORE_BYTES) < current.bytes_max.unwrap_or(STORE_BYTES)
        {
            restored.bytes_max = current.bytes_max;
        }
    }
}

/// Keeps the current provider, and its login, of each store and container that `provider set` has ever moved.
fn keep_moved_data(then: &mut Uses, now: &Uses) {
    (then.migration, then.provider_trial) = (None, None);
    let stores =
        keep_moved((&mut then.stores, &mut then.replaced.stores), (&now.stores, &now.replaced.stores));
    let containers = keep_moved(
        (&mut then.containers, &mut then.replaced.containers),
        (&now.containers, &now.replaced.containers),
    );
    let logins = stores.into_iter().map(|of| &of.secret).chain(containers.into_iter().map(|of| &of.secret));
    for (name, secret) in logins.flatten().filter_map(|name| now.secrets.get_key_value(name)) {
        then.secrets.entry(name.clone()).or_insert_with(|| secret.clone());
    }
}

/// Does that for one kind. Each pair has the providers in use, and the manifest's for those that were moved.
fn keep_moved<'a, T: Clone>(
    (used, replaced): (&mut BTreeMap<String, T>, &mut BTreeMap<String, T>),
    (used_now, replaced_now): (&'a BTreeMap<String, T>, &BTreeMap<String, T>),
) -> Vec<&'a T> {
    let mut kept = Vec::new();
    for (name, provider) in used {
        let is_moved = replaced.contains_key(name) || replaced_now.contains_key(name);
        if let Some(current) = used_now.get(name).filter(|_| is_moved) {
            provider.clone_from(current);
            replaced.remove(name);
            replaced.extend(replaced_now.get(name).map(|original| (name.clone(), original.clone())));
            kept.push(current);
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the grants of a manifest with one store at `urls[0]`, which was then moved to the other URLs.
    fn moved(urls: &[&str]) -> Uses {
        let store = |url: &str| {
            let mut store = orbweave_model::uses::StoreUse::default();
            store.url = Some(url.to_owned());
            store
        };
        let mut uses = Uses::default();
        uses.stores.insert("carts".to_owned(), store(urls[0]));
        urls[1..].iter().for_each(|url| uses.swap_store("carts", store(url)));
        uses
    }

    #[test]
    fn the_size_of_a_database_is_never_lowered() {
        let sized = |mib: Option<u64>| {
            let mut uses = moved(&[orbweave_model::uses::MESH]);
            let mut database = uses.stores.remove("carts").unwrap();
            database.bytes_max = mib.map(|mib| mib << 20);
            uses.stores.insert("sqlite:default".to_owned(), database);
            uses
        };
        for (then, now, expected) in
            [(None, Some(100), Some(100)), (Some(8), None, None), (None, Some(8), None)]
        {
            let mut restored = sized(then);
            keep_raised_database_sizes(&mut restored, &sized(now));
            assert_eq!(restored, sized(expected), "{then:?}, {now:?}");
        }
    }

    #[test]
    fn only_a_provider_that_was_never_moved_is_restored() {
        for (then, now, expected) in [
            (&["mesh"][..], &["mesh", "a"][..], &["mesh", "a"][..]),
            (&["mesh", "a"], &["mesh", "a", "b"], &["mesh", "b"]),
            (&["mesh", "a"], &["mesh", "a", "mesh"], &["mesh"]),
            (&["mesh", "a"], &["a"], &["a"]),
            (&["a"], &["b"], &["a"]),
        ] {
            let mut restored = moved(then);
            keep_moved_data(&mut restored, &moved(now));
            assert_eq!(restored, moved(expected), "{then:?}, {now:?}");
        }
    }
}
