//! Formats a workload's topics, their settings, and its bridge to an MQTT broker.

use orbweave_core::messages::settings::{DeliverySettings, TopicSettings};
use orbweave_core::messages::{Topics, Urgency};
use orbweave_core::workload::WorkloadOptions;
use orbweave_input::manifest::quantity::Span;
use orbweave_model::Hash;
use orbweave_model::uses::MqttBridge;
use std::collections::BTreeMap;
use std::time::Duration;

/// Formats the topics and the bridge as a suffix for the output of `deploy`.
pub fn format_summary(options: &WorkloadOptions) -> String {
    let Some(topics) = &options.topics else { return String::new() };
    let with_note = |text: String, note: Option<String>| match note {
        Some(note) => format!("{text} ({note})"),
        None => text,
    };
    let published = topics.publishes.iter().map(|filter| {
        let settings = topics.settings.iter().find(|settings| settings.filter == *filter);
        with_note(filter.to_string(), settings.map(format_topic_settings))
    });
    let parts = [
        ("bridges", bridge_of(options).map(MqttBridge::url)),
        ("publishes", join(published)),
        (
            "subscribes to",
            join(&topics.subscribes).map(|all| with_note(all, topics.delivery.map(format_delivery))),
        ),
    ];
    parts.into_iter().filter_map(|(what, text)| Some(format!("; {what} {}", text?))).collect()
}

/// Returns a label and a description for each setting, for the output of `describe`.
pub fn format_rows(options: &WorkloadOptions) -> Vec<(&'static str, String)> {
    let topics = options.topics.clone().unwrap_or_default();
    let of_topic = |of: &TopicSettings| ("Topic", format!("{}: {}", of.filter, format_topic_settings(of)));
    let mut rows: Vec<_> = topics.settings.iter().map(of_topic).collect();
    rows.extend(topics.delivery.map(|delivery| ("Delivery", format_delivery(delivery))));
    if let Some(bridge) = bridge_of(options) {
        let details = [
            Some(bridge.url()),
            Some(format!("MQTT {}", protocol(bridge))),
            bridge.secret.as_ref().map(|name| format!("login {name}")),
            bridge.client_id.as_ref().map(|id| format!("client id {id}")),
            bridge.ca.as_ref().map(|_| "certificates from the manifest".to_owned()),
        ];
        rows.extend(join(details.iter().flatten()).map(|text| ("Broker", text)));
        let [inbound, outbound] = format_mappings(bridge);
        rows.extend(inbound.into_iter().map(|text| ("From broker", text)));
        rows.extend(outbound.into_iter().map(|text| ("To broker", text)));
    }
    rows
}

/// Flattens the `messages` section into a map from manifest field paths to formatted values.
pub fn topic_fields(topics: &Topics) -> BTreeMap<String, String> {
    let delivery = topics.delivery.unwrap_or_default();
    let target = if delivery.to_each_replica { "each-replica" } else { "each-site" };
    let fields = [
        ("publish", join(&topics.publishes)),
        ("subscribe", join(&topics.subscribes)),
        ("ordered", delivery.is_ordered.then(|| true.to_string())),
        ("deliverTo", delivery.fans_out().then(|| target.to_owned())),
        ("attempts", delivery.attempts.map(|attempts| attempts.to_string())),
    ];
    let of_topic =
        |of: &TopicSettings| (format!("spec.messages.publish[{}]", of.filter), format_topic_settings(of));
    in_section("messages", fields).chain(topics.settings.iter().map(of_topic)).collect()
}

/// Like [`topic_fields`], for the `mqtt` section.
pub fn bridge_fields(bridge: &MqttBridge) -> BTreeMap<String, String> {
    let [inbound, outbound] = format_mappings(bridge);
    let fields = [
        ("broker", Some(bridge.url())),
        ("protocol", Some(protocol(bridge).to_owned())),
        ("secret", bridge.secret.clone()),
        ("clientId", bridge.client_id.clone()),
        (
            "ca",
            bridge.ca.as_ref().map(|pem| format!("text with the hash {}", Hash::of(pem.as_bytes()).short())),
        ),
        ("in", join(inbound)),
        ("out", join(outbound)),
    ];
    in_section("mqtt", fields).collect()
}

fn in_section(
    section: &'static str,
    fields: impl IntoIterator<Item = (&'static str, Option<String>)>,
) -> impl Iterator<Item = (String, String)> {
    fields.into_iter().filter_map(move |(name, value)| Some((format!("spec.{section}.{name}"), value?)))
}

fn bridge_of(options: &WorkloadOptions) -> Option<&MqttBridge> {
    options.uses.as_ref()?.mqtt.as_deref()
}

fn protocol(bridge: &MqttBridge) -> &'static str {
    if bridge.is_version_5 { "5" } else { "3.1.1" }
}

fn format_mappings(bridge: &MqttBridge) -> [Vec<String>; 2] {
    [
        bridge.inbound.iter().map(|of| format!("{} as {}", of.mqtt, of.mesh)).collect(),
        bridge.outbound.iter().map(|of| format!("{} as {}", of.mesh, of.mqtt)).collect(),
    ]
}

fn format_topic_settings(settings: &TopicSettings) -> String {
    let priority = settings.priority.map(|number| match Urgency::from(number) {
        Urgency::Bulk => "bulk priority",
        Urgency::Expedited => "expedited priority",
        _ => "normal priority",
    });
    let parts = [
        settings.lifetime_ms.map(|ms| format!("kept for {}", Span(Duration::from_millis(ms)))),
        priority.map(str::to_owned),
        settings.drops_oldest.then(|| "a full queue drops the oldest".to_owned()),
    ];
    join(parts.iter().flatten()).unwrap_or_else(|| "a full queue refuses new messages".to_owned())
}

fn format_delivery(delivery: DeliverySettings) -> String {
    let target = match delivery {
        DeliverySettings { to_each_replica: true, .. } => "to each replica",
        DeliverySettings { to_each_site: true, .. } => "to one replica in each site",
        _ => "to one replica",
    };
    let order = if delivery.is_ordered { ", in order" } else { "" };
    let attempts = match delivery.attempts_max() {
        None => String::new(),
        Some(1) => ", set aside after 1 failed attempt".to_owned(),
        Some(count) => format!(", set aside after {count} failed attempts"),
    };
    format!("{target}{order}{attempts}")
}

/// Joins items with commas. Returns `None` if there are none.
fn join(items: impl IntoIterator<Item = impl ToString>) -> Option<String> {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    (!items.is_empty()).then(|| items.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_input::manifest::model::ManifestFile;
    use std::path::Path;

    #[test]
    fn the_settings_of_the_example_are_shown_in_plain_words() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples/readings.yaml");
        let files = ManifestFile::read(&path).unwrap();
        let [archive, bridge] = [0, 1].map(|index| files[index].workload_options());
        assert_eq!(
            format_summary(&archive),
            "; subscribes to readings.> (to one replica, in order, set aside after 10 failed attempts)"
        );
        assert_eq!(
            format_summary(&bridge),
            "; bridges mqtt://192.168.1.10:1883; publishes readings.alarm.* (expedited priority), \
             readings.temperature.* (kept for 60d, bulk priority, a full queue drops the oldest)"
        );
        assert!(
            format_rows(&bridge).contains(&("From broker", "plant/+/alarm as readings.alarm.*".to_owned()))
        );
        assert_eq!(topic_fields(&archive.topics.unwrap())["spec.messages.ordered"], "true");
        assert_eq!(bridge_fields(bridge_of(&bridge).unwrap())["spec.mqtt.protocol"], "3.1.1");
    }
}
