//! Topics in namespaces. A topic belongs to the namespace of the workload that names it, unless it starts with
//! `NAMESPACE--`.

use super::Delivery;
use super::topic::{INBOX_SCHEME, Topic, TopicFilter, Topics, covers};
use orbweave_model::WorkloadName;
use orbweave_model::isolation::{Denial, Isolation, SEPARATOR};

const PUBLISH: (&str, &str) = ("publish", "publish to the topic");
const SUBSCRIBE: (&str, &str) = ("subscribe", "subscribe to the topic");

impl Topics {
    /// Returns whether these subscriptions match a publisher's topic, and both workloads may use it.
    pub(crate) fn receives(
        &self,
        all: &Isolation,
        own: &WorkloadName,
        publisher: &WorkloadName,
        topic: &Topic,
    ) -> bool {
        let topic = resolve(all, publisher, topic.as_str());
        let mut filters = self.subscribes.iter().map(|filter| resolve(all, own, filter.as_str()));
        filters.any(|(namespace, filter)| namespace == topic.0 && covers(filter, topic.1))
            && check(all, publisher, PUBLISH, topic).is_ok()
            && check(all, own, SUBSCRIBE, topic).is_ok()
    }

    /// Checks that a workload may use all these topics.
    pub(crate) fn check_permissions(&self, all: &Isolation, own: &WorkloadName) -> Result<(), Denial> {
        let check_all = |filters: &[TopicFilter], action| {
            filters.iter().try_for_each(|filter| check(all, own, action, resolve(all, own, filter.as_str())))
        };
        check_all(&self.publishes, PUBLISH).and(check_all(&self.subscribes, SUBSCRIBE))
    }
}

impl Topic {
    /// Returns whether the topic's namespace lets a workload publish to it.
    pub(crate) fn is_open_to(&self, all: &Isolation, publisher: &WorkloadName) -> bool {
        check(all, publisher, PUBLISH, resolve(all, publisher, self.as_str())).is_ok()
    }
}

impl Delivery {
    /// Rewrites the topics as the receiver names them. A reply topic to which the sender may not publish is
    /// dropped, so that the receiver cannot be made to publish there.
    pub(crate) fn translate_topics(&mut self, all: &Isolation) {
        let Self { workload, publisher, topic, reply_to, .. } = self;
        reply_to.take_if(|topic| check(all, publisher, PUBLISH, resolve(all, publisher, topic)).is_err());
        for topic in reply_to.iter_mut().chain([topic]).filter(|topic| !topic.starts_with(INBOX_SCHEME)) {
            let (namespace, name) = resolve(all, publisher, topic);
            let is_own = resolve(all, workload, name) == (namespace, name);
            *topic = if is_own { name.to_owned() } else { format!("{namespace}{SEPARATOR}{name}") };
        }
    }
}

fn resolve<'t>(all: &Isolation, workload: &'t WorkloadName, topic: &'t str) -> (&'t str, &'t str) {
    all.namespaces.resolve(all.namespaces.owner(workload.as_str()), topic)
}

fn check(
    all: &Isolation,
    workload: &WorkloadName,
    action: (&str, &str),
    topic: (&str, &str),
) -> Result<(), Denial> {
    all.check_use(workload.as_str(), action, topic, |allowed| covers(allowed, topic.1))
}
