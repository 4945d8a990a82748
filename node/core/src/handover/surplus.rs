//! Decides how long the surplus replicas of a scaled-down service keep serving while none of its remaining slots runs.

use orbweave_model::{Mono, WorkloadName};
use std::collections::BTreeMap;
use std::time::Duration;

/// Time for which surplus replicas wait for a remaining slot to be placed. It covers the detection of a dead holder.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(15);
/// Time for which they wait in total, until a remaining slot runs.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(120);

/// The progress of the most advanced slot that remains after a scale-down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RemainingSlots {
    /// No node could take a slot. The surplus replicas may be using the capacity that it needs.
    Unplaceable,
    Placeable,
    Starting,
    Running,
}

#[derive(Debug, Default)]
pub(crate) struct SurplusReplicas {
    /// When the wait began, and whether a remaining slot has been placed since then.
    waits: BTreeMap<WorkloadName, (Mono, bool)>,
}

impl SurplusReplicas {
    /// Returns whether this node keeps its surplus replicas of a workload. `remaining` is `None` if it has none.
    pub fn review(&mut self, now: Mono, name: &WorkloadName, remaining: Option<RemainingSlots>) -> bool {
        let (since, was_placed) = self.waits.remove(name).unwrap_or((now, false));
        let was_placed = match remaining {
            Some(RemainingSlots::Placeable) => was_placed,
            Some(RemainingSlots::Starting) => true,
            Some(RemainingSlots::Unplaceable | RemainingSlots::Running) | None => return false,
        };
        let keeps = now.since(since) < if was_placed { TOTAL_TIMEOUT } else { PLACEMENT_TIMEOUT };
        if keeps {
            self.waits.insert(name.clone(), (since, was_placed));
        }
        keeps
    }

    /// Returns the workloads that need a periodic review.
    pub fn workloads(&self) -> impl Iterator<Item = &WorkloadName> {
        self.waits.keys()
    }
}

#[cfg(test)]
mod tests {
    use super::RemainingSlots::{Placeable, Running, Starting, Unplaceable};
    use super::*;

    #[test]
    fn the_wait_is_bounded_and_starts_again_at_the_next_scale_down() {
        let (mut surplus, name) = (SurplusReplicas::default(), "shop".parse().unwrap());
        for (second, remaining, keeps) in [
            (0, Some(Placeable), true),
            (14, Some(Placeable), true),
            (15, Some(Placeable), false),
            (100, Some(Placeable), true),
            (102, Some(Starting), true),
            (150, Some(Placeable), true),
            (219, Some(Starting), true),
            (220, Some(Starting), false),
            (300, Some(Starting), true),
            (301, Some(Running), false),
            (400, Some(Unplaceable), false),
            (500, Some(Starting), true),
            (501, None, false),
        ] {
            let now = Mono::default() + Duration::from_secs(second);
            assert_eq!(surplus.review(now, &name, remaining), keeps, "at {second} s");
            assert_eq!(surplus.workloads().count(), usize::from(keeps));
        }
    }
}
