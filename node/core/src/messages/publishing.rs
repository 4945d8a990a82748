//! Publishing by local workloads. A message is accepted if the workload's specification allows the topic and
//! the queue has capacity, and is acknowledged once it is durable.

use super::view::{MessagingView, WorkloadStatus};
use super::waiting::{MessageSource, QueueUsage, QueuedMessage};
use super::{DeliveryTarget, Messages};
use crate::context::Context;
use crate::interface::{Event, EventKind, Output};
use crate::io::CommandId;
use crate::messaging::{
    BODY_BYTES_MAX, LIFETIME_MAX, Message, MessageAddress, Publication, PublishError, Quota,
};
use orbweave_model::{Branch, Namespace, WorkloadName};
use rand::RngExt;

impl Messages {
    /// Publishes a message from a local instance. The result is reported as a `Output::Published`.
    pub fn publish(
        &mut self,
        ctx: &mut Context,
        view: &MessagingView<'_>,
        id: CommandId,
        publication: &Publication,
    ) {
        if let Err(why) = self.try_publish(ctx, view, id, publication) {
            ctx.emit(Output::Published { id, result: Err(why) });
        }
    }

    fn try_publish(
        &mut self,
        ctx: &mut Context,
        view: &MessagingView<'_>,
        id: CommandId,
        publication: &Publication,
    ) -> Result<(), PublishError> {
        let Publication { workload, topic, body, reply_to, lifetime, .. } = publication;
        let to = MessageAddress::parse(topic)?;
        if let Some(reply_to) = reply_to {
            MessageAddress::parse(reply_to)?;
        }
        let is_allowed = match (view.node_queries.workload_status(workload), &to) {
            (WorkloadStatus::Deployed(topics), MessageAddress::Topic(topic)) => {
                topics.may_publish(topic) && topic.is_open_to(view.node_queries.isolation(), workload)
            }
            // Any workload that receives messages may reply to them.
            (WorkloadStatus::Deployed(topics), MessageAddress::Inbox { .. }) => !topics.subscribes.is_empty(),
            _ => false,
        };
        if !is_allowed {
            return Err(PublishError::Denied { workload: workload.clone(), topic: topic.clone() });
        }
        if body.len() > BODY_BYTES_MAX {
            return Err(PublishError::TooLong { len: body.len() });
        }
        ctx.disk.check_writable().map_err(PublishError::Unwritable)?;
        let targets = view.resolve_targets(workload, &to, &[]);
        let at = (ctx.wall_time(), ctx.rng.random());
        let message = Message::from_publication((ctx.mesh, ctx.me), publication, to, at)
            .map_err(|why| PublishError::Unwritable(why.to_string()))?;
        let source = MessageSource::Workload(workload.clone());
        self.make_queue_space(ctx, view, &source, message.len())?;
        let mut queued = QueuedMessage::new(ctx.now.mono, message, source, (*lifetime).min(LIFETIME_MAX));
        queued.excluded_workloads = targets.iter().filter_map(DeliveryTarget::workload).cloned().collect();
        self.stage_message(ctx, queued, (targets, 0), Some(id));
        Ok(())
    }

    fn check_queue_space(
        &self,
        view: &MessagingView<'_>,
        source: &MessageSource,
        added: u64,
    ) -> Result<(), PublishError> {
        if let Some((namespace, bytes_max)) = view.quota_of(source) {
            let bytes = self.queue.bytes_of_sources(|other| view.is_limited_by(&namespace, other));
            if bytes.saturating_add(added) > bytes_max {
                return Err(PublishError::NamespaceFull { namespace, bytes, bytes_max });
            }
        }
        let full = |(whose, used): (Quota, QueueUsage)| PublishError::Full {
            messages: used.message_count,
            bytes: used.total_bytes,
            whose,
        };
        self.queue.check_capacity(source, added, self.options.waiting_bytes_max).map_err(full)
    }

    /// Frees queue space for a message of `bytes` bytes by dropping messages that have no subscribers, oldest
    /// first.
    fn make_queue_space(
        &mut self,
        ctx: &mut Context,
        view: &MessagingView<'_>,
        source: &MessageSource,
        bytes: u64,
    ) -> Result<(), PublishError> {
        while let Err(error) = self.check_queue_space(view, source, bytes) {
            let counts = |queued: &QueuedMessage| match &error {
                PublishError::NamespaceFull { bytes_max, .. } if bytes > *bytes_max => false,
                PublishError::NamespaceFull { namespace, .. } => {
                    view.is_limited_by(namespace, &queued.source)
                }
                PublishError::Full { whose: Quota::Node, .. } => true,
                _ => queued.source == *source,
            };
            // Until this node has caught up with its zone, it does not know the subscribers.
            let is_unwanted = |queued: &QueuedMessage| {
                view.has_discovered_all_members
                    && !view.is_on_scheduled_links
                    && queued.targets.keys().all(|to| *to == DeliveryTarget::UnresolvedSubscribers)
                    && view.resolve_targets(
                        &queued.message.workload,
                        queued.message.destination(),
                        &queued.excluded_workloads,
                    ) == [DeliveryTarget::UnresolvedSubscribers]
            };
            let unwanted = self.queue.iter().find(|(_, queued)| counts(queued) && is_unwanted(queued));
            let Some(number) = unwanted.map(|(number, _)| number) else { return Err(error) };
            if let Some(queued) = self.queue.remove(ctx, number) {
                Branch::MessageEvicted.mark();
                self.dropped_message_count += 1;
                let text = format!(
                    "dropped a message to {} to free queue space: it has no subscribers",
                    queued.message.destination()
                );
                ctx.emit_event(Event::new(EventKind::MessageDropped, text).of(&queued.message.workload));
            }
        }
        Ok(())
    }
}

impl MessagingView<'_> {
    fn quota_of(&self, source: &MessageSource) -> Option<(Namespace, u64)> {
        match source {
            MessageSource::Workload(workload) => self.node_queries.message_quota(workload),
            MessageSource::Peer(_) => None,
        }
    }

    fn is_limited_by(&self, namespace: &Namespace, source: &MessageSource) -> bool {
        self.quota_of(source).is_some_and(|(own, _)| own == *namespace)
    }

    /// Returns the known targets of a message addressed to `to`, excluding the workloads in `all_but`. If no
    /// subscriber is known, returns `DeliveryTarget::UnresolvedSubscribers`, so that the message waits for the first
    /// subscriber.
    pub(super) fn resolve_targets(
        &self,
        publisher: &WorkloadName,
        to: &MessageAddress,
        all_but: &[WorkloadName],
    ) -> Vec<DeliveryTarget> {
        let topic = match to {
            MessageAddress::Inbox { node, workload, .. } => {
                return vec![DeliveryTarget::Inbox(*node, workload.clone())];
            }
            MessageAddress::Topic(topic) => topic,
        };
        let subscribers = self
            .node_queries
            .subscribers(publisher, topic)
            .into_iter()
            .filter(|name| !all_but.contains(name));
        if self.is_on_scheduled_links {
            // A node on scheduled links knows only the workloads that run or ran on it.
            let here = subscribers.filter(|name| !self.node_queries.local_instances(name).is_empty());
            return here
                .map(DeliveryTarget::Workload)
                .chain([DeliveryTarget::UnresolvedSubscribers])
                .collect();
        }
        let known: Vec<DeliveryTarget> =
            subscribers.filter(|_| self.has_discovered_all_members).map(DeliveryTarget::Workload).collect();
        if known.is_empty() { vec![DeliveryTarget::UnresolvedSubscribers] } else { known }
    }
}
