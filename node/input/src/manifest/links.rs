//! Parses links files, which configure the emulated network links of all nodes in a mesh.

use super::contacts::{self, Rfc3339Time};
use super::error::ManifestError;
use super::tree::{self, YamlNode, YamlValue};
use super::{de, field, read_and_parse_file, toml_tree};
use orbweave_links::{Body, Checked, LinkLine, Plan, SPEED_MAX, WeatherLine};
use orbweave_model::Wall;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};
use std::path::Path;
use std::sync::Arc;

const MISSING_START_TIME_HELP: &str = "write start = 2026-11-27T20:15:00Z";

/// Reads a links file, which describes the emulated network links between nodes. The file is parsed as TOML
/// if its extension is `.toml`, and as YAML otherwise.
pub fn read(path: &Path) -> Result<Plan, ManifestError> {
    let is_toml = path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("toml"));
    read_and_parse_file(path, |text| {
        plan_from_tree(if is_toml { toml_tree::parse(text) } else { tree::parse(text) }?)
    })
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
struct LinksFile {
    seed: u64,
    #[serde(deserialize_with = "field::parsed_option")]
    start: Option<Rfc3339Time>,
    #[serde(deserialize_with = "deserialize_time_speedup")]
    speed: Option<u32>,
    weather: WeatherLine,
    default: LinkLine,
    link: Vec<LinkLine>,
    // Parsed separately, because each item has the fields of a contacts file.
    hosts: Option<IgnoredAny>,
}

fn deserialize_time_speedup<'de, D: Deserializer<'de>>(d: D) -> Result<Option<u32>, D::Error> {
    field::number(d, 1, SPEED_MAX).map(Some)
}

fn plan_from_tree(mut tree: YamlNode) -> Result<Plan, ManifestError> {
    let places = match tree.remove_key("hosts") {
        Some(hosts) => parse_node_locations(hosts)?,
        None => Vec::new(),
    };
    let file: LinksFile = de::deserialize_node(&tree)?;
    if let Some(node) = tree.get("weather") {
        attach_error_position(file.weather.check(), node)
            .map_err(|error| error.with_field_prefix("weather", node.position))?;
    }
    let check = |line: &LinkLine, node: &YamlNode, is_default: bool| {
        attach_error_position(line.check(), node)?;
        let has_times = line.contacts.as_ref().is_some_and(|all| !all.is_empty()) && line.every_ms.is_none();
        if has_times && file.start.is_none() {
            let reason = "these times are relative to `start`, which is not set".to_owned();
            let help = format!("{MISSING_START_TIME_HELP}, or set every-ms here for recurring contacts");
            return attach_error_position(Err(("contacts", reason)), node).map_err(|error| error.help(help));
        }
        match (is_default, line.names_nodes()) {
            (true, true) => {
                Err(ManifestError::new("this section applies to all links and must not name nodes")
                    .help("put settings for specific links under `link`"))
            }
            (false, false) => Err(ManifestError::new("the link specifies no nodes")
                .help("write between = [\"a\", \"b\"], or from = [\"a\"] and to = [\"b\"]")),
            _ => Ok(()),
        }
    };
    if let Some(node) = tree.get("default") {
        check(&file.default, node, true)
            .map_err(|error| error.with_field_prefix("default", node.position))?;
    }
    for (i, (line, node)) in file.link.iter().zip(tree.list_under_key("link")).enumerate() {
        check(line, node, false).map_err(|error| error.with_list_item_prefix("link", i, node.position))?;
    }
    if let (Some(2..), None, Some(node)) = (file.speed, file.start, tree.get("speed")) {
        let error = ManifestError::new("accelerated orbital time requires `start`, which is not set")
            .help(MISSING_START_TIME_HELP);
        return Err(error.with_field_prefix("speed", node.position));
    }
    Ok(Plan {
        seed: file.seed,
        start: file.start.map_or(Wall(0), |Rfc3339Time(start)| start),
        speed: file.speed.unwrap_or(1),
        weather: file.weather,
        default: file.default,
        links: file.link,
        places,
    })
}

/// Converts a validation error into a [`ManifestError`] at the position of its field.
fn attach_error_position(checked: Checked, node: &YamlNode) -> Result<(), ManifestError> {
    checked.map_err(|(field, reason)| {
        let place = node.get(field).map_or(node.position, |value| value.position);
        ManifestError::new(reason).with_field_prefix(field, place)
    })
}

/// Parses `hosts`, which gives the orbit or site of each named node.
fn parse_node_locations(hosts: YamlNode) -> Result<Vec<(String, Body)>, ManifestError> {
    let YamlValue::List(items) = hosts.value else {
        return Err(ManifestError::new("must be a list").with_field_prefix("hosts", hosts.position));
    };
    let place = |(i, mut node): (usize, YamlNode)| {
        let place = node.position;
        parse_node_location(&mut node).map_err(|error| error.with_list_item_prefix("hosts", i, place))
    };
    items.into_iter().enumerate().map(place).collect()
}

fn parse_node_location(host: &mut YamlNode) -> Result<(String, Body), ManifestError> {
    let name = host.remove_key("name").and_then(|name| name.scalar_text().map(str::to_owned));
    let name = name.ok_or_else(|| {
        ManifestError::new("the field `name` is missing").help("set `name` to a node's name or id")
    })?;
    let chart = contacts::link_plan_from_tree(host)?.chart(&name).map_err(ManifestError::new)?;
    match (chart.satellite, chart.station) {
        (Some(satellite), _) => Ok((name, Body::Satellite(Arc::new(satellite)))),
        (None, Some(station)) => Ok((name, Body::Station(Arc::new(station)))),
        (None, None) => Err(ManifestError::new("a list of passes does not identify a link")
            .help("write a `link` with these contacts")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_links::{Class, ContactLine};

    const TOML: &str = r#"
start = 2026-11-27T20:15:00Z
speed = 60

[default]
class = "wan"
delay-ms = 1_500

[[link]]
between = ["ground", "rover"]
loss-ppm = 20_000
contacts = [{ from-ms = 0, to-ms = 30_000 }]

[[hosts]]
name = "zurich"
site = { latitude = 47.37, longitude = 8.54, altitude-m = 408.5, min-elevation-deg = 10 }
"#;
    const YAML: &str = r#"
start: 2026-11-27T20:15:00Z
speed: 60
default: { class: wan, delay-ms: 1500 }
link:
  - between: [ground, rover]
    loss-ppm: 20000
    contacts: [{ from-ms: 0, to-ms: 30000 }]
hosts:
  - name: zurich
    site: { latitude: 47.37, longitude: 8.54, altitudeM: 408.5, minElevation: 10 }
"#;

    fn parse_toml(text: &str) -> Result<Plan, ManifestError> {
        toml_tree::parse(text).and_then(plan_from_tree)
    }

    #[test]
    fn toml_and_yaml_yield_the_same_plan() {
        let (plan, other) = (parse_toml(TOML).unwrap(), tree::parse(YAML).and_then(plan_from_tree).unwrap());
        assert_eq!(format!("{plan:?}"), format!("{other:?}"));
        assert_eq!((plan.start.to_string().as_str(), plan.speed), ("2026-11-27 20:15:00", 60));
        assert_eq!((plan.default.class, plan.default.delay_ms), (Some(Class::Wan), Some(1_500)));
        assert_eq!(plan.links[0].contacts, Some(vec![ContactLine { from_ms: 0, to_ms: 30_000 }]));
        assert!(matches!(&plan.places[..], [(name, Body::Station(_))] if name == "zurich"));
    }

    #[test]
    fn errors_give_the_line_field_and_a_suggestion() {
        let error_with = |from: &str, to: &str| {
            let text = TOML.replace(from, to);
            assert_ne!(text, TOML, "{from}");
            parse_toml(&text).unwrap_err().to_string()
        };
        assert_eq!(
            error_with("loss-ppm", "los-ppm"),
            "manifest:11:1: link[0]: unknown field `los-ppm`; did you mean `loss-ppm`?"
        );
        assert_eq!(
            error_with("\"wan\"", "\"wam\""),
            "manifest:6:9: default.class: unknown value \"wam\"; did you mean `wan`?"
        );
        assert_eq!(
            error_with("20_000", "2_000_000"),
            "manifest:11:12: link[0].loss-ppm: 2000000 ppm exceeds the maximum of one million"
        );
        assert!(
            error_with("1_500", "\"fast\"")
                .contains("default.delay-ms: must be a whole number, but \"fast\"")
        );
        assert!(
            error_with("to-ms = 30_000", "to-ms = 0")
                .contains("link[0].contacts: the contact from 0 to 0 ms must end after")
        );
        assert!(
            error_with("start = 2026-11-27T20:15:00Z", "").contains("these times are relative to `start`")
        );
        assert!(
            error_with("between = [\"ground\", \"rover\"]", "")
                .contains("link[0]: the link specifies no nodes")
        );
        assert!(
            error_with("delay-ms", "from = [\"a\"]\ndelay-ms")
                .contains("default: this section applies to all links")
        );
        assert!(error_with("speed = 60", "speed = 0").contains("speed: 0 is out of bounds: 1 to 1000"));
        assert!(error_with("latitude = 47.37", "latitude = 97").contains("manifest:16:8: hosts[0].site"));
        assert!(error_with("site =", "sit =").contains("did you mean `site`?"));
        assert!(error_with("[default]", "[default").contains("manifest:5:"));
    }
}
