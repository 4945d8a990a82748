//! The settings of a bridge to an MQTT broker, and the translation between its topics and the mesh's.

use super::Destination;
use minicbor::{Decode, Encode};
use std::fmt::Write;

/// Maximum number of topic mappings in each direction.
pub const MAPPINGS_MAX: usize = 32;
/// The word that stands for an empty level of an MQTT topic.
const EMPTY_LEVEL: &str = "%";

/// A bridge to one broker.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(map)]
pub struct MqttBridge {
    /// The broker's host and port.
    #[n(0)]
    pub broker: Destination,
    /// Whether the connection uses TLS.
    #[n(1)]
    pub uses_tls: bool,
    /// The certificates to trust instead of the system's, as PEM.
    #[n(2)]
    pub ca: Option<String>,
    /// The secret that holds the login.
    #[n(3)]
    pub secret: Option<String>,
    /// Whether the protocol is MQTT 5 instead of 3.1.1.
    #[n(4)]
    pub is_version_5: bool,
    /// The name of the session at the broker. By default it is derived from the mesh and the workload.
    #[n(5)]
    pub client_id: Option<String>,
    /// The topics that enter the mesh.
    #[n(6)]
    pub inbound: Vec<TopicMapping>,
    /// The topics that leave it.
    #[n(7)]
    pub outbound: Vec<TopicMapping>,
}

/// A pair of topic patterns. The words that match the wildcards of one fill those of the other.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(map)]
pub struct TopicMapping {
    /// The broker's pattern, such as `plant/+/temperature`.
    #[n(0)]
    pub mqtt: String,
    /// The mesh's pattern, such as `readings.*`.
    #[n(1)]
    pub mesh: String,
}

/// The separator of a kind of topic, and its wildcards for one word and for the rest.
type Syntax = (&'static str, &'static str, &'static str);
const MQTT: Syntax = ("/", "+", "#");
const MESH: Syntax = (".", "*", ">");

impl MqttBridge {
    /// Returns the broker's URL.
    pub fn url(&self) -> String {
        format!("{}://{}", if self.uses_tls { "mqtts" } else { "mqtt" }, self.broker)
    }
}

impl TopicMapping {
    /// Checks the MQTT pattern, and that the destination has either the source's wildcards or none.
    pub fn validate(&self, is_inbound: bool) -> Result<(), String> {
        let Self { mqtt, mesh } = self;
        let last = mqtt.split('/').count() - 1;
        let is_valid = |(at, level): (usize, &str)| {
            level == "+" || (level == "#" && at == last) || !level.contains(['+', '#'])
        };
        if !(1..=255).contains(&mqtt.len())
            || mqtt.contains('\0')
            || !mqtt.split('/').enumerate().all(is_valid)
        {
            return Err(format!(
                "{mqtt:?} is not an MQTT topic of up to 255 bytes: + must be a whole level, and # the last one"
            ));
        }
        if mqtt.split('/').any(|level| level == "*" || level == ">")
            || mesh.split(['.', '/']).any(|word| word == "+" || word == "#")
        {
            return Err(format!(
                "{mqtt} and {mesh} mix up the two kinds of topic: the broker's are like plant/+/#, and the mesh's like plant.*.>"
            ));
        }
        let (of_mqtt, of_mesh) = (wildcards(mqtt, MQTT), wildcards(mesh, MESH));
        let destination = if is_inbound { &of_mesh } else { &of_mqtt };
        if destination.is_empty() || of_mqtt == of_mesh {
            return Ok(());
        }
        Err(format!("{mqtt} and {mesh} have different wildcards: write * for each +, and > for #"))
    }

    /// Returns whether some MQTT topic matches the patterns of both mappings.
    pub fn overlaps_at_broker(&self, other: &Self) -> bool {
        let (mut own, mut others) = (self.mqtt.split('/'), other.mqtt.split('/'));
        loop {
            match (own.next(), others.next()) {
                (Some("#"), _) | (_, Some("#")) | (None, None) => return true,
                (Some(a), Some(b)) if a == b || a == "+" || b == "+" => {}
                _ => return false,
            }
        }
    }

    /// Translates a topic of the broker, if it matches. Bytes that the mesh does not allow are percent-encoded.
    pub fn to_mesh(&self, topic: &str) -> Option<String> {
        translate(topic, (&self.mqtt, MQTT), (&self.mesh, MESH), |level| match level {
            "" => EMPTY_LEVEL.to_owned(),
            _ => escape(level.as_bytes(), |byte| byte.is_ascii_graphic() && !b".*>%".contains(&byte)),
        })
    }

    /// Translates a topic of the mesh, if it matches. This reverses the encoding of [`Self::to_mesh`].
    pub fn to_mqtt(&self, topic: &str) -> Option<String> {
        let is_allowed = |byte: u8| !b"/+#".contains(&byte) && !byte.is_ascii_control();
        translate(topic, (&self.mesh, MESH), (&self.mqtt, MQTT), |word| {
            let level = unescape(word).filter(|level| level.bytes().all(is_allowed));
            level.unwrap_or_else(|| escape(word.as_bytes(), is_allowed))
        })
    }
}

/// Returns whether each wildcard of a pattern is the one for the rest.
fn wildcards(pattern: &str, (separator, one, rest): Syntax) -> Vec<bool> {
    pattern.split(separator).filter(|word| [one, rest].contains(word)).map(|word| word == rest).collect()
}

fn translate(
    topic: &str,
    (from, (separator, one, rest)): (&str, Syntax),
    (to, (new_separator, new_one, new_rest)): (&str, Syntax),
    convert: impl Fn(&str) -> String,
) -> Option<String> {
    let (mut words, mut matched) = (topic.split(separator), Vec::new());
    for wanted in from.split(separator) {
        if wanted == rest {
            let all: Vec<String> = words.by_ref().map(&convert).collect();
            // Unlike `>`, `#` also matches the level above it.
            matched.push(if all.is_empty() {
                (rest == "#").then(|| convert(""))?
            } else {
                all.join(new_separator)
            });
        } else if wanted == one {
            matched.push(convert(words.next()?));
        } else if words.next() != Some(wanted) {
            return None;
        }
    }
    let mut matched = words.next().is_none().then_some(matched.iter())?;
    let fill = |word| {
        if word == new_one || word == new_rest { matched.next().map(String::as_str) } else { Some(word) }
    };
    Some(to.split(new_separator).map(fill).collect::<Option<Vec<&str>>>()?.join(new_separator))
}

fn escape(bytes: &[u8], is_allowed: impl Fn(u8) -> bool) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ =
            if is_allowed(*byte) { text.write_char(char::from(*byte)) } else { write!(text, "%{byte:02X}") };
        text
    })
}

fn unescape(word: &str) -> Option<String> {
    if word == EMPTY_LEVEL {
        return Some(String::new());
    }
    let mut parts = word.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend(rest.bytes());
    }
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mapping(mqtt: &str, mesh: &str) -> TopicMapping {
        TopicMapping { mqtt: mqtt.to_owned(), mesh: mesh.to_owned() }
    }

    #[test]
    fn any_topic_of_the_broker_survives_the_way_there_and_back() {
        let both = mapping("plant/+/t/#", "readings.*.>");
        for (mqtt, mesh) in [
            ("plant/a/t/b/c", "readings.a.b.c"),
            ("plant/Kühl raum/t/v1.2", "readings.K%C3%BChl%20raum.v1%2E2"),
            ("plant//t/*/50%", "readings.%.%2A.50%25"),
        ] {
            assert_eq!(
                (both.to_mesh(mqtt).as_deref(), both.to_mqtt(mesh).as_deref()),
                (Some(mesh), Some(mqtt))
            );
        }
        assert_eq!(both.to_mesh("plant/a/t").as_deref(), Some("readings.a.%"));
        assert_eq!((both.to_mesh("plant/a/x/b"), both.to_mqtt("readings.a")), (None, None));
        assert_eq!(mapping("a/+", "all").to_mesh("a/b/c"), None);
    }

    #[test]
    fn a_word_of_the_mesh_never_becomes_a_wildcard_or_a_further_level() {
        let out = mapping("valves/+", "commands.*");
        let translated =
            ["commands.a/b", "commands.#", "commands.%2F"].map(|topic| out.to_mqtt(topic).unwrap());
        assert_eq!(translated, ["valves/a%2Fb", "valves/%23", "valves/%2F"]);
    }

    #[test]
    fn patterns_that_do_not_fit_are_refused() {
        assert_eq!(mapping("plant/#", "readings").validate(true), Ok(()));
        for (mqtt, mesh, expected) in [
            ("plant/#", "readings", "different wildcards"),
            ("plant/+", "readings.>", "different wildcards"),
            ("plant/#/t", "readings.>", "# the last one"),
            ("plant/#", "readings/#", "mix up"),
        ] {
            assert!(mapping(mqtt, mesh).validate(false).unwrap_err().contains(expected), "{mqtt} {mesh}");
        }
        assert!(mapping("a/#", "x").overlaps_at_broker(&mapping("+/b", "y")));
        assert!(!mapping("a/+", "x").overlaps_at_broker(&mapping("a/b/c", "y")));
    }
}
