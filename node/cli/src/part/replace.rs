//! Builds a workload's next generation, in which one part is replaced.

use super::users::User;
use crate::client::workloads::fetch_workload_options;
use crate::output;
use crate::signing::parts::{ListedPart, PartList};
use crate::signing::{self, DEPLOY_RELEASE_VALIDITY};
use crate::workload::deploy::parts::Publishers;
use crate::workload::rollout;
use bytes::Bytes;
use orbweave_api::Client;
use orbweave_api::types::RolloutState;
use orbweave_core::workload::{Rollout, WorkloadSpec};
use orbweave_failure::Failure;
use orbweave_input::component::compose::{Assembly, Part, Recipe};
use orbweave_input::component::{fit, interfaces, unmet};
use orbweave_model::uses::EXTENSIONS_LABEL;
use orbweave_model::{Hash, NodeId, WorkloadName};
use orbweave_trust::{Release, SecretKey, Strict};
use std::path::Path;

/// The new part, and everything that is needed to put it into workloads.
pub(super) struct Replacement {
    pub part: Part,
    pub identity: ListedPart,
    pub publishers: Publishers,
    pub key: SecretKey,
    /// The node that receives the new components.
    pub origin: NodeId,
}

impl Replacement {
    /// Returns the next specification of `user` and its component, or `None` if it needs no change.
    ///
    /// After a rollback, the part is replaced in the revision that runs, and not in the one that failed.
    pub async fn prepare(
        &self,
        client: &Client,
        user: &User,
    ) -> Result<Option<(WorkloadSpec, Bytes)>, Failure> {
        let name = &user.name;
        let base = match user.spec.original_before_revocation() {
            Some(original) => original,
            None => rollout::running_spec(&user.spec, user.rollout_state()),
        };
        let list = PartList::of_release(&base.release);
        // Replacing a part removes the reason for a stop only if the revoked key had published that part.
        // If the stop kept a previous revision, the latest one may never have worked.
        let stopped_by = user.spec.revoked_key_causing_stop();
        let is_settled = base.rollout.as_ref().is_none_or(|rollout| rollout.previous.is_none());
        if stopped_by.is_some()
            && (stopped_by != list.find(&self.part.name).map(|part| part.publisher) || !is_settled)
        {
            return Err(
                Failure::new("a revocation has stopped it").fix("deploy its manifest with the new part")
            );
        }
        let old = list.find(&self.part.name).filter(|old| **old != self.identity);
        if user.rollout_state() == Some(RolloutState::Paused)
            && user.parts.iter().any(|(part, _)| *part != self.identity)
        {
            return Err(Failure::new("its rollout is paused")
                .fix(format!("run `orbweave rollout resume {name}` or `orbweave rollout undo {name}`")));
        }
        let Some(old) = old else { return Ok(None) };
        if old.version == self.identity.version && old.hash != self.identity.hash {
            return Err(Failure::new(format!("it has the version {} with other content", old.version))
                .fix("give the new part a new `--version`"));
        }
        let statement = Release::read(&base.release, &Strict).map_err(Failure::new)?;
        // A new signature would make nodes trust code that no current publisher has signed.
        if !self.publishers.contains(&statement.publisher) {
            let publisher = statement.publisher.short();
            return Err(Failure::new(format!("its publisher {publisher} has no right to publish"))
                .fix("deploy its manifest with the new part"));
        }
        if statement.expires.0 <= output::now_ms() {
            return Err(Failure::new(format!("its release expired at {} UTC", statement.expires))
                .fix("deploy its manifest with the new part"));
        }
        let others = list.parts.iter().filter(|part| part.name != self.part.name);
        for part in others.filter(|part| !self.publishers.contains(&part.publisher)) {
            output::warn(&format!("{name} keeps the part {}, whose publisher is not trusted", part.name));
        }

        let before = download(client, name, statement.blake3).await?;
        let after = self.recompose(&before, &list)?;
        let options = fetch_workload_options(client, name).await?;
        fit::check_replacement(name, (&base, &options), &before, &after).map_err(|failure| {
            failure.about("with the new part").fix("deploy a manifest whose settings fit the new part")
        })?;
        let mut replaced = list.replaced.clone();
        replaced.push(old.hash);
        replaced.retain(|hash| *hash != self.identity.hash);
        let release = signing::sign_workload_release(
            &self.key,
            (&after, &PartList { replaced, main_publisher: list.main_publisher, ..PartList::default() }),
            (&statement.name, &statement.version),
            (DEPLOY_RELEASE_VALIDITY, Some(&user.spec.release)),
            Some(self.publishers.mesh),
            Path::new(name.as_str()),
        )?;
        let mut spec = WorkloadSpec {
            generation: user.spec.generation + 1,
            release,
            origin: Some(self.origin),
            part_of: rollout::with_independent_rollback(base.part_of.clone()),
            rollout: base.rollout.clone().map(|r| Rollout {
                paused: false,
                attempt: None,
                proven: None,
                ..r
            }),
            ..base
        };
        let is_newer =
            |bytes: &[u8]| interfaces::of(bytes).is_ok_and(|found| unmet::has_newer_imports(&found));
        if is_newer(&after) && !is_newer(&before) {
            spec.requires.and(EXTENSIONS_LABEL).map_err(fit::too_many_conditions)?;
        }
        let run_key = spec.run_key();
        if let Some(next) = &mut spec.rollout {
            rollout::inherit_rollout_state(next, run_key, &user.spec, user.rollout.as_ref());
        }
        Ok(Some((spec, after)))
    }

    /// Replaces the part in a composed component. Fails if it does less than the old part.
    fn recompose(&self, before: &Bytes, listed: &PartList) -> Result<Bytes, Failure> {
        let mut assembly = Assembly::open(before)?;
        for (_, part) in &mut assembly.parts {
            let signer = ListedPart::of_release(&part.name, &part.release)?.publisher;
            if part.name == self.part.name {
                *part = self.part.clone();
            } else if listed.find(&part.name).is_some_and(|listed| listed.publisher != signer) {
                // `revoke --resign` took this part over, but left its old release in the component.
                let (name, mesh) = (part.name.as_str(), self.publishers.mesh);
                part.release =
                    signing::sign_part(&self.key, &part.bytes, name, &part.version, mesh, Path::new(name))?;
            }
        }
        let after = assembly.compose()?;
        let connected = |bytes: &[u8]| {
            let mut parts = Recipe::of(bytes)?.into_iter().flat_map(|recipe| recipe.parts);
            let part = parts.find(|part| part.name == self.part.name);
            part.map(|part| part.interfaces).ok_or_else(|| Failure::new("its component lacks the part"))
        };
        if let Some(lost) = connected(before)?.difference(&connected(&after)?).next() {
            return Err(Failure::new(format!("the old part provides {lost}, but the new part does not"))
                .fix("if that is intended, deploy its manifest with the new part"));
        }
        Ok(after)
    }
}

async fn download(client: &Client, workload: &WorkloadName, hash: Hash) -> Result<Bytes, Failure> {
    let bytes = client.get_bytes(&format!("/v1/workloads/{workload}/components/{hash}")).await?;
    if Hash::of(&bytes) != hash {
        return Err(Failure::new(format!("the node returned other bytes than the component {hash}"))
            .fix("run the command on another node"));
    }
    Ok(bytes)
}
