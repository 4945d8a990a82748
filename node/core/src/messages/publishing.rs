//! Publishing by local workloads. A message is accepted if the workload's specification allows the topic and
//! its queues have room, and is acknowledged once it is durable.

use super::Messages;
use super::storing::Completion;
use crate::context::Context;
use crate::interface::Output;
use crate::io::CommandId;
use crate::messaging::envelope::Envelope;
use crate::messaging::queue::{QueueKey, Target};
use crate::messaging::settings::TOPIC_LIFETIME_MAX;
use crate::messaging::{BODY_BYTES_MAX, LIFETIME, MessageAddress, Publication, PublishError, Quota, Urgency};
use crate::queues::{Account, Source};
use crate::recipients::view::{MessagingView, WorkloadStatus};
use orbweave_model::{InstanceId, Namespace, Wall, WorkloadName};
use rand::RngExt;
use std::time::Duration;

/// The messages of one command, each with the keys of its queues.
pub(super) type Prepared = (CommandId, Vec<(Envelope, Vec<QueueKey>)>);

/// Returns the run of an instance's messages. Its upper bits are the instance's.
pub(super) fn run_of(instance: InstanceId, turn: u16) -> u64 {
    instance.0.rotate_left(u16::BITS) ^ u64::from(turn)
}

impl Messages {
    /// Publishes all of one instance's messages, or none. The result is one [`Output::Published`].
    pub fn publish(
        &mut self,
        ctx: &mut Context,
        view: &MessagingView<'_>,
        id: CommandId,
        publications: Vec<Publication>,
    ) {
        self.wake(ctx, view);
        if let Err(why) = self.try_publish(ctx, view, id, publications) {
            ctx.emit(Output::Published { id, result: Err(why) });
        }
    }

    fn try_publish(
        &mut self,
        ctx: &mut Context,
        view: &MessagingView<'_>,
        id: CommandId,
        publications: Vec<Publication>,
    ) -> Result<(), PublishError> {
        let prepared = publications.into_iter().map(|publication| self.prepare(ctx, view, publication));
        let messages: Vec<(Envelope, Vec<QueueKey>)> = prepared.collect::<Result<_, _>>()?;
        self.admit(ctx, view, (id, messages))
    }

    /// Continues the publications that wait for a new queue.
    pub(super) fn resume_publications(&mut self, ctx: &mut Context, view: &MessagingView<'_>) {
        for (id, messages) in std::mem::take(&mut self.postponed) {
            if let Err(why) = self.admit(ctx, view, (id, messages)) {
                ctx.emit(Output::Published { id, result: Err(why) });
            }
        }
    }

    fn admit(
        &mut self,
        ctx: &mut Context,
        view: &MessagingView<'_>,
        (id, messages): Prepared,
    ) -> Result<(), PublishError> {
        ctx.disk.check_writable().map_err(PublishError::Unwritable)?;
        let (last, _) =
            messages.last().ok_or_else(|| PublishError::Unwritable("there are no messages".to_owned()))?;
        let additions = || {
            messages.iter().flat_map(|(envelope, keys)| keys.iter().map(|key| (key, envelope.size_bytes())))
        };
        if let Some((namespace, bytes_max)) = view.node_queries.message_quota(last.publisher()) {
            let bytes = self.namespace_bytes(view, &namespace, |account| !account.is_droppable);
            if bytes.saturating_add(additions().map(|(_, bytes)| bytes).sum()) > bytes_max {
                return Err(PublishError::NamespaceFull { namespace, bytes, bytes_max });
            }
        }
        self.queues.check_room(additions(), false).map_err(|shortage| {
            let (messages, bytes) = self.queues.contents(&shortage);
            let whose = if shortage.0.is_some() { Quota::Workload } else { Quota::Node };
            PublishError::Full { messages: usize::try_from(messages).unwrap_or(usize::MAX), bytes, whose }
        })?;
        if additions().filter(|(key, _)| !self.queues.prepare_to_append(ctx, key)).count() > 0 {
            self.postponed.push((id, messages));
            return Ok(());
        }
        let completion = Completion::Published(id, last.id(ctx.mesh));
        self.store(ctx, messages, None, completion);
        Ok(())
    }

    /// Checks a publication, and returns the message with the keys of its queues.
    fn prepare(
        &mut self,
        ctx: &mut Context,
        view: &MessagingView<'_>,
        mut publication: Publication,
    ) -> Result<(Envelope, Vec<QueueKey>), PublishError> {
        let (workload, to) = (publication.workload.clone(), MessageAddress::parse(&publication.topic)?);
        publication.reply_to.as_deref().map(MessageAddress::parse).transpose()?;
        let rule = match (view.node_queries.workload_status(&workload), &to) {
            (WorkloadStatus::Deployed(topics), MessageAddress::Topic(topic)) => topics
                .publishing_rule(topic)
                .filter(|_| topic.is_open_to(view.node_queries.isolation(), &workload))
                .map(|(filter, settings)| (filter.as_str(), settings, view.partition_max + LIFETIME)),
            // Any workload that receives messages may reply to them.
            (WorkloadStatus::Deployed(topics), MessageAddress::Inbox { .. }) => {
                (!topics.subscribes.is_empty()).then_some(("", None, LIFETIME))
            }
            _ => None,
        };
        let Some((filter, settings, default_lifetime)) = rule else {
            return Err(PublishError::Denied { workload, topic: publication.topic });
        };
        if publication.body.len() > BODY_BYTES_MAX {
            return Err(PublishError::TooLong { len: publication.body.len() });
        }
        if publication.has_topic_lifetime {
            publication.lifetime =
                settings.and_then(|of| of.lifetime_ms).map_or(default_lifetime, Duration::from_millis);
        }
        publication.lifetime = publication.lifetime.min(TOPIC_LIFETIME_MAX);
        if publication.urgency == Urgency::Normal {
            publication.urgency = settings.and_then(|of| of.priority).map_or(Urgency::Normal, Urgency::from);
        }
        let unresolved = Target::Unresolved(Vec::new());
        let targets = self.fan_out.expand(ctx.now.mono, view, (&workload, &to), &unresolved);
        let key = QueueKey {
            slot: publication.replica.map(|(slot, _)| slot),
            filter: filter.to_owned(),
            drops_oldest: settings.is_some_and(|of| of.drops_oldest),
            run: publication.replica.map_or(0, |(_, instance)| run_of(instance, publication.turn)),
            ..QueueKey::unordered(workload, publication.urgency, unresolved, None)
        };
        // Earlier messages to this topic may have had no subscriber, and must go first.
        let has_subscribers = targets.iter().any(|target| target.workload().is_some());
        if let Some(waiting) = self.queues.open_queue(&key).filter(|_| has_subscribers) {
            self.has_new_subscribers(ctx.now.mono, view, waiting);
        }
        let keys = targets.into_iter().map(|target| QueueKey { target, ..key.clone() }).collect();
        Ok((self.new_envelope(ctx, publication, to), keys))
    }

    pub(super) fn new_envelope(
        &mut self,
        ctx: &mut Context,
        publication: Publication,
        to: MessageAddress,
    ) -> Envelope {
        let number = self.last_message_number.get_or_insert_with(|| ctx.rng.random::<u32>().into());
        *number += 1;
        let at: (Wall, u64) = (ctx.wall_time(), *number);
        let mut envelope = Envelope::new(ctx.me, publication, to, at);
        envelope.expires_ms = self.queues.now_ms(ctx.now.mono).saturating_add_unsigned(envelope.lifetime_ms);
        envelope
    }

    /// Returns the bytes of those accounts of a namespace's workloads that `counts` selects.
    fn namespace_bytes(
        &self,
        view: &MessagingView<'_>,
        namespace: &Namespace,
        counts: fn(&Account) -> bool,
    ) -> u64 {
        let is_inside = |name: &WorkloadName| {
            view.node_queries.message_quota(name).is_some_and(|(own, _)| own == *namespace)
        };
        let accounts = self.queues.accounts().filter(|(account, _)| counts(account));
        let inside = accounts
            .filter(|(account, _)| matches!(&account.source, Source::Workload(name) if is_inside(name)));
        inside.map(|(_, bytes)| bytes).sum()
    }

    /// Returns the bytes by which the namespace of a queue's publisher exceeds its quota.
    pub(super) fn bytes_over_quota(&self, view: &MessagingView<'_>, key: &QueueKey) -> u64 {
        let quota = view.node_queries.message_quota(&key.publisher).filter(|_| key.from.is_none());
        quota.map_or(0, |(namespace, bytes_max)| {
            self.namespace_bytes(view, &namespace, |_| true).saturating_sub(bytes_max)
        })
    }
}
