//! Which fields of a manifest differ between what is wanted and what would be.

use orbweave_core::messages::TopicFilter;
use orbweave_core::workload::{WorkloadOptions, WorkloadSpec};
use orbweave_input::manifest::EACH_NODE;
use orbweave_input::manifest::quantity::{Cpu, Memory, Power, Span};
use orbweave_trust::{Release, Strict};
use serde::Serialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Where environment variables stand.
const VARIABLES: &str = "spec.env.";

/// A field that would change.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Change {
    /// Its name in a manifest.
    pub field: String,
    /// What it says now; nothing where it is not said.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// What it would say.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
}

/// What differs, in order of the fields' names. Nothing where there was no such workload.
pub fn between(known: Option<&WorkloadSpec>, wanted: &WorkloadSpec) -> Vec<Change> {
    let Some(known) = known.filter(|known| !known.deleted) else { return Vec::new() };
    let (known, wanted) = (fields(known), fields(wanted));
    let names: BTreeSet<&String> = known.keys().chain(wanted.keys()).collect();
    let differs = names.into_iter().filter(|field| known.get(*field) != wanted.get(*field));
    let change = |field: &String| {
        let (from, to) = (known.get(field).cloned(), wanted.get(field).cloned());
        if !field.starts_with(VARIABLES) {
            return Change { field: field.clone(), from, to };
        }
        // Plans end up in logs, and a variable may be a secret.
        let then = if from.is_some() { "(another value)" } else { "(set)" };
        Change { field: field.clone(), from: from.map(|_| "(set)".into()), to: to.map(|_| then.into()) }
    };
    differs.map(change).collect()
}

/// The topics that differ.
pub fn of_topics(known: &WorkloadOptions, wanted: &WorkloadOptions) -> Vec<Change> {
    let [known, wanted] = [known, wanted].map(|options| options.topics.clone().unwrap_or_default());
    let text = |topics: &[TopicFilter]| {
        let topics: Vec<&str> = topics.iter().map(TopicFilter::as_str).collect();
        (!topics.is_empty()).then(|| topics.join(", "))
    };
    let fields = [
        ("spec.messages.publish", text(&known.publishes), text(&wanted.publishes)),
        ("spec.messages.subscribe", text(&known.subscribes), text(&wanted.subscribes)),
    ];
    let differs = fields.into_iter().filter(|(_, from, to)| from != to);
    differs.map(|(field, from, to)| Change { field: field.to_owned(), from, to }).collect()
}

/// All that a manifest says, by the names that it uses.
fn fields(spec: &WorkloadSpec) -> BTreeMap<String, String> {
    let span = |ms| Span(Duration::from_millis(ms)).to_string();
    let mut all = BTreeMap::new();
    let mut say = |field: &str, text: String| drop(all.insert(field.to_owned(), text));
    if let Ok(release) = Release::read(&spec.release, &Strict) {
        say("spec.version", release.version);
        say("spec.component", release.blake3.to_string());
        let publisher = release.publisher.short();
        say("spec.component.release", format!("by {publisher}, good until {}", release.expires));
    }
    say("metadata.namespace", spec.namespace().to_string());
    let each_node = spec.is_on_each_node().then(|| EACH_NODE.to_owned());
    say("spec.replicas", each_node.unwrap_or_else(|| spec.replicas.to_string()));
    say("spec.resources.cpu", Cpu(spec.need.cpu_milli).to_string());
    say("spec.resources.memory", Memory(spec.need.memory_bytes).to_string());
    say("spec.resources.accelerator", Cpu(spec.need.accelerator_milli).to_string());
    if let Some(milliwatt) = spec.need.power_milliwatt {
        say("spec.resources.power", Power(milliwatt).to_string());
    }
    say("spec.limits.callTime", span(spec.call_time_ms));
    say("spec.limits.concurrency", spec.concurrency.to_string());
    if !spec.requires.is_empty() {
        say("spec.placement.requires", spec.requires.to_string());
    }
    if let Ok(Value::Object(mut policy)) = serde_json::to_value(spec.policy()) {
        // Said by the number of replicas.
        policy.remove("eachNode");
        if spec.is_on_each_node()
            && let Some(Value::Array(spread)) = policy.get_mut("spread")
            && !spread.is_empty()
        {
            spread.remove(0);
        }
        policy.retain(|_, wishes| wishes.as_array().is_none_or(|wishes| !wishes.is_empty()));
        policy.iter().for_each(|(name, wishes)| say(&format!("spec.placement.{name}"), wishes.to_string()));
    }
    for link in spec.links.iter().flatten() {
        say(&format!("spec.links.{}", link.import), link.workload.to_string());
    }
    if let Some(health) = &spec.health {
        say("spec.health", health.clone());
    }
    if let Some(exclusive) = &spec.exclusive {
        say("spec.partition.class", "exclusive".to_owned());
        say("spec.partition.lease", span(exclusive.lease_ms));
    }
    let contract = spec.partition.unwrap_or_default();
    if contract.lost_after_ms > 0 {
        say("spec.partition.lostAfter", span(contract.lost_after_ms));
    }
    if let Some(ms) = contract.stop_after_ms {
        say("spec.partition.stopAfter", span(ms));
    }
    let rules =
        [("replace", word(&contract.replace)), ("reconcile", word(&spec.reconcile.unwrap_or_default()))];
    rules.into_iter().for_each(|(name, rule)| say(&format!("spec.partition.{name}"), rule));
    if let Some(rollout) = &spec.rollout {
        say("spec.update.maxUnavailable", rollout.max_unavailable.to_string());
        say("spec.update.settle", span(rollout.settle_ms));
    }
    if let Some(route) = &spec.route {
        let said = [("host", &route.host), ("path", &route.path)];
        for (name, text) in said.into_iter().filter_map(|(name, text)| Some((name, text.clone()?))) {
            say(&format!("spec.route.{name}"), text);
        }
        say("spec.route.idempotent", route.idempotent.to_string());
        say("spec.route.deadline", span(route.deadline_ms));
    }
    spec.env.iter().for_each(|(name, value)| say(&format!("{VARIABLES}{name}"), value.clone()));
    all
}

/// A rule as manifests name it.
fn word(rule: &impl Serialize) -> String {
    serde_json::to_value(rule).ok().and_then(|rule| Some(rule.as_str()?.to_owned())).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_differs_is_told_by_the_names_of_a_manifest_and_nothing_else() {
        let known = WorkloadSpec { deleted: false, replicas: 2, ..WorkloadSpec::deletion(1) };
        let known = WorkloadSpec { env: [("OLD", "1"), ("LEVEL", "info")].map(owned).into(), ..known };
        let env = [("LEVEL", "debug"), ("NEW", "x")].map(owned).into();
        let wanted = WorkloadSpec { generation: 2, replicas: 3, env, ..known.clone() };
        let told = between(Some(&known), &wanted);
        let told: Vec<_> = told.iter().map(|c| (&*c.field, c.from.as_deref(), c.to.as_deref())).collect();
        let expected = [
            ("spec.env.LEVEL", Some("(set)"), Some("(another value)")),
            ("spec.env.NEW", None, Some("(set)")),
            ("spec.env.OLD", Some("(set)"), None),
            ("spec.replicas", Some("2"), Some("3")),
        ];
        assert_eq!(told, expected);
        assert_eq!(between(Some(&known), &WorkloadSpec { generation: 9, ..known.clone() }), []);
        assert_eq!(between(None, &wanted), [], "all of a new workload is new");
        assert_eq!(between(Some(&WorkloadSpec::deletion(3)), &wanted), []);
    }

    #[test]
    fn topics_that_differ_are_told_as_the_manifest_has_them() {
        let mut options = WorkloadOptions::default();
        let mut topics = orbweave_core::messages::Topics::default();
        topics.publishes = vec!["orders.new".parse().unwrap(), "orders.old".parse().unwrap()];
        options.topics = Some(topics);
        let to = Some("orders.new, orders.old".to_owned());
        let change = Change { field: "spec.messages.publish".to_owned(), from: None, to };
        assert_eq!(of_topics(&WorkloadOptions::default(), &options), [change]);
        assert_eq!(of_topics(&options, &options), []);
    }

    fn owned((name, value): (&str, &str)) -> (String, String) {
        (name.to_owned(), value.to_owned())
    }
}
