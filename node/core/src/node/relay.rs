//! Connects the planning and relaying of job batches across contacts to the rest of the node.

use crate::contacts::{Contacts, Outlook};
use crate::context::Context;
use crate::cordon::Service;
use crate::job::assignment::ITEMS_PER_MESSAGE_MAX;
use crate::job_view::JobsView;
use crate::jobs::Jobs;
use crate::node::Node;
use crate::node::jobs::JobSubsystems;
use crate::peer_message::PeerMessage;
use crate::relay::{Relay, RelayView};
use crate::standing::Standing;
use orbweave_model::NodeId;

impl Node {
    /// Returns a copy of this node's knowledge of passes and of the work that is planned for them.
    #[doc(hidden)]
    pub fn contact_outlook(&self) -> Outlook {
        let worker = |node: NodeId| {
            let accepts_work = self.links.scheduled_node_health(node) == Some(Standing::Well)
                && self.catalogue.cordon_state(node) == Service::Open
                && !self.contacts.is_outdated(node);
            Some((node, (self.nodes.get(&node)?.clone(), accepts_work)))
        };
        let workers = self.links.scheduled_nodes().filter_map(worker).collect();
        self.contacts.outlook(self.ctx.wall_time(), self.live_ground_nodes().into_iter(), workers)
    }

    fn live_ground_nodes(&self) -> Vec<NodeId> {
        if self.is_on_scheduled_links() {
            return Vec::new();
        }
        let is_usable = |node: &NodeId| {
            !self.membership.is_alive_but_unreachable(*node) && !self.links.is_on_scheduled_links(*node)
        };
        self.membership.alive().filter(is_usable).collect()
    }

    /// Calls `act` on the job coordinator, with the contacts as of now.
    pub(super) fn with_planning(
        &mut self,
        act: impl FnOnce(&mut Jobs, &mut Context, &JobsView<'_>, &mut Contacts),
    ) {
        self.contacts.observe(self.ctx.wall_time(), self.live_ground_nodes().into_iter());
        let (JobSubsystems { jobs, contacts, .. }, ctx, refs) = self.borrow_job_subsystems();
        act(jobs, ctx, &refs.view(), contacts);
    }

    pub(crate) fn with_relay(&mut self, act: impl FnOnce(&mut Relay, &mut Context, &RelayView<'_>)) {
        let (JobSubsystems { relay, contacts, .. }, ctx, refs) = self.borrow_job_subsystems();
        act(relay, ctx, &RelayView { jobs: &refs.view(), contacts });
    }

    /// Runs the planning and relaying that is due.
    pub(super) fn advance_scheduled_jobs(&mut self) {
        let now = self.ctx.now.mono;
        if self.jobs.next_planning_at().is_some_and(|at| at <= now) {
            self.with_planning(Jobs::plan_scheduled_batches);
            self.drain_loopback_messages();
        }
        if self.relay.next_due().is_some_and(|at| at <= now) {
            self.with_relay(Relay::advance);
            self.drain_loopback_messages();
        }
    }

    pub(crate) fn on_assignment_message(&mut self, from: NodeId, message: PeerMessage) {
        if self.is_on_scheduled_links() {
            return self
                .with_relay(|relay, ctx, view| relay.on_message_from_ground(ctx, view, from, message));
        }
        let (now, is_own) = (self.ctx.wall_time(), from == self.ctx.me);
        let Some(is_from_ground) = self.nodes.get(&from).map(|info| !info.is_scheduled()) else { return };
        match &message {
            PeerMessage::BatchReports(reports) if reports.len() > ITEMS_PER_MESSAGE_MAX => return,
            PeerMessage::BatchReports(reports) if is_from_ground => {
                return self.with_planning(|jobs, ctx, view, contacts| {
                    reports
                        .iter()
                        .for_each(|report| jobs.on_batch_report(ctx, view, contacts, from, report.clone()));
                });
            }
            PeerMessage::BatchReports(_) => {}
            _ if !is_from_ground => return,
            // A leader updates its own schedule directly.
            PeerMessage::BatchesAssigned(assignments) => {
                for assignment in assignments {
                    if !is_own {
                        self.contacts.on_assignment_announced(now, assignment.clone());
                    }
                    let known = self.contacts.assignment(&assignment.batch);
                    if let Some(known) = known.filter(|_| self.jobs.is_coordinator_of(&assignment.batch.job))
                    {
                        self.relay.prefetch_output(&mut self.ctx, known);
                    }
                }
            }
            PeerMessage::StageBatch(assignment, _) if !is_own => {
                self.contacts.on_assignment_announced(now, *assignment.clone())
            }
            PeerMessage::BatchEnded(batch, worker, cost) => {
                self.contacts.end_assignment(now, batch, *worker, *cost)
            }
            PeerMessage::PassFailing(node, is_failing) => {
                self.contacts.set_pass_failing(now, *node, from, *is_failing);
                self.jobs.on_passes_changed(&self.ctx);
            }
            _ => {}
        }
        self.with_relay(|relay, ctx, view| relay.on_ground_message(ctx, view, from, message));
    }
}
