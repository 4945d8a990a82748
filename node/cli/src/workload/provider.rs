//! `provider`: changes the backend of a workload's store or container while the workload runs. Each step is a
//! new generation of the workload. The nodes copy and cut over by themselves, so this command may be
//! interrupted at any time.

mod target;
mod watch;

use super::secret;
use super::uses::{format_container_provider, format_store_provider};
use crate::args::{ProviderArgs, ProviderCommand, ProviderListArgs, ProviderSetArgs};
use crate::client::naming::fetch_deployed_spec;
use crate::client::workloads::{fetch_workload_options, submit_workload_with_options};
use crate::output::{self, Format, cell, format_table};
use crate::signing;
use crate::store::voters;
use orbweave_api::Client;
use orbweave_api::types::{Status, WorkloadView};
use orbweave_api::uses::{MigrationState, MigrationView, OutageView};
use orbweave_core::workload::{WorkloadOptions, WorkloadSpec};
use orbweave_dir::{StateDir, random_bytes};
use orbweave_failure::Failure;
use orbweave_input::words;
use orbweave_model::WorkloadName;
use orbweave_model::provider_url::{NatsAddress, RedisAddress};
use orbweave_model::uses::{ContainerUse, Migration, MigrationStage as Stage, ProviderTrial, Uses};
use orbweave_trust::SecretKey;
use serde::Serialize;
use serde_json::json;
use target::Target;

/// A store or container in the output of `provider ls`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ProviderRow {
    name: String,
    provider: String,
    /// The provider that the manifest specifies. Present only if `provider set` has overridden that provider.
    manifest: Option<String>,
    moving_to: Option<String>,
    /// Current outages of the provider, as reported by each affected node.
    failing: Vec<OutageView>,
}

/// Runs a `provider` subcommand.
pub async fn run(client: &Client, dir: &StateDir, command: ProviderCommand) -> Result<(), Failure> {
    match &command {
        ProviderCommand::Ls(args) => list_providers(client, args).await,
        ProviderCommand::Set(args) => {
            ProviderSwap::new(client, dir, &args.workload)?.set_provider(args).await
        }
        ProviderCommand::Resume(args) => {
            ProviderSwap::new(client, dir, args)?.resume_or_cancel_migration(false).await
        }
        ProviderCommand::Cancel(args) => {
            ProviderSwap::new(client, dir, args)?.resume_or_cancel_migration(true).await
        }
    }
}

/// Copies the provider overrides made with `provider set` into the options of a new deployment. Fails while a
/// store's data is being copied to a new provider.
pub fn preserve_provider_overrides(
    name: &WorkloadName,
    current: &WorkloadOptions,
    desired: &mut WorkloadOptions,
) -> Result<(), Failure> {
    let Some(current) = &current.uses else { return Ok(()) };
    ensure_no_copy_in_progress(name, current)?;
    let Some(uses) = &mut desired.uses else { return Ok(()) };
    uses.keep_swaps(current);
    for ProviderRow { name: label, provider, .. } in
        provider_rows(uses).iter().filter(|row| row.manifest.is_some())
    {
        output::note(&format!(
            "{label} of {name} keeps the provider {provider}, which was set with `orbweave provider set`"
        ));
    }
    Ok(())
}

/// Fails if a store's data is being copied to a new provider. Until the copy completes, only the nodes can
/// determine which provider is authoritative.
pub fn ensure_no_copy_in_progress(name: &WorkloadName, uses: &Uses) -> Result<(), Failure> {
    let Some(Migration { store, to, stage: Stage::Copy | Stage::Cancel, .. }) = &uses.migration else {
        return Ok(());
    };
    Err(Failure::new(format!("keyvalue.{store} of {name} is being moved to {}", format_store_provider(to)))
        .fix(format!("first run `orbweave provider resume {name}`, or `orbweave provider cancel {name}`")))
}

async fn list_providers(client: &Client, args: &ProviderListArgs) -> Result<(), Failure> {
    let mut rows = provider_rows(&fetch_uses_section(client, &args.name).await?);
    let outages = fetch_outages(client, &args.name).await?;
    for row in &mut rows {
        row.failing.extend(outages.iter().filter(|outage| outage.name == row.name).cloned());
    }
    if args.output.format == Format::Json {
        return output::print_json(&rows);
    }
    let cells = |ProviderRow { name, provider, manifest, moving_to, failing }| {
        let moving =
            moving_to.map(|to| format!("moving to {to}; see `orbweave provider resume {}`", args.name));
        let note = format_outages(&failing)
            .or(moving)
            .or(manifest.map(|named| format!("the manifest specifies {named}")));
        [name, provider, note.unwrap_or_default()].map(|text| cell(text, None)).into()
    };
    output::print(&format_table(&["NAME", "PROVIDER", "NOTE"], rows.into_iter().map(cells).collect()))
}

/// Fetches the current outages of a workload's providers. Returns an empty list if the node runs an earlier
/// release that does not report outages.
pub async fn fetch_outages(client: &Client, name: &WorkloadName) -> Result<Vec<OutageView>, Failure> {
    Ok(crate::client::get_json_if_supported(client, &format!("/v1/workloads/{name}/outages"))
        .await?
        .unwrap_or_default())
}

/// Formats where, since when and why one provider is failing.
pub fn format_outages(outages: &[OutageView]) -> Option<String> {
    let OutageView { node, since_ms, reason, .. } = outages.iter().min_by_key(|outage| outage.since_ms)?;
    let nodes = if outages.len() > 1 { format!("{} nodes", outages.len()) } else { node.clone() };
    Some(format!("failing on {nodes} since {} UTC: {reason}", words::moment(*since_ms)))
}

fn provider_rows(uses: &Uses) -> Vec<ProviderRow> {
    let stores = uses.stores.iter().map(|(name, store)| ProviderRow {
        name: <[&str; 2]>::from(orbweave_model::uses::store_field_and_name(name)).join("."),
        provider: format_store_provider(store),
        manifest: uses.replaced.stores.get(name).map(format_store_provider),
        moving_to: uses
            .migration
            .as_ref()
            .filter(|moved| moved.store == *name)
            .map(|moved| format_store_provider(&moved.to)),
        failing: Vec::new(),
    });
    let containers = uses.containers.iter().map(|(name, container)| ProviderRow {
        name: format!("blobstore.{name}"),
        provider: format_container_provider(container),
        manifest: uses.replaced.containers.get(name).map(format_container_provider),
        moving_to: None,
        failing: Vec::new(),
    });
    stores.chain(containers).collect()
}

async fn fetch_uses_section(client: &Client, name: &WorkloadName) -> Result<Uses, Failure> {
    fetch_deployed_spec(client, name).await?;
    Ok(fetch_workload_options(client, name).await?.uses.unwrap_or_default())
}

/// Returns whether two addresses share a server and name the same database or bucket on it.
fn is_same_store(one: &str, other: &str) -> bool {
    let location = |url: &str| match (url.parse(), url.parse()) {
        (Ok(RedisAddress { servers, primary_name: primary, database }), _) => {
            Some((servers, primary, database))
        }
        (_, Ok(NatsAddress { servers, bucket })) => Some((servers, Some(bucket), 0)),
        _ => None,
    };
    location(one).zip(location(other)).is_some_and(|(one, other)| {
        (&one.1, one.2) == (&other.1, other.2) && one.0.iter().any(|server| other.0.contains(server))
    })
}

/// An operation that changes the provider of one of a workload's stores or containers.
struct ProviderSwap<'a> {
    client: &'a Client,
    operator_key: SecretKey,
    workload_name: &'a WorkloadName,
    output_format: Format,
}

impl<'a> ProviderSwap<'a> {
    fn new(client: &'a Client, dir: &StateDir, args: &'a ProviderArgs) -> Result<Self, Failure> {
        let operator = signing::load_operator_key(dir, args.operator_key.as_deref())?;
        Ok(Self {
            client,
            operator_key: operator,
            workload_name: &args.name,
            output_format: args.output.format,
        })
    }

    async fn set_provider(&self, args: &ProviderSetArgs) -> Result<(), Failure> {
        let uses = fetch_uses_section(self.client, self.workload_name).await?;
        let before = uses.migration.as_ref();
        let (store, to) = match Target::parse_argument(&args.provider, args.secret.clone(), &uses)? {
            Target::Store(store, to) => (store, to),
            Target::Container(..) if args.copy => {
                return Err(Failure::new("--copy applies only to key-value stores, not to containers")
                    .fix("copy the objects by other means, and omit --copy"));
            }
            Target::Container(container, to) => {
                if let Some(login) = to.secret.as_ref().filter(|_| !args.force)
                    && !secret::is_secret_set(self.client, login).await?
                {
                    return Err(Failure::new(format!("the secret {login} is not set")).fix(format!(
                        "run `orbweave secret set {login}`, or add --force if the nodes have the secret as \
                         a file"
                    )));
                }
                if to.s3.is_some() && !args.force {
                    ensure_no_copy_in_progress(self.workload_name, &uses)?;
                    let unchanged = format!(
                        "the provider of blobstore.{container} of {} was not changed",
                        self.workload_name
                    );
                    self.test_bucket(before, &to).await.map_err(|failure| failure.about(unchanged))?;
                }
                self.update_uses(before, |uses| uses.swap_container(&container, to)).await?;
                return self.print_result(format!("blobstore.{container}"), None).await;
            }
        };
        if !args.force || before.is_some_and(|migration| migration.store != store) {
            ensure_no_copy_in_progress(self.workload_name, &uses)?;
        }
        let from = &uses.stores[&store];
        // Changing only the size or credentials does not move the data.
        let copies = args.copy && from.url != to.url;
        if copies && (from.url.is_none() || to.url.is_none()) {
            return Err(Failure::new("an in-memory store is separate on each node, and cannot be copied")
                .fix("omit --copy"));
        }
        if !copies && from.url != to.url {
            output::note(&format!(
                "Without --copy, the existing keys remain in {}",
                format_store_provider(from)
            ));
        }
        let id = u64::from_le_bytes(random_bytes().map_err(Failure::new)?);
        let migration = Migration { id, store, to, copies, overwrites: args.overwrite, stage: Stage::Check };
        if args.force || *from == migration.to {
            return self.switch_provider(before, &migration, None).await;
        }
        watch::fetch_migration_states(self.client, self.workload_name, copies).await?;
        self.update_uses(before, |uses| uses.migration = Some(migration.clone())).await?;
        self.complete_migration(migration).await
    }

    /// Tests access to an S3 bucket by having the workload's nodes list its objects.
    async fn test_bucket(&self, before: Option<&Migration>, bucket: &ContainerUse) -> Result<(), Failure> {
        if watch::fetch_migration_states(self.client, self.workload_name, false).await.is_err() {
            output::note(&format!(
                "No node of this zone runs {}, so the bucket was not tested",
                self.workload_name
            ));
            return Ok(());
        }
        let id = u64::from_le_bytes(random_bytes().map_err(Failure::new)?);
        self.update_uses(before, |uses| {
            uses.provider_trial = Some(ProviderTrial { id, container: bucket.clone() })
        })
        .await?;
        let tried = watch::wait_until_bucket_tested(self.client, self.workload_name).await;
        self.update_uses(before, |uses| uses.provider_trial = None).await?;
        tried
    }

    /// Fails if a store of any workload already uses the database or bucket at `url`, because a copy would
    /// overwrite that store's keys. Only the addresses are compared.
    async fn ensure_target_provider_unused(&self, url: &str) -> Result<(), Failure> {
        let workloads: Vec<WorkloadView> = self.client.get("/v1/workloads").await?;
        for WorkloadView { name, .. } in &workloads {
            let uses = fetch_workload_options(self.client, name).await?.uses.unwrap_or_default();
            let next =
                uses.migration.filter(|_| name != self.workload_name).map(|next| (next.store, next.to));
            let mut stores = uses.stores.into_iter().chain(next);
            if let Some((store, _)) =
                stores.find(|(_, store)| store.url.as_deref().is_some_and(|other| is_same_store(url, other)))
            {
                return Err(Failure::new(format!(
                    "a copy to {url} could overwrite keys: that address is already used by the store \
                     keyvalue.{store} of {name}"
                ))
                .fix("name another database, as in redis://HOST/1, or another bucket"));
            }
        }
        Ok(())
    }

    async fn resume_or_cancel_migration(&self, cancels: bool) -> Result<(), Failure> {
        let name = self.workload_name;
        let Some(mut migration) = fetch_uses_section(self.client, name).await?.migration else {
            return Err(Failure::new(format!("no store of {name} is being moved"))
                .fix(format!("see `orbweave provider ls {name}`")));
        };
        if cancels && migration.stage == Stage::Check {
            self.abandon_migration(&migration).await?;
            return self.print_result(format!("keyvalue.{}", migration.store), None).await;
        }
        if cancels {
            self.submit_migration_stage(&mut migration, Stage::Cancel).await?;
        }
        self.complete_migration(migration).await
    }

    async fn complete_migration(&self, mut migration: Migration) -> Result<(), Failure> {
        let label = format!("keyvalue.{}", migration.store);
        let unchanged = format!("the provider of {label} of {} was not changed", self.workload_name);
        if migration.stage == Stage::Check {
            let check = async {
                if let Some(url) = migration.to.url.as_ref().filter(|_| migration.copies) {
                    self.ensure_target_provider_unused(url).await?;
                }
                watch::wait_until_provider_checked(self.client, self.workload_name, migration.copies).await
            };
            if let Err(failure) = check.await {
                self.abandon_migration(&migration).await?;
                return Err(failure.about(unchanged));
            }
            if !migration.copies {
                return self.switch_provider(Some(&migration), &migration, None).await;
            }
            self.submit_migration_stage(&mut migration, Stage::Copy).await?;
            output::note(&format!(
                "Copying the keys; if this command is interrupted, run `orbweave provider resume {}`",
                self.workload_name
            ));
        }
        let end = tokio::select! {
            end = watch::wait_for_migration_outcome(self.client, self.workload_name) => end?,
            failure = self.wait_until_migration_superseded(&migration) => return Err(failure),
        };
        if end.state == MigrationState::Moved {
            return self.switch_provider(Some(&migration), &migration, Some(end)).await;
        }
        self.abandon_migration(&migration).await?;
        if end.keys > 0 {
            output::note(
                "The copied keys remain in the new provider: the next `provider set --copy` needs \
                 --overwrite",
            );
        }
        if migration.stage == Stage::Cancel {
            return self.print_result(label, None).await;
        }
        // A dead node is the likely cause, and would also block the next attempt.
        let lost = watch::fetch_migration_states(self.client, self.workload_name, true).await.err();
        Err(lost.unwrap_or_else(|| Failure::new(end.why.unwrap_or_default())).about(unchanged))
    }

    /// Returns once another command has ended the migration.
    async fn wait_until_migration_superseded(&self, migration: &Migration) -> Failure {
        loop {
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            match fetch_uses_section(self.client, self.workload_name).await {
                Ok(uses) if uses.migration.as_ref().is_some_and(|now| now.id == migration.id) => {}
                other => return other.err().unwrap_or_else(|| self.concurrent_change_error()),
            }
        }
    }

    async fn submit_migration_stage(&self, migration: &mut Migration, stage: Stage) -> Result<(), Failure> {
        let next = Migration { stage, ..migration.clone() };
        self.update_uses(Some(migration), |uses| uses.migration = Some(next)).await?;
        migration.stage = stage;
        Ok(())
    }

    async fn abandon_migration(&self, migration: &Migration) -> Result<(), Failure> {
        self.update_uses(Some(migration), |uses| uses.migration = None).await
    }

    async fn switch_provider(
        &self,
        before: Option<&Migration>,
        Migration { store, to, .. }: &Migration,
        copied: Option<MigrationView>,
    ) -> Result<(), Failure> {
        let adopt = |uses: &mut Uses| {
            uses.migration = None;
            uses.swap_store(store, to.clone());
        };
        self.update_uses(before, adopt).await?;
        self.print_result(format!("keyvalue.{store}"), copied).await
    }

    /// Applies `change` to the workload's `uses` and submits the result as the next generation. Fails if the
    /// workload's current migration differs from `before`.
    async fn update_uses(
        &self,
        before: Option<&Migration>,
        change: impl FnOnce(&mut Uses),
    ) -> Result<(), Failure> {
        let Self { client, workload_name: name, .. } = *self;
        let (spec, current) =
            (fetch_deployed_spec(client, name).await?, fetch_workload_options(client, name).await?);
        let mut options = current.clone();
        let uses = options.uses.get_or_insert_default();
        if uses.migration.as_ref() != before {
            return Err(self.concurrent_change_error());
        }
        // An interrupted command may have left a bucket test behind.
        uses.provider_trial = None;
        change(uses);
        if options == current {
            return Ok(());
        }
        options.stores = voters::choose_store_voters(client, name, &spec, (&current, &options)).await?;
        let spec = WorkloadSpec { generation: spec.generation + 1, ..spec };
        let status: Status = client.get("/v1/status").await?;
        submit_workload_with_options(client, &self.operator_key, status.mesh, name, (&spec, &options))
            .await
            .map(drop)
    }

    fn concurrent_change_error(&self) -> Failure {
        Failure::new(format!("another command changed the providers of {} concurrently", self.workload_name))
            .fix(format!("see `orbweave provider ls {}`", self.workload_name))
    }

    async fn print_result(&self, label: String, copied: Option<MigrationView>) -> Result<(), Failure> {
        let row = provider_rows(&fetch_uses_section(self.client, self.workload_name).await?)
            .into_iter()
            .find(|row| row.name == label);
        let (name, provider) =
            (self.workload_name, row.ok_or_else(|| self.concurrent_change_error())?.provider);
        if self.output_format == Format::Json {
            let copied =
                copied.map(|end| json!({ "keys": end.keys, "bytes": end.bytes, "pausedMs": end.paused_ms }));
            return output::print_json(
                &json!({ "workload": name, "name": label, "provider": provider, "copied": copied }),
            );
        }
        let data = copied.map_or(
            "no data was moved".to_owned(),
            |MigrationView { keys, bytes, paused_ms, .. }| {
                format!("keys copied: {keys} ({}), longest pause: {paused_ms} ms", words::bytes(bytes))
            },
        );
        output::print(&format!("{label} of {name} uses {provider}; {data}\n"))
    }
}
