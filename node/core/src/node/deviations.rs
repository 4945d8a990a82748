//! Remembers the revision that this site ran when a deviation arrived. Empty slots run it while the deviation does
//! not start.

use super::Node;
use crate::catalogue::{DesiredWorkload, Pin};
use crate::entry::DatabaseEntry;
use crate::fleet_records::Stage;
use crate::io::Write;
use crate::workload::Revision;
use orbweave_model::{PublicKey, WorkloadName, wire};
use orbweave_scheduler::rivals::Phase;
use orbweave_trust::Roles;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The revision before a deviation.
#[derive(Debug, Clone, PartialEq)]
struct Fallback {
    deviation_generation: u64,
    revision: Revision,
    author: PublicKey,
}

#[derive(Debug, Default)]
pub(super) struct DeviationFallbacks(BTreeMap<WorkloadName, Fallback>);

fn entry_write(name: &WorkloadName, fallback: Option<&Fallback>) -> Write {
    let key = format!("before deviation {name}").into_bytes();
    let Some(Fallback { deviation_generation, revision, author }) = fallback.cloned() else {
        return Write::DropEntry { key };
    };
    let entry = DatabaseEntry::BeforeDeviation(name.clone(), deviation_generation, revision.into(), author);
    Write::PutEntry { key, value: wire::encode(&entry) }
}

impl DeviationFallbacks {
    pub fn restore(&mut self, entries: &[DatabaseEntry]) {
        for entry in entries {
            if let DatabaseEntry::BeforeDeviation(name, generation, revision, author) = entry {
                let (deviation_generation, revision) = (*generation, (**revision).clone());
                self.0.insert(name.clone(), Fallback { deviation_generation, revision, author: *author });
            }
        }
    }

    pub fn writes(&self) -> impl Iterator<Item = Write> {
        self.0.iter().map(|(name, fallback)| entry_write(name, Some(fallback)))
    }
}

impl Node {
    /// Adds the earlier revision to a workload's next pin, if that is a deviation.
    pub(super) fn add_fallback(&mut self, name: &WorkloadName, pin: Option<Arc<Pin>>) -> Option<Arc<Pin>> {
        let deviation = pin.as_deref().filter(|pin| pin.stage == Stage::Deviating);
        let deviating = self.catalogue.workloads().get(name).zip(deviation);
        let fallback =
            deviating.and_then(|(desired, pin)| self.choose_fallback(name, desired, &pin.revision));
        let with_fallback = deviating.zip(fallback.as_ref()).map(|((desired, pin), fallback)| {
            let revision = (fallback.revision.clone(), fallback.author);
            let earlier = self.new_pin(desired, (pin.stage, false), revision, pin.config.clone());
            Arc::new(Pin { before_deviation: Some(earlier), ..pin.clone() })
        });
        if self.deviation_fallbacks.0.get(name) != fallback.as_ref() {
            self.ctx.queue_uncounted_write(entry_write(name, fallback.as_ref()));
            match fallback {
                Some(fallback) => self.deviation_fallbacks.0.insert(name.clone(), fallback),
                None => self.deviation_fallbacks.0.remove(name),
            };
        }
        with_fallback.or(pin)
    }

    /// Returns the key that signed a workload's manifest. A site's own record of a workload has another author.
    pub(super) fn manifest_author(&self, desired: &DesiredWorkload) -> PublicKey {
        let template =
            desired.uses.site.as_ref().and_then(|site| self.catalogue.workloads().get(&site.template));
        template.unwrap_or(desired).record.id().author
    }

    fn choose_fallback(
        &self,
        name: &WorkloadName,
        desired: &DesiredWorkload,
        fix: &Revision,
    ) -> Option<Fallback> {
        let manifest_name = desired.uses.site.as_ref().map_or(name, |site| &site.template);
        let is_trusted = |author: &PublicKey| {
            self.authority.was_entrusted_with(author, Roles::OPERATE, manifest_name.as_str())
        };
        let stored = self.deviation_fallbacks.0.get(name).filter(|stored| is_trusted(&stored.author));
        if let Some(stored) = stored.filter(|stored| stored.deviation_generation == fix.generation) {
            return Some(stored.clone());
        }
        let runs = |(revision, _): &(&Revision, PublicKey)| {
            let claims = self.catalogue.claims().get(name).into_iter().flatten();
            claims
                .flat_map(|(_, claim)| &claim.ranges)
                .any(|range| range.phase == Phase::Running && range.generation == Some(revision.generation))
        };
        // Reports could not tell a revision of the same generation from the deviation.
        let is_usable = |(revision, author): &(&Revision, PublicKey)| {
            revision.generation != fix.generation && is_trusted(author)
        };
        let stored = stored.map(|stored| (&stored.revision, stored.author));
        let pinned = desired.pin.as_ref().map(|pin| (&pin.revision, pin.author));
        let (newest, previous) =
            (desired.spec.revision(), desired.rollout().and_then(|of| of.previous.as_ref()));
        let of_fleet = [&newest].into_iter().chain(previous).map(|of| (of, self.manifest_author(desired)));
        let known = pinned.into_iter().chain(stored).chain(of_fleet);
        let (revision, author) = known.filter(is_usable).find(runs).or(stored.filter(is_usable))?;
        Some(Fallback { deviation_generation: fix.generation, revision: revision.clone(), author })
    }
}
