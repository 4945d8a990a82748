//! Tests the settings of messages, sockets and MQTT bridges.

use super::*;
use crate::component::registry::PlainHttp;
use crate::component::{Component, fit};
use orbweave_core::messages::Urgency;
use orbweave_core::messages::settings::DeliverySettings;
use orbweave_model::uses::SITE_LABEL;

const MAPPING: &str = "in: [{ from: 'plant/+/t', to: 'readings.*' }]";

fn text(component: &str, fields: &str) -> String {
    let head = "apiVersion: orbweave.dev/v1alpha1\nkind: Service\nmetadata: { name: a, namespace: team }";
    format!("{head}\nspec: {{ component: '{component}', version: '1', {fields} }}\n")
}

fn read(component: &str, fields: &str) -> Result<ManifestFile, String> {
    let tree = parse_document(&text(component, fields)).unwrap();
    Ok(parse_workloads(&tree, None).map_err(|error| error.to_string())?.remove(0))
}

fn requires(file: &ManifestFile, label: &str) -> bool {
    let spec = file.workload_spec(1, Vec::new(), NodeId([1; 32])).unwrap();
    spec.requires.conditions().filter(|condition| condition == label).count() == 1
}

#[test]
fn topics_without_settings_are_recorded_as_before_and_run_on_older_nodes() {
    let file =
        read("a.wasm", "messages: { publish: [a, { topic: b }], subscribe: [c], ordered: false }").unwrap();
    let before: Messages = parse_yaml("{ publish: [a, b], subscribe: [c] }").unwrap();
    assert_eq!(file.workload_options().topics, before.as_agreed());
    assert!(!requires(&file, SITE_LABEL));
}

#[test]
fn settings_of_messages_are_recorded_and_need_a_new_node() {
    let fields = "messages: { publish: [a, { topic: 'r.>', lifetime: 30d, priority: bulk, whenFull: drop-oldest }, \
                  { topic: alarm, priority: expedited }], subscribe: [c], ordered: true, deliverTo: each-site, attempts: 3 }";
    let file = read("a.wasm", fields).unwrap();
    let topics = file.workload_options().topics.unwrap();
    let settings = topics.settings.iter();
    let settings = settings
        .map(|of| (of.filter.as_str(), of.lifetime_ms, of.priority.map(Urgency::from), of.drops_oldest));
    let expected = [
        ("r.>", Some(30 * 86_400_000), Some(Urgency::Bulk), true),
        ("alarm", None, Some(Urgency::Expedited), false),
    ];
    assert_eq!((topics.publishes.len(), settings.collect::<Vec<_>>()), (3, expected.to_vec()));
    let delivery =
        DeliverySettings { is_ordered: true, to_each_site: true, to_each_replica: false, attempts: Some(3) };
    assert_eq!(topics.delivery, Some(delivery));
    assert!(requires(&file, SITE_LABEL));
}

#[test]
fn sockets_need_a_new_node_that_allows_each_port() {
    assert!(requires(&read("a.wasm", "uses: { udp: ['192.168.1.20:502'] }").unwrap(), SITE_LABEL));
    let file = read("a.wasm", "perSite: true, uses: { listen: [9000, 5005/udp, 9000/tcp] }").unwrap();
    let ports = file.workload_options().uses.unwrap().listen;
    assert_eq!(ports.iter().map(ToString::to_string).collect::<Vec<_>>(), ["5005/udp", "9000/tcp"]);
    assert!(requires(&file, SITE_LABEL) && ports.iter().all(|port| requires(&file, &port.label())));
    let jobs = "apiVersion: orbweave.dev/v1alpha1\nkind: Jobs\nmetadata: { name: a }\n\
                spec: { jobs: { b: { component: a.wasm, uses: { listen: [5005/udp] } } } }";
    assert!(parse_yaml::<Jobs>(jobs).unwrap_err().to_string().contains("jobs cannot use `listen`"));
}

#[tokio::test]
async fn a_bridge_needs_no_file_and_gets_the_topics_of_its_mappings() {
    let fields = format!(
        "perSite: true, uses: {{ secrets: [{{ name: login, perSite: true }}] }}, \
         messages: {{ publish: [{{ topic: 'readings.*', lifetime: 30d }}], ordered: true }}, \
         mqtt: {{ broker: 'mqtts://broker.example', secret: login, protocol: 5, {MAPPING}, \
         out: [{{ from: 'commands.>', to: 'valves/#' }}] }}"
    );
    let mut file = read("builtin:mqtt", &fields).unwrap();
    let component = Component::read(&file.component(), &PlainHttp::default()).await.unwrap();
    wasmparser::validate(&component.bytes).unwrap();
    fit::check_service(&component, &file, Path::new("a.yaml"), false).unwrap();
    file.isolate().unwrap();
    let options = file.workload_options();
    let (topics, uses) = (options.topics.unwrap(), options.uses.unwrap());
    assert_eq!(
        (topics.publishes.len(), topics.settings.len(), topics.subscribes[0].as_str()),
        (1, 1, "commands.>")
    );
    let bridge = uses.mqtt.unwrap();
    assert_eq!((&*bridge.url(), bridge.is_version_5), ("mqtts://broker.example:8883", true));
    assert_eq!((&*bridge.inbound[0].mqtt, &*bridge.outbound[0].mqtt), ("plant/+/t", "valves/#"));
    assert!(bridge.secret.as_deref() == Some("team--login") && uses.secrets.contains_key("team--login"));
}

#[test]
fn a_broker_always_has_a_port() {
    for (given, url) in
        [("mqtt://10.0.0.7/", "mqtt://10.0.0.7:1883"), ("mqtts://[fd00::1]", "mqtts://[fd00::1]:8883")]
    {
        let file = read("builtin:mqtt", &format!("mqtt: {{ broker: '{given}', {MAPPING} }}")).unwrap();
        assert_eq!(file.workload_options().uses.unwrap().mqtt.unwrap().url(), url);
        assert!(requires(&file, SITE_LABEL));
    }
}

#[test]
fn mistakes_in_messages_and_sockets_are_explained() {
    for (fields, expected) in [
        ("messages: { publish: [a, 'b..c'] }", "publish[1]: the topic \"b..c\" has"),
        ("messages: { publish: [{ topic: a, lifetime: 401d }] }", "1s to 400d"),
        ("messages: { publish: [{ topic: a, priority: high }] }", "bulk, normal, expedited"),
        ("messages: { publish: [a, { topic: a, lifetime: 1d }] }", "listed twice"),
        (
            "messages: { publish: [{ topic: 'a.>', lifetime: 1d }, { topic: a.b, lifetime: 2d }] }",
            "list a.b before",
        ),
        ("messages: { publish: [a], ordered: true }", "spec.messages: `ordered`, `deliverTo` and"),
        ("messages: { subscribe: [a], attempts: 0 }", "messages.attempts"),
        ("uses: { udp: [plc.internal] }", "has no port"),
        ("uses: { listen: [5005/sctp] }", "listen[0]"),
        ("mqtt: { broker: 'mqtt://b' }", "write `component: builtin:mqtt`"),
    ] {
        let error = read("a.wasm", fields).unwrap_err();
        assert!(error.contains(expected), "{fields}: {error}");
    }
}

#[test]
fn mistakes_in_a_bridge_are_explained_without_a_password() {
    let with = |others: &str| format!("mqtt: {{ broker: 'mqtt://b', {MAPPING} }}, {others}");
    let mqtt = |broker: &str, others: &str| format!("mqtt: {{ broker: '{broker}', {others} }}");
    for (fields, expected) in [
        ("replicas: 1".to_owned(), "add `mqtt`"),
        (with("replicas: 2"), "spec.replicas: a bridge has one replica"),
        (with("route: { host: a.mesh }"), "spec.route: this field has no effect"),
        (with("uses: { secrets: [other] }"), "spec.uses: a bridge uses only"),
        (with("messages: { subscribe: [a] }"), "no entry of `mqtt.out`"),
        (mqtt("mqtt://me:battery@b", MAPPING), "contains a login"),
        (mqtt("mqtt://*.example.com", MAPPING), "not the URL of a broker"),
        (mqtt("b:1883", MAPPING), "not the URL of a broker"),
        (mqtt("mqtt://b", "in: []"), "has no topics"),
        (mqtt("mqtt://b", "in: [{ from: 'a/+', to: 'b.>' }]"), "spec.mqtt.in: a/+ and b.> have different"),
        (mqtt("mqtt://b", &format!("{MAPPING}, out: [{{ from: 'c.>', to: 'plant/#' }}]")), "would come back"),
        (mqtt("mqtt://b", "ca: '-----BEGIN CERTIFICATE-----'"), "does not use TLS"),
        (mqtt("mqtts://b", "ca: ca.pem"), "not a PEM certificate"),
        (mqtt("mqtts://b", "ca: '-----BEGIN PRIVATE KEY-----battery'"), "private key"),
        (mqtt("mqtts://b", &format!("ca: {}", "a".repeat(17_000))), "the limit is 16384"),
        (mqtt("mqtt://b", "clientId: 'a b'"), "not a valid client id"),
    ] {
        let error = read("builtin:mqtt", &fields).unwrap_err();
        assert!(error.contains(expected) && !error.contains("battery"), "{expected}: {error}");
    }
    assert!(read("builtin:modbus", "replicas: 1").unwrap_err().contains("the only one is builtin:mqtt"));
}
