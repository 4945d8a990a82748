//! The revisions that sites run instead of a workload's newest.

use super::{Catalogue, DesiredWorkload};
use crate::context::Context;
use crate::fleet_records::Stage;
use crate::interface::Output;
use crate::workload::Revision;
use orbweave_model::{Hash, PublicKey, WorkloadName};
use orbweave_trust::Release;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The revision to which all of a workload's slots in this zone are bound.
#[derive(Debug, Clone)]
pub(crate) struct Pin {
    /// The reason.
    pub stage: Stage,
    pub downloads_newest: bool,
    pub revision: Revision,
    pub revision_hash: Hash,
    /// The key that signed the deviation, or else the workload.
    pub author: PublicKey,
    pub release: Result<Release, String>,
    pub config: BTreeMap<String, String>,
    /// For a deviation, the revision that the site ran before it.
    pub before_deviation: Option<Arc<Self>>,
}

impl Pin {
    pub fn is_same(a: Option<&Arc<Self>>, b: Option<&Arc<Self>>) -> bool {
        let (Some(a), Some(b)) = (a, b) else { return a.is_none() && b.is_none() };
        let [one, other] = [a, b].map(|of| {
            (of.stage, of.downloads_newest, &of.revision, of.author, &of.config, of.release.is_ok())
        });
        one == other && Self::is_same(a.before_deviation.as_ref(), b.before_deviation.as_ref())
    }
}

impl DesiredWorkload {
    /// Returns the pin, and that of the revision before a deviation.
    pub(crate) fn pins(&self) -> impl Iterator<Item = &Arc<Pin>> {
        std::iter::successors(self.pin.as_ref(), |pin| pin.before_deviation.as_ref())
    }

    pub(crate) fn is_deviating(&self) -> bool {
        self.pin.as_ref().is_some_and(|pin| pin.stage == Stage::Deviating)
    }

    /// Returns the revision that an operator last chose for this site: its deviation, or else the workload's latest.
    pub fn deployed_revision_hash(&self) -> Hash {
        let deviation = self.pin.as_ref().filter(|pin| pin.stage == Stage::Deviating);
        deviation.map_or(self.revision_hash, |pin| pin.revision_hash)
    }
}

impl Catalogue {
    pub fn set_pin(&mut self, ctx: &mut Context, name: &WorkloadName, pin: Option<Arc<Pin>>) {
        if let Some(desired) = self.desired_workloads.get_mut(name) {
            desired.pin = pin;
            self.changes.workloads_to_evaluate.insert(name.clone());
            self.changes.may_have_unused_components = true;
            ctx.emit(Output::WorkloadChanged(name.clone()));
        }
    }

    /// Sets the hash and the size of the component with which a zone deviates.
    pub fn set_deviating_component(
        &mut self,
        name: &WorkloadName,
        zone: &str,
        component: Option<(Hash, u64)>,
    ) {
        match component {
            Some(component) => self.deviating_components.insert((name.clone(), zone.to_owned()), component),
            None => self.deviating_components.remove(&(name.clone(), zone.to_owned())),
        };
    }

    /// Returns the hashes and sizes of the components with which zones deviate from workloads that exist.
    pub fn deviating_components(&self) -> impl Iterator<Item = (&WorkloadName, (Hash, u64))> {
        let all = self.deviating_components.iter().map(|((name, _), component)| (name, *component));
        all.filter(|(name, _)| self.desired_workloads.get(*name).is_some_and(|desired| !desired.spec.deleted))
    }

    /// Returns the zones that deviate from a workload, each with its component.
    pub fn deviations_from(&self, name: &WorkloadName) -> impl Iterator<Item = (&str, (Hash, u64))> {
        let from = self.deviating_components.range((name.clone(), String::new())..);
        from.take_while(move |((of, _), _)| of == name).map(|((_, zone), component)| (&**zone, *component))
    }

    /// Returns a workload that uses a component in some zone, and the component's size.
    pub fn find_component(&self, component: Hash) -> Option<(WorkloadName, u64)> {
        let releases = self.desired_workloads.iter().flat_map(|(name, desired)| {
            desired
                .releases()
                .map(move |release| (name, (release.statement().blake3, release.statement().size)))
        });
        releases
            .chain(self.deviating_components())
            .find_map(|(name, (hash, size))| (hash == component).then(|| (name.clone(), size)))
    }
}
