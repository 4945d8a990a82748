//! Remembers the revision that this site ran when a deviation arrived. Empty slots run it while the deviation does
//! not start.

use super::Node;
use crate::catalogue::{DesiredWorkload, Pin};
use crate::entry::DatabaseEntry;
use crate::fleet_records::Stage;
use crate::io::Write;
use crate::workload::Revision;
use orbweave_model::{WorkloadName, wire};
use orbweave_scheduler::rivals::Phase;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The generation of a deviation, and the revision before it.
type Fallback = (u64, Revision);

#[derive(Debug, Default)]
pub(super) struct DeviationFallbacks(BTreeMap<WorkloadName, Fallback>);

fn entry_write(name: &WorkloadName, fallback: Option<&Fallback>) -> Write {
    let key = format!("before deviation {name}").into_bytes();
    let Some((generation, revision)) = fallback else { return Write::DropEntry { key } };
    let entry = DatabaseEntry::BeforeDeviation(name.clone(), *generation, Box::new(revision.clone()));
    Write::PutEntry { key, value: wire::encode(&entry) }
}

impl DeviationFallbacks {
    pub fn restore(&mut self, entries: &[DatabaseEntry]) {
        for entry in entries {
            if let DatabaseEntry::BeforeDeviation(name, generation, revision) = entry {
                self.0.insert(name.clone(), (*generation, (**revision).clone()));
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
        let with_fallback = deviating.zip(fallback.as_ref()).map(|((desired, pin), (_, revision))| {
            let earlier = self.new_pin(desired, (pin.stage, false), revision.clone(), pin.config.clone());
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

    fn choose_fallback(
        &self,
        name: &WorkloadName,
        desired: &DesiredWorkload,
        fix: &Revision,
    ) -> Option<Fallback> {
        let stored = self.deviation_fallbacks.0.get(name);
        if let Some(stored) = stored.filter(|(generation, _)| *generation == fix.generation) {
            return Some(stored.clone());
        }
        let runs = |revision: &&Revision| {
            let claims = self.catalogue.claims().get(name).into_iter().flatten();
            claims
                .flat_map(|(_, claim)| &claim.ranges)
                .any(|range| range.phase == Phase::Running && range.generation == Some(revision.generation))
        };
        // Reports could not tell a revision of the same generation from the deviation.
        let differs = |revision: &&Revision| revision.generation != fix.generation;
        let (stored, newest) = (stored.map(|(_, revision)| revision), desired.spec.revision());
        let previous = desired.rollout().and_then(|rollout| rollout.previous.as_ref());
        let known = [desired.pin.as_ref().map(|pin| &pin.revision), stored, Some(&newest), previous];
        let earlier = known.into_iter().flatten().filter(differs).find(runs).or(stored.filter(differs))?;
        Some((fix.generation, earlier.clone()))
    }

    /// Forgets all earlier revisions, because a key that has been revoked may have chosen one.
    pub(super) fn forget_deviation_fallbacks(&mut self) {
        for name in std::mem::take(&mut self.deviation_fallbacks.0).into_keys() {
            self.ctx.queue_uncounted_write(entry_write(&name, None));
            self.update_pin(&name);
        }
    }
}
