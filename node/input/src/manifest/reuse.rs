//! The `reuse` field of a service.

use crate::manifest::field;
use crate::manifest::quantity::Span;
use orbweave_model::uses::InstanceReuse;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::Deserialize;
use serde::de::value::MapAccessDeserializer;
use serde::de::{Deserializer, Error, MapAccess, Visitor};
use std::borrow::Cow;
use std::fmt;

/// Maximum number of idle instances per replica, which is the size of a node's largest instance pool.
const INSTANCES_MAX: u32 = 1_024;
/// Maximum number of requests per instance.
const REQUESTS_MAX: u32 = 1_000_000;
/// Maximum time for which an idle instance is kept.
const IDLE_MS_MAX: u64 = 24 * 60 * 60 * 1_000;
/// The default limits. There is one instance for each call that the default `concurrency` admits.
const DEFAULT_LIMITS: InstanceReuse =
    InstanceReuse { instances_max: 64, requests_max: 1_000, idle_ms: 30_000 };

/// Whether, and within which limits, an instance handles several requests.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Reuse(Option<InstanceReuse>);

impl Reuse {
    /// Returns the limits on reuse, or `None` if it is off.
    pub fn limits(&self) -> Option<InstanceReuse> {
        self.0
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, default)]
struct ReuseFields {
    #[serde(deserialize_with = "deserialize_instances")]
    instances: u32,
    #[serde(deserialize_with = "deserialize_requests")]
    requests: u32,
    #[serde(rename = "idle", deserialize_with = "deserialize_idle_ms")]
    idle_ms: u64,
}

impl Default for ReuseFields {
    fn default() -> Self {
        let InstanceReuse { instances_max, requests_max, idle_ms } = DEFAULT_LIMITS;
        Self { instances: instances_max, requests: requests_max, idle_ms }
    }
}

fn deserialize_instances<'de, D: Deserializer<'de>>(d: D) -> Result<u32, D::Error> {
    field::number(d, 1, INSTANCES_MAX)
}

fn deserialize_requests<'de, D: Deserializer<'de>>(d: D) -> Result<u32, D::Error> {
    field::number(d, 1, REQUESTS_MAX)
}

fn deserialize_idle_ms<'de, D: Deserializer<'de>>(d: D) -> Result<u64, D::Error> {
    let idle: Span = field::deserialize_from_str(d)?;
    let idle_ms = u64::try_from(idle.0.as_millis()).ok().filter(|ms| (1..=IDLE_MS_MAX).contains(ms));
    idle_ms.ok_or_else(|| D::Error::custom(format!("{idle} is out of bounds: 1ms to 1d are allowed")))
}

impl<'de> Deserialize<'de> for Reuse {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        d.deserialize_any(ReuseVisitor)
    }
}

struct ReuseVisitor;

const EXPECTED: &str = "true, false, or a map with `instances`, `requests` or `idle`";

impl<'de> Visitor<'de> for ReuseVisitor {
    type Value = Reuse;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(EXPECTED)
    }

    fn visit_unit<E: Error>(self) -> Result<Reuse, E> {
        Err(E::custom(format!("must be {EXPECTED}, but nothing was given")))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Reuse, E> {
        match super::de::parse_bool(text) {
            Some(is_on) => Ok(Reuse(is_on.then_some(DEFAULT_LIMITS))),
            _ => Err(E::custom(format!("must be {EXPECTED}, but {text:?} was given"))),
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Reuse, A::Error> {
        let ReuseFields { instances, requests, idle_ms } =
            ReuseFields::deserialize(MapAccessDeserializer::new(map))?;
        Ok(Reuse(Some(InstanceReuse { instances_max: instances, requests_max: requests, idle_ms })))
    }
}

impl JsonSchema for Reuse {
    fn schema_name() -> Cow<'static, str> {
        "Reuse".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let mut idle = field::duration_schema(generator);
        idle.insert("description".into(), "The time after which an idle instance is released.".into());
        idle.insert("default".into(), format!("{}s", DEFAULT_LIMITS.idle_ms / 1_000).into());
        let limits = json_schema!({
            "type": "object",
            "additionalProperties": false,
            "properties": {
                "instances": {
                    "description": "The maximum number of idle instances that a replica keeps.",
                    "type": "integer",
                    "minimum": 1,
                    "maximum": INSTANCES_MAX,
                    "default": DEFAULT_LIMITS.instances_max,
                },
                "requests": {
                    "description": "The number of requests, messages and calls after which an instance is discarded.",
                    "type": "integer",
                    "minimum": 1,
                    "maximum": REQUESTS_MAX,
                    "default": DEFAULT_LIMITS.requests_max,
                },
                "idle": idle,
            },
        });
        json_schema!({ "anyOf": [{ "type": "boolean" }, limits] })
    }
}
