//! `provider`: where a workload keeps its data, changed while it runs. Each step is a generation of the workload. The
//! nodes copy and cut over by themselves, so this command may be interrupted at any time.

mod target;
mod watch;

use super::secret;
use super::uses::{container_provider, store_provider};
use crate::args::{ProviderArgs, ProviderCommand, ProviderListArgs, ProviderSetArgs};
use crate::client::naming::wanted;
use crate::client::workloads::{options_of, submit_with};
use crate::output::{self, Format, cell, table};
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
use orbweave_model::uses::{ContainerUse, Migration, MigrationStage as Stage, Trial, Uses};
use orbweave_trust::SecretKey;
use serde::Serialize;
use serde_json::json;
use target::Target;

/// A store or a container.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Row {
    name: String,
    provider: String,
    /// What the manifest names instead.
    manifest: Option<String>,
    moving_to: Option<String>,
    /// The nodes on which it fails.
    failing: Vec<OutageView>,
}

/// Does what was said.
pub async fn run(client: &Client, dir: &StateDir, command: ProviderCommand) -> Result<(), Failure> {
    match &command {
        ProviderCommand::Ls(args) => list(client, args).await,
        ProviderCommand::Set(args) => Swap::new(client, dir, &args.workload)?.set(args).await,
        ProviderCommand::Resume(args) => Swap::new(client, dir, args)?.resume(false).await,
        ProviderCommand::Cancel(args) => Swap::new(client, dir, args)?.resume(true).await,
    }
}

/// A manifest that is deployed leaves swapped providers as they are, and waits for the end of a copy.
pub fn carry_on(
    name: &WorkloadName,
    known: &WorkloadOptions,
    wanted: &mut WorkloadOptions,
) -> Result<(), Failure> {
    let Some(known) = &known.uses else { return Ok(()) };
    no_copy_under_way(name, known)?;
    let Some(uses) = &mut wanted.uses else { return Ok(()) };
    uses.keep_swaps(known);
    for Row { name: what, provider, .. } in rows(uses).iter().filter(|row| row.manifest.is_some()) {
        output::note(&format!("{what} of {name} stays at {provider}, as `orbweave provider set` said"));
    }
    Ok(())
}

/// Until a copy is completed only the nodes know which provider holds.
pub fn no_copy_under_way(name: &WorkloadName, uses: &Uses) -> Result<(), Failure> {
    let Some(Migration { store, to, stage: Stage::Copy | Stage::Cancel, .. }) = &uses.migration else {
        return Ok(());
    };
    Err(Failure::new(format!("keyvalue.{store} of {name} is being moved to {}", store_provider(to)))
        .fix(format!("first run `orbweave provider resume {name}`, or `orbweave provider cancel {name}`")))
}

async fn list(client: &Client, args: &ProviderListArgs) -> Result<(), Failure> {
    let mut rows = rows(&uses_of(client, &args.name).await?);
    let outages = outages(client, &args.name).await?;
    for row in &mut rows {
        row.failing.extend(outages.iter().filter(|outage| outage.name == row.name).cloned());
    }
    if args.output.format == Format::Json {
        return output::say_json(&rows);
    }
    let cells = |Row { name, provider, manifest, moving_to, failing }| {
        let moving =
            moving_to.map(|to| format!("moving to {to}; see `orbweave provider resume {}`", args.name));
        let note =
            failure_text(&failing).or(moving).or(manifest.map(|named| format!("the manifest says {named}")));
        [name, provider, note.unwrap_or_default()].map(|text| cell(text, None)).into()
    };
    output::say(&table(&["NAME", "PROVIDER", "NOTE"], rows.into_iter().map(cells).collect()))
}

/// The failing providers of a workload. A released node reports none.
pub async fn outages(client: &Client, name: &WorkloadName) -> Result<Vec<OutageView>, Failure> {
    Ok(crate::client::optional(client, &format!("/v1/workloads/{name}/outages")).await?.unwrap_or_default())
}

/// Where, since when and why one provider fails.
pub fn failure_text(outages: &[OutageView]) -> Option<String> {
    let OutageView { node, since_ms, reason, .. } = outages.iter().min_by_key(|outage| outage.since_ms)?;
    let nodes = if outages.len() > 1 { format!("{} nodes", outages.len()) } else { node.clone() };
    Some(format!("failing on {nodes} since {} UTC: {reason}", words::moment(*since_ms)))
}

fn rows(uses: &Uses) -> Vec<Row> {
    let stores = uses.stores.iter().map(|(name, store)| Row {
        name: format!("keyvalue.{name}"),
        provider: store_provider(store),
        manifest: uses.replaced.stores.get(name).map(store_provider),
        moving_to: uses
            .migration
            .as_ref()
            .filter(|moved| moved.store == *name)
            .map(|moved| store_provider(&moved.to)),
        failing: Vec::new(),
    });
    let containers = uses.containers.iter().map(|(name, container)| Row {
        name: format!("blobstore.{name}"),
        provider: container_provider(container),
        manifest: uses.replaced.containers.get(name).map(container_provider),
        moving_to: None,
        failing: Vec::new(),
    });
    stores.chain(containers).collect()
}

async fn uses_of(client: &Client, name: &WorkloadName) -> Result<Uses, Failure> {
    wanted(client, name).await?;
    Ok(options_of(client, name).await?.uses.unwrap_or_default())
}

/// Whether two addresses have a server in common, and name the same database or bucket there.
fn is_same_store(one: &str, other: &str) -> bool {
    let place = |url: &str| match (url.parse(), url.parse()) {
        (Ok(RedisAddress { servers, primary, database }), _) => Some((servers, primary, database)),
        (_, Ok(NatsAddress { servers, bucket })) => Some((servers, Some(bucket), 0)),
        _ => None,
    };
    place(one).zip(place(other)).is_some_and(|(one, other)| {
        (&one.1, one.2) == (&other.1, other.2) && one.0.iter().any(|server| other.0.contains(server))
    })
}

/// A change of one workload's providers.
struct Swap<'a> {
    client: &'a Client,
    operator: SecretKey,
    name: &'a WorkloadName,
    format: Format,
}

impl<'a> Swap<'a> {
    fn new(client: &'a Client, dir: &StateDir, args: &'a ProviderArgs) -> Result<Self, Failure> {
        let operator = signing::operator_key(dir, args.operator_key.as_deref())?;
        Ok(Self { client, operator, name: &args.name, format: args.output.format })
    }

    async fn set(&self, args: &ProviderSetArgs) -> Result<(), Failure> {
        let uses = uses_of(self.client, self.name).await?;
        let before = uses.migration.as_ref();
        let (store, to) = match Target::read(&args.provider, args.secret.clone(), &uses)? {
            Target::Store(store, to) => (store, to),
            Target::Container(..) if args.copy => {
                return Err(Failure::new("--copy moves key-value stores, and no objects")
                    .fix("copy the objects by other means, and leave --copy out"));
            }
            Target::Container(container, to) => {
                if let Some(login) = to.secret.as_ref().filter(|_| !args.force)
                    && !secret::is_set(self.client, login).await?
                {
                    return Err(Failure::new(format!("the secret {login} is not set")).fix(format!(
                        "`orbweave secret set {login}`; or add --force if nodes have it as a file"
                    )));
                }
                if to.s3.is_some() && !args.force {
                    no_copy_under_way(self.name, &uses)?;
                    let stays = format!("blobstore.{container} of {} stays where it was", self.name);
                    self.try_bucket(before, &to).await.map_err(|failure| failure.about(stays))?;
                }
                self.change(before, |uses| uses.swap_container(&container, to)).await?;
                return self.tell(format!("blobstore.{container}"), None).await;
            }
        };
        if !args.force || before.is_some_and(|migration| migration.store != store) {
            no_copy_under_way(self.name, &uses)?;
        }
        let from = &uses.stores[&store];
        // Another size or login leaves the data where it is.
        let copies = args.copy && from.url != to.url;
        if copies && (from.url.is_none() || to.url.is_none()) {
            return Err(Failure::new("a store in memory is another one on each node, and cannot be copied")
                .fix("leave --copy out"));
        }
        if !copies && from.url != to.url {
            output::note(&format!("Without --copy the keys stay behind at {}", store_provider(from)));
        }
        let id = u64::from_le_bytes(random_bytes().map_err(Failure::new)?);
        let migration = Migration { id, store, to, copies, overwrites: args.overwrite, stage: Stage::Check };
        if args.force || *from == migration.to {
            return self.adopt(before, &migration, None).await;
        }
        watch::nodes(self.client, self.name, copies).await?;
        self.change(before, |uses| uses.migration = Some(migration.clone())).await?;
        self.complete(migration).await
    }

    /// Has the workload's nodes list a bucket.
    async fn try_bucket(&self, before: Option<&Migration>, bucket: &ContainerUse) -> Result<(), Failure> {
        if watch::nodes(self.client, self.name, false).await.is_err() {
            output::note(&format!("No node of this zone runs {}, so the bucket was not tried", self.name));
            return Ok(());
        }
        let id = u64::from_le_bytes(random_bytes().map_err(Failure::new)?);
        self.change(before, |uses| uses.trial = Some(Trial { id, container: bucket.clone() })).await?;
        let tried = watch::bucket_tried(self.client, self.name).await;
        self.change(before, |uses| uses.trial = None).await?;
        tried
    }

    /// Refuses a copy over the keys of another store, as far as addresses tell.
    async fn is_unused(&self, url: &str) -> Result<(), Failure> {
        let workloads: Vec<WorkloadView> = self.client.get("/v1/workloads").await?;
        for WorkloadView { name, .. } in &workloads {
            let uses = options_of(self.client, name).await?.uses.unwrap_or_default();
            let next = uses.migration.filter(|_| name != self.name).map(|next| (next.store, next.to));
            let mut stores = uses.stores.into_iter().chain(next);
            if let Some((store, _)) =
                stores.find(|(_, store)| store.url.as_deref().is_some_and(|other| is_same_store(url, other)))
            {
                return Err(Failure::new(format!("{url} has the keys of keyvalue.{store} of {name}"))
                    .fix("name another database, as in redis://HOST/1, or another bucket"));
            }
        }
        Ok(())
    }

    async fn resume(&self, cancels: bool) -> Result<(), Failure> {
        let name = self.name;
        let Some(mut migration) = uses_of(self.client, name).await?.migration else {
            return Err(Failure::new(format!("no store of {name} is being moved"))
                .fix(format!("see `orbweave provider ls {name}`")));
        };
        if cancels && migration.stage == Stage::Check {
            self.abandon(&migration).await?;
            return self.tell(format!("keyvalue.{}", migration.store), None).await;
        }
        if cancels {
            self.enter(&mut migration, Stage::Cancel).await?;
        }
        self.complete(migration).await
    }

    async fn complete(&self, mut migration: Migration) -> Result<(), Failure> {
        let what = format!("keyvalue.{}", migration.store);
        let stays = format!("{what} of {} stays where it was", self.name);
        if migration.stage == Stage::Check {
            let check = async {
                if let Some(url) = migration.to.url.as_ref().filter(|_| migration.copies) {
                    self.is_unused(url).await?;
                }
                watch::checked(self.client, self.name, migration.copies).await
            };
            if let Err(failure) = check.await {
                self.abandon(&migration).await?;
                return Err(failure.about(stays));
            }
            if !migration.copies {
                return self.adopt(Some(&migration), &migration, None).await;
            }
            self.enter(&mut migration, Stage::Copy).await?;
            output::note(&format!(
                "Copying; if this is interrupted, run `orbweave provider resume {}`",
                self.name
            ));
        }
        let end = tokio::select! {
            end = watch::ended(self.client, self.name) => end?,
            failure = self.superseded(&migration) => return Err(failure),
        };
        if end.state == MigrationState::Moved {
            return self.adopt(Some(&migration), &migration, Some(end)).await;
        }
        self.abandon(&migration).await?;
        if end.keys > 0 {
            output::note(
                "What was copied stays at the new provider: the next `provider set --copy` needs --overwrite",
            );
        }
        if migration.stage == Stage::Cancel {
            return self.tell(what, None).await;
        }
        // A node that died is the likely cause, and is in the way of the next attempt.
        let lost = watch::nodes(self.client, self.name, true).await.err();
        Err(lost.unwrap_or_else(|| Failure::new(end.why.unwrap_or_default())).about(stays))
    }

    /// Returns once another command has ended the migration.
    async fn superseded(&self, migration: &Migration) -> Failure {
        loop {
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            match uses_of(self.client, self.name).await {
                Ok(uses) if uses.migration.as_ref().is_some_and(|now| now.id == migration.id) => {}
                other => return other.err().unwrap_or_else(|| self.changed_meanwhile()),
            }
        }
    }

    async fn enter(&self, migration: &mut Migration, stage: Stage) -> Result<(), Failure> {
        let next = Migration { stage, ..migration.clone() };
        self.change(Some(migration), |uses| uses.migration = Some(next)).await?;
        migration.stage = stage;
        Ok(())
    }

    async fn abandon(&self, migration: &Migration) -> Result<(), Failure> {
        self.change(Some(migration), |uses| uses.migration = None).await
    }

    async fn adopt(
        &self,
        before: Option<&Migration>,
        Migration { store, to, .. }: &Migration,
        copied: Option<MigrationView>,
    ) -> Result<(), Failure> {
        let adopt = |uses: &mut Uses| {
            uses.migration = None;
            uses.swap_store(store, to.clone());
        };
        self.change(before, adopt).await?;
        self.tell(format!("keyvalue.{store}"), copied).await
    }

    /// Hands in the next generation, if the migration is still the one that was read.
    async fn change(
        &self,
        before: Option<&Migration>,
        change: impl FnOnce(&mut Uses),
    ) -> Result<(), Failure> {
        let Self { client, name, .. } = *self;
        let (spec, known) = (wanted(client, name).await?, options_of(client, name).await?);
        let mut options = known.clone();
        let uses = options.uses.get_or_insert_default();
        if uses.migration.as_ref() != before {
            return Err(self.changed_meanwhile());
        }
        // An interrupted command may have left one.
        uses.trial = None;
        change(uses);
        if options == known {
            return Ok(());
        }
        options.stores = voters::of_stores(client, name, &spec, (&known, &options)).await?;
        let spec = WorkloadSpec { generation: spec.generation + 1, ..spec };
        let status: Status = client.get("/v1/status").await?;
        submit_with(client, &self.operator, status.mesh, name, (&spec, &options)).await
    }

    fn changed_meanwhile(&self) -> Failure {
        Failure::new(format!("another command changed the providers of {} meanwhile", self.name))
            .fix(format!("see `orbweave provider ls {}`", self.name))
    }

    async fn tell(&self, what: String, copied: Option<MigrationView>) -> Result<(), Failure> {
        let row = rows(&uses_of(self.client, self.name).await?).into_iter().find(|row| row.name == what);
        let (name, provider) = (self.name, row.ok_or_else(|| self.changed_meanwhile())?.provider);
        if self.format == Format::Json {
            let copied =
                copied.map(|end| json!({ "keys": end.keys, "bytes": end.bytes, "pausedMs": end.paused_ms }));
            return output::say_json(
                &json!({ "workload": name, "name": what, "provider": provider, "copied": copied }),
            );
        }
        let data = copied.map_or(
            "no data was moved".to_owned(),
            |MigrationView { keys, bytes, paused_ms, .. }| {
                format!("keys copied: {keys} ({}), longest pause: {paused_ms} ms", words::bytes(bytes))
            },
        );
        output::say(&format!("{what} of {name} is at {provider}; {data}\n"))
    }
}
