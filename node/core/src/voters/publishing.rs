//! Decides when this node publishes its roster.

use super::VoterGroupState;
use crate::context::Context;
use crate::durability::roster::{
    CopyProgress, OLD_VOTER_CHANGES_KEPT_MAX, Roster, RosterStoreUsage, VOTER_HISTORY_MAX,
};
use orbweave_model::{WorkloadName, wire};
use orbweave_state::record::RecordKind;
use std::time::Duration;

/// Minimum interval between publishing two rosters that differ only in copy progress.
const PROGRESS_PUBLISH_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval between publishing two rosters that supersede a roster from another process with this
/// node's key. If that process is still running, the two would otherwise overwrite each other without a pause.
pub(super) const CORRECTION_INTERVAL: Duration = Duration::from_secs(1);

impl VoterGroupState {
    /// Publishes a roster if it has changed. Changes that affect only progress or sizes are rate-limited,
    /// because they are frequent.
    pub(super) fn publish_roster(
        &mut self,
        ctx: &mut Context,
        name: &WorkloadName,
        mut roster: Roster,
        (copy, usage): (Option<CopyProgress>, Vec<RosterStoreUsage>),
    ) {
        let now = ctx.now.mono;
        let stage =
            |copy: Option<CopyProgress>| copy.map(|copy| (copy.source_voter_set, copy.is_nearly_complete));
        let is_due = self.own_roster.as_ref() != Some(&roster)
            || stage(roster.copy_progress) != stage(copy)
            || (roster.copy_progress != copy && now >= self.roster_published_at + PROGRESS_PUBLISH_INTERVAL)
            || self.usage_rate_limit.is_due(now, &roster.store_usage, &usage);
        self.is_correction_pending &= is_due;
        let is_too_soon = self.is_correction_pending && now < self.next_correction_at;
        if !is_due || is_too_soon || !ctx.disk.is_writable() {
            return;
        }
        if std::mem::take(&mut self.is_correction_pending) {
            self.next_correction_at = now + CORRECTION_INTERVAL;
        }
        self.usage_rate_limit.on_published(now, &roster.store_usage, &usage);
        (roster.copy_progress, roster.store_usage) = (copy, usage);
        roster.voter_change_history.drain(
            ..roster
                .voter_change_history
                .len()
                .saturating_sub(VOTER_HISTORY_MAX + OLD_VOTER_CHANGES_KEPT_MAX),
        );
        ctx.publish_record(RecordKind::ROSTER, name.as_str(), wire::encode(&roster), Vec::new());
        (self.own_roster, self.roster_published_at) = (Some(roster), now);
    }
}
