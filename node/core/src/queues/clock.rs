//! The clock by which messages expire. It follows monotonic time while the node runs, and the wall clock across a
//! restart. So a wall clock that jumps, for example when it is first synchronised, makes no message expire.

use super::disk;
use crate::context::Context;
use crate::messaging::queue::{QUEUE_ENTRIES, QueueEntry};
use orbweave_model::Mono;

/// The drift from the wall clock above which the difference is persisted.
const DRIFT_MS_MAX: u64 = 60_000;

#[derive(Debug, Default)]
pub(super) struct QueueClock {
    lead_over_mono_ms: i64,
    saved_lead_over_wall_ms: i64,
    /// Whether the time at which the node started is confirmed, or does not matter.
    is_trusted: bool,
}

fn mono_ms(now: Mono) -> i64 {
    (now.0 / 1_000_000) as i64
}

impl QueueClock {
    pub fn now_ms(&self, now: Mono) -> i64 {
        mono_ms(now).saturating_add(self.lead_over_mono_ms)
    }

    pub fn is_trusted(&self) -> bool {
        self.is_trusted
    }

    pub fn restore(&mut self, lead_over_wall_ms: i64) {
        self.saved_lead_over_wall_ms = lead_over_wall_ms;
    }

    pub fn start(&mut self, ctx: &Context, has_no_messages: bool) {
        (self.lead_over_mono_ms, self.is_trusted) = (self.lead_by_wall_clock_ms(ctx), has_no_messages);
    }

    fn lead_by_wall_clock_ms(&self, ctx: &Context) -> i64 {
        (ctx.wall_time().0 as i64)
            .saturating_add(self.saved_lead_over_wall_ms)
            .saturating_sub(mono_ms(ctx.now.mono))
    }

    pub fn tick(&mut self, ctx: &mut Context, has_messages: bool) {
        let lead_ms = self.lead_by_wall_clock_ms(ctx);
        if !self.is_trusted && ctx.may_expire_records() {
            // If in doubt, messages live longer.
            (self.lead_over_mono_ms, self.is_trusted) = (self.lead_over_mono_ms.min(lead_ms), true);
        }
        if self.is_trusted && has_messages && lead_ms.abs_diff(self.lead_over_mono_ms) > DRIFT_MS_MAX {
            self.saved_lead_over_wall_ms = self.now_ms(ctx.now.mono).saturating_sub(ctx.wall_time().0 as i64);
            self.write(ctx);
        }
    }

    pub fn rewrite(&self, ctx: &mut Context) {
        if self.saved_lead_over_wall_ms != 0 {
            self.write(ctx);
        }
    }

    fn write(&self, ctx: &mut Context) {
        disk::put(
            ctx,
            format!("{QUEUE_ENTRIES}clock").into_bytes(),
            QueueEntry::Clock(self.saved_lead_over_wall_ms),
        );
    }
}
