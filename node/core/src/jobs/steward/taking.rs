//! Jobs that are handed over to this node: each is examined, and taken in with all that it needs.

use super::{GONE_MAX, Steward};
use crate::context::Context;
use crate::event::{Event, EventKind};
use crate::io::Output;
use crate::job::message::{JobMessage, StewardMessage, name_taken};
use crate::job::ticket::{JobSpec, Pack};
use crate::job::{JOBS_MAX, Kept};
use crate::jobs::Jobs;
use crate::jobs::tickets::TicketError;
use crate::jobs::view::View;
use orbweave_model::{Hash, NodeId, WorkloadName};
use orbweave_state::record::Record;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Why this node refuses to coordinate a job.
#[derive(Debug, thiserror::Error)]
enum TakeError {
    #[error("{}", name_taken(.name))]
    NameTaken { name: WorkloadName },
    #[error(
        "a job of the name {name} is over, and is not run again; what it wrote was forgotten to make room for others"
    )]
    Forgotten { name: WorkloadName },
    #[error("node {} looks after {JOBS_MAX} jobs that are not over", .node.short())]
    TooManyRunning { node: NodeId },
    #[error("node {} remembers as many jobs as it can", .node.short())]
    TooManyForgotten { node: NodeId },
    #[error(transparent)]
    Ticket(#[from] TicketError),
}

impl Jobs {
    /// Somebody hands a job over to this node as one of its stewards.
    pub(in crate::jobs) fn on_take(
        &mut self,
        ctx: &mut Context,
        view: &View<'_>,
        from: NodeId,
        bytes: &[u8],
    ) {
        let (name, ticket, spec) = match view.examine_ticket(ctx, bytes) {
            Ok(examined) => examined,
            Err(why) => {
                let event = Event::new(EventKind::JobRefused, "a job was refused").about(from);
                return ctx.notify(event.because(why.to_string()));
            }
        };
        let digest = ticket.digest();
        let answer = match self.take_job(ctx, view, from, &name, ticket, spec) {
            Ok(true) => None,
            Ok(false) => return,
            Err(why) => Some(why.to_string()),
        };
        ctx.send(from, JobMessage::Taken(name, digest, answer));
    }

    /// Whether the job is here already, with all that it needs.
    fn take_job(
        &mut self,
        ctx: &mut Context,
        view: &View<'_>,
        from: NodeId,
        name: &WorkloadName,
        ticket: Record,
        spec: Arc<JobSpec>,
    ) -> Result<bool, TakeError> {
        if let Some(known) = self.stewarded.get_mut(name) {
            if known.identity != spec.identity(&ticket.id().author) {
                known.is_contested = true;
                if known.missing.is_empty() || !known.is_out_of_reach {
                    return Err(TakeError::NameTaken { name: name.clone() });
                }
                // It promised nothing yet, and cannot: this one may do better.
                view.acceptable(ctx, &ticket, &spec)?;
                self.forget_job(ctx, view, name);
                return self.take_job(ctx, view, from, name, ticket, spec);
            }
            known.asked_by.insert(from);
            if spec.cancelled && !known.spec.cancelled {
                (known.ticket, known.spec, known.is_newest_durable) = (ticket, spec, false);
                // Where something is missing still, the ticket is written once all is here.
                if known.missing.is_empty() {
                    self.persist_ticket(ctx, name);
                }
                return Ok(false);
            }
            if known.is_durable && !known.counts() {
                return Ok(false);
            }
            if known.is_durable {
                let (promised, is_newest) = (known.promised, known.is_newest_durable);
                if promised > 0 && known.leader(0) == from {
                    // It may want to lead under the first ballot, and is too late for that.
                    self.send_steward(ctx, from, name, StewardMessage::Outdated(promised));
                }
                return Ok(is_newest);
            }
            self.fetch_for_job(ctx, from, name);
            return Ok(false);
        }
        if self.gone.contains_key(name) {
            return Err(TakeError::Forgotten { name: name.clone() });
        }
        let release = view.acceptable(ctx, &ticket, &spec)?;
        self.make_room_for_job(ctx, view)?;
        let component = release.statement().blake3;
        let recall = self.recall_taken(view, &ticket);
        let mut steward = Steward::new(ticket, spec, Some(release), ctx.now.mono);
        // One that it looked after before it forgot was led by somebody since.
        (steward.is_new, steward.recall) = (recall.is_none(), recall);
        steward.missing = steward.spec.inputs.iter().map(|pack| pack.hash).chain([component]).collect();
        steward.asked_by.insert(from);
        self.stewarded.insert(name.clone(), steward);
        self.fetch_for_job(ctx, from, name);
        Ok(false)
    }

    /// Forgets the job that was over first, where there are as many as may be. Its name stays taken:
    /// a steward that missed its end would have it run again.
    fn make_room_for_job(&mut self, ctx: &mut Context, view: &View<'_>) -> Result<(), TakeError> {
        if self.stewarded.len() < JOBS_MAX {
            return Ok(());
        }
        let over = self.stewarded.iter().filter(|(_, steward)| steward.is_over);
        let first = over.min_by_key(|(_, steward)| steward.ticket.hlc()).map(|(name, _)| name.clone());
        let first = first.ok_or(TakeError::TooManyRunning { node: ctx.me })?;
        if self.gone.len() >= GONE_MAX {
            return Err(TakeError::TooManyForgotten { node: ctx.me });
        }
        if let Some(until) = self.stewarded.get(&first).map(|steward| steward.forget_at) {
            self.persist(ctx, Kept::key(&first, "gone"), Kept::Gone(first.clone(), until));
            self.gone.insert(first.clone(), until);
        }
        self.forget_job(ctx, view, &first);
        Ok(())
    }

    /// Brings the component and all inputs here, from who has them.
    fn fetch_for_job(&mut self, ctx: &mut Context, from: NodeId, name: &WorkloadName) {
        let Some(steward) = self.stewarded.get_mut(name) else { return };
        steward.is_out_of_reach = false;
        let Some(release) = &steward.release else { return };
        let mut providers = vec![from];
        providers.extend(steward.others(ctx.me));
        let component = Pack { hash: release.statement().blake3, size: release.statement().size };
        let packs: BTreeMap<Hash, u64> =
            steward.spec.inputs.iter().chain([&component]).map(|pack| (pack.hash, pack.size)).collect();
        let missing = packs.into_iter().filter(|(hash, _)| steward.missing.contains(hash));
        for (hash, size) in missing.collect::<Vec<_>>() {
            ctx.emit(Output::Fetch { hash, size, providers: providers.clone() });
        }
    }
}
