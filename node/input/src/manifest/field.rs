//! Fields that take more than their type says: bounds, patterns, and their words when broken.

use super::quantity::Span;
use orbweave_core::messages::{FILTERS_MAX, TopicFilter};
use orbweave_core::workload;
use orbweave_model::{Label, Selector, WorkloadName, limit};
use orbweave_scheduler::policy;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::Deserialize;
use serde::de::{Deserializer, Error, Visitor};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// A version.
pub const VERSION_BYTES_MAX: usize = 64;
/// A host name (RFC 1123).
pub const HOST_BYTES_MAX: usize = 253;
/// The path of a route or of a health check.
pub const PATH_BYTES_MAX: usize = 1_024;
/// Environment variables of one workload.
pub const ENV_MAX: usize = 64;
/// The name of one.
pub const ENV_NAME_BYTES_MAX: usize = 128;
/// The value of one.
pub const ENV_VALUE_BYTES_MAX: usize = 4 * 1024;
/// All names and values together: they travel in the workload's record.
pub const ENV_BYTES_MAX: usize = limit::RECORD_BYTES_MAX - limit::RELEASE_BYTES_MAX - 16 * 1024;
/// Components of one application.
pub const COMPONENTS_MAX: usize = 64;
/// Requests at once in one replica.
pub const CONCURRENCY_MAX: u32 = 10_000;

/// The name of a workload, for the schema.
pub(super) const NAME_PATTERN: &str = "^[a-z0-9]([a-z0-9-]*[a-z0-9])?$";
/// A length of time, for the schema.
pub(super) const SPAN_PATTERN: &str = r"^([0-9]+(\.[0-9]+)?(ms|s|m|h|d))+$";
/// An amount of power, for the schema.
pub(super) const POWER_PATTERN: &str = r"^[0-9]+(\.[0-9]+)?m?W$";

/// A text that is read by its type's own rules.
pub(super) fn parsed<'de, T, D>(d: D) -> Result<T, D::Error>
where
    T: FromStr<Err: fmt::Display>,
    D: Deserializer<'de>,
{
    String::deserialize(d)?.parse().map_err(D::Error::custom)
}

/// The same, where nothing may be given.
pub fn parsed_option<'de, T, D>(d: D) -> Result<Option<T>, D::Error>
where
    T: FromStr<Err: fmt::Display>,
    D: Deserializer<'de>,
{
    let text = Option::<String>::deserialize(d)?;
    text.map(|text| text.parse().map_err(D::Error::custom)).transpose()
}

/// A whole number within bounds.
struct Within {
    min: u32,
    max: u32,
}

impl Visitor<'_> for Within {
    type Value = u32;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a whole number from {} to {}", self.min, self.max)
    }

    fn visit_u32<E: Error>(self, number: u32) -> Result<u32, E> {
        let Self { min, max } = self;
        if (min..=max).contains(&number) {
            return Ok(number);
        }
        Err(E::custom(format!("{number} is out of bounds: {min} to {max} are allowed")))
    }
}

/// A whole number from `min` to `max`.
pub fn number<'de, D: Deserializer<'de>>(d: D, min: u32, max: u32) -> Result<u32, D::Error> {
    d.deserialize_u32(Within { min, max })
}

/// A list of texts, each read by its type's own rules, so that the error names its place.
pub fn parsed_list<'de, T, D>(d: D) -> Result<Option<Vec<T>>, D::Error>
where
    T: FromStr<Err: fmt::Display>,
    D: Deserializer<'de>,
{
    let items = Vec::<Parsed<T>>::deserialize(d)?;
    Ok(Some(items.into_iter().map(|item| item.0).collect()))
}

struct Parsed<T>(T);

impl<'de, T: FromStr<Err: fmt::Display>> Deserialize<'de> for Parsed<T> {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        parsed(d).map(Self)
    }
}

/// A list of no more than `max` entries.
pub(super) fn bounded_list<'de, T, D>(d: D, max: usize, what: &str) -> Result<Vec<T>, D::Error>
where
    T: Deserialize<'de>,
    D: Deserializer<'de>,
{
    let items = Vec::<T>::deserialize(d)?;
    if items.len() > max {
        return Err(D::Error::custom(format!("{} {what} are more than the {max} allowed", items.len())));
    }
    Ok(items)
}

pub(super) fn replicas<'de, D: Deserializer<'de>>(d: D) -> Result<u32, D::Error> {
    number(d, 1, limit::REPLICAS_MAX)
}

struct Replicas(u32);

impl<'de> Deserialize<'de> for Replicas {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        replicas(d).map(Self)
    }
}

/// The same, where nothing may be given.
pub(super) fn replicas_option<'de, D: Deserializer<'de>>(d: D) -> Result<Option<u32>, D::Error> {
    Ok(Option::<Replicas>::deserialize(d)?.map(|replicas| replicas.0))
}

pub(super) fn weight<'de, D: Deserializer<'de>>(d: D) -> Result<u32, D::Error> {
    number(d, 1, policy::WEIGHT_MAX)
}

pub(super) fn concurrency<'de, D: Deserializer<'de>>(d: D) -> Result<u32, D::Error> {
    number(d, 1, CONCURRENCY_MAX)
}

pub(super) fn call_time<'de, D: Deserializer<'de>>(d: D) -> Result<Span, D::Error> {
    Span::of_call(&String::deserialize(d)?).map_err(D::Error::custom)
}

pub(super) fn round_trip<'de, D: Deserializer<'de>>(d: D) -> Result<Option<Span>, D::Error> {
    let text = Option::<String>::deserialize(d)?;
    text.map(|text| Span::of_round_trip(&text).map_err(D::Error::custom)).transpose()
}

/// One entry of a list of conditions; checked by itself, so that the error names its line.
struct Condition(String);

impl<'de> Deserialize<'de> for Condition {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        let text = String::deserialize(d)?;
        match text.parse::<Selector>() {
            Ok(selector) if selector.is_empty() => Err(D::Error::custom("an empty condition")),
            Ok(_) => Ok(Self(text)),
            Err(error) => Err(D::Error::custom(error)),
        }
    }
}

pub(super) fn requires<'de, D: Deserializer<'de>>(d: D) -> Result<Selector, D::Error> {
    let conditions = Vec::<Condition>::deserialize(d)?;
    let joined: Vec<_> = conditions.into_iter().map(|c| c.0).collect();
    joined.join(", ").parse().map_err(D::Error::custom)
}

/// Conditions of which there is at least one.
struct Conditions(Selector);

impl<'de> Deserialize<'de> for Conditions {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        let selector = requires(d)?;
        if selector.is_empty() {
            return Err(D::Error::custom("at least one condition is needed, such as `tier=edge`"));
        }
        Ok(Self(selector))
    }
}

pub(super) fn conditions<'de, D: Deserializer<'de>>(d: D) -> Result<Selector, D::Error> {
    Conditions::deserialize(d).map(|conditions| conditions.0)
}

pub(super) fn conditions_option<'de, D: Deserializer<'de>>(d: D) -> Result<Option<Selector>, D::Error> {
    Ok(Option::<Conditions>::deserialize(d)?.map(|conditions| conditions.0))
}

pub(super) fn apart_from<'de, D: Deserializer<'de>>(d: D) -> Result<Vec<WorkloadName>, D::Error> {
    let names: Vec<Parsed<WorkloadName>> = bounded_list(d, policy::APART_MAX, "workloads")?;
    Ok(names.into_iter().map(|name| name.0).collect())
}

pub(super) fn topics<'de, D: Deserializer<'de>>(d: D) -> Result<Vec<TopicFilter>, D::Error> {
    bounded_list(d, FILTERS_MAX, "topics")
}

impl PathPrefix {
    /// The same without an ending that says what holds anyway: everything below belongs to it.
    pub(super) fn without_wildcard(&self) -> &str {
        let before = WILDCARDS.iter().find_map(|all| self.0.strip_suffix(all)?.strip_suffix('/'));
        before.map_or(self.0.as_str(), |before| if before.is_empty() { "/" } else { before })
    }

    /// The first segment that other routers fill in, and what is before it.
    pub(super) fn variable(&self) -> Option<(&str, &str)> {
        let path = self.without_wildcard();
        let is_variable = |segment: &str| {
            let named = segment.len() > 1 && segment.starts_with(':');
            named || WILDCARDS.contains(&segment) || (segment.starts_with('{') && segment.ends_with('}'))
        };
        path.match_indices('/').find_map(|(at, slash)| {
            let (before, rest) = path.split_at(at);
            let segment =
                rest.strip_prefix(slash)?.split('/').next().filter(|segment| is_variable(segment))?;
            Some((if before.is_empty() { slash } else { before }, segment))
        })
    }
}

/// Segments that stand for all that follows, as routers elsewhere write them.
const WILDCARDS: [&str; 3] = ["...", "**", "*"];

/// The name of an environment variable.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct EnvName(String);

impl<'de> Deserialize<'de> for EnvName {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        let name = String::deserialize(d)?;
        let fine = !name.is_empty()
            && name.len() <= ENV_NAME_BYTES_MAX
            && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_')
            && !name.as_bytes()[0].is_ascii_digit();
        if fine {
            return Ok(Self(name));
        }
        let shown: String = name.chars().take(40).collect();
        Err(D::Error::custom(format!(
            "{shown:?} is no name of a variable: 1 to {ENV_NAME_BYTES_MAX} letters, digits and '_', no digit first"
        )))
    }
}

/// The value of an environment variable: a text, or a number or truth value as it was written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EnvValue(pub String);

impl<'de> Deserialize<'de> for EnvValue {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        let value = String::deserialize(d)?;
        if value.len() > ENV_VALUE_BYTES_MAX || value.contains('\0') {
            let message = format!(
                "a value may have {ENV_VALUE_BYTES_MAX} bytes, none of them 0, but has {}",
                value.len()
            );
            return Err(D::Error::custom(message));
        }
        Ok(Self(value))
    }
}

impl JsonSchema for EnvValue {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "EnvValue".into()
    }

    fn inline_schema() -> bool {
        true
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": ["string", "number", "boolean"], "maxLength": ENV_VALUE_BYTES_MAX })
    }
}

pub(super) fn environment<'de, D: Deserializer<'de>>(d: D) -> Result<BTreeMap<String, EnvValue>, D::Error> {
    let env = BTreeMap::<EnvName, EnvValue>::deserialize(d)?;
    if env.len() > ENV_MAX {
        return Err(D::Error::custom(format!("{} variables are more than the {ENV_MAX} allowed", env.len())));
    }
    let bytes: usize = env.iter().map(|(name, value)| name.0.len() + value.0.len()).sum();
    if bytes > ENV_BYTES_MAX {
        return Err(D::Error::custom(format!(
            "{bytes} bytes in all are more than the {ENV_BYTES_MAX} allowed"
        )));
    }
    Ok(env.into_iter().map(|(name, value)| (name.0, value)).collect())
}

macro_rules! checked_text {
    ($(#[$doc:meta])* $name:ident, $check:expr, $message:literal) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub struct $name(pub String);

        impl FromStr for $name {
            type Err = String;

            fn from_str(text: &str) -> Result<Self, String> {
                let check: fn(&str) -> bool = $check;
                if check(text) {
                    return Ok(Self(text.to_owned()));
                }
                let shown: String = text.chars().take(80).collect();
                Err(format!(concat!("{:?} is no ", $message), shown))
            }
        }
    };
}

checked_text!(
    /// The version of a component: any text without spaces, `0.1.0` or `2026-11-21`.
    Version,
    |text| {
        text.len() <= VERSION_BYTES_MAX
            && text.bytes().all(|b| b.is_ascii_alphanumeric() || b".+_-".contains(&b))
            && text.bytes().next().is_some_and(|b| b.is_ascii_alphanumeric())
    },
    "version: 1 to 64 letters, digits, '.', '+', '_' and '-', a letter or digit first"
);

checked_text!(
    /// The key of a label, or `node` for the nodes themselves.
    LabelKey,
    |text| format!("{text}=x").parse::<Label>().is_ok_and(|label| label.key == text),
    "label's key: 1 to 63 letters, digits, '-', '_', '.' and '/', or `node` for the nodes themselves"
);

checked_text!(
    /// An interface as components name it.
    InterfaceName,
    |text| {
        let (package, interface) = text.split_once('/').unwrap_or_default();
        let plain = |b: u8| b.is_ascii_alphanumeric() || b"-:.+@".contains(&b);
        text.len() <= workload::IMPORT_BYTES_MAX
            && package.split(':').count() > 1
            && package.split(':').all(|part| !part.is_empty())
            && !interface.is_empty()
            && [package, interface].into_iter().all(|part| part.bytes().all(plain))
    },
    "interface: write `namespace:package/interface`, with or without `@version`"
);

checked_text!(
    /// A path, or the beginning of one.
    PathPrefix,
    |text| {
        text.starts_with('/')
            && text.len() <= PATH_BYTES_MAX
            && text.bytes().all(|b| b.is_ascii_graphic() && b != b'?' && b != b'#')
    },
    "path: it begins with '/' and has no space, '?' or '#', at most 1024 bytes"
);

/// Of what is counted in thousandths.
pub(super) fn thousandths_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": ["string", "number"], "pattern": r"^[0-9]+(\.[0-9]+)?m?$" })
}

pub(super) fn memory_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": ["string", "number"], "pattern": r"^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|k|M|G)?$" })
}

pub(super) fn span_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "string", "pattern": SPAN_PATTERN })
}

/// The error for these fields anywhere else.
pub(super) const ONLY_FOR_SERVICES: &str =
    "`shared` and `acrossZones` are only allowed in the manifest file of a service or an application";

/// The schema of a store or container in the mesh.
pub(super) fn mesh_schema(has_ttl: bool) -> Schema {
    let mut properties = serde_json::json!({
        "mesh": { "type": "string", "description": "The size limit, such as `256Mi`." },
        "shared": {
            "description": "The name under which workloads of the namespace share it; in an application, `true` \
                            shares it among the components.",
            "anyOf": [{ "const": true }, { "type": "string", "pattern": "^[a-z0-9]+(-[a-z0-9]+)*$" }]
        },
        "acrossZones": { "type": "boolean", "description": "Keeps the copies in different zones." }
    });
    if has_ttl {
        properties["ttl"] = serde_json::json!({ "type": "string" });
    }
    json_schema!({ "anyOf": [{ "const": "mesh" }, {
        "type": "object",
        "properties": properties,
        "anyOf": [{ "required": ["mesh"] }, { "required": ["shared"] }, { "required": ["acrossZones"] }],
        "additionalProperties": false
    }] })
}
