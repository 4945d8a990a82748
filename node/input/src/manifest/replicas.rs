//! The `replicas` field of a manifest: a fixed count, or one replica per node.

use orbweave_model::limit;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{Deserializer, Error, Visitor};
use serde::{Deserialize, Serialize, Serializer};
use std::borrow::Cow;
use std::fmt;

/// The value of `replicas` that requests one replica per node.
pub const EACH_NODE: &str = "each-node";
pub(super) const RANGE_HINT: &str =
    "for a range, set `replicas` to the minimum, and add `autoscale: { maxReplicas: N }` beside it";

/// The number of replicas to run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Replicas {
    /// A fixed number of replicas.
    Count(u32),
    /// One replica on each eligible node.
    EachNode,
}

impl Replicas {
    /// Returns a count of one replica.
    pub fn one() -> Self {
        Self::Count(1)
    }

    /// Returns the maximum number of slots that the workload may need.
    pub fn slots(self) -> u32 {
        match self {
            Self::Count(count) => count,
            Self::EachNode => u32::try_from(limit::MEMBERS_MAX).unwrap_or(limit::REPLICAS_MAX),
        }
    }
}

impl Serialize for Replicas {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Count(count) => s.serialize_u32(*count),
            Self::EachNode => s.serialize_str(EACH_NODE),
        }
    }
}

impl<'de> Deserialize<'de> for Replicas {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        struct ReplicasVisitor;

        impl<'de> Visitor<'de> for ReplicasVisitor {
            type Value = Replicas;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "a whole number from 1 to {}, or {EACH_NODE}", limit::REPLICAS_MAX)
            }

            fn visit_unit<E: Error>(self) -> Result<Replicas, E> {
                let expected = &self as &dyn serde::de::Expected;
                Err(E::custom(format!("must be {expected}, but nothing was given")))
            }

            fn visit_map<A: serde::de::MapAccess<'de>>(self, _: A) -> Result<Replicas, A::Error> {
                Err(A::Error::custom(format!("must be a whole number, or {EACH_NODE}: {RANGE_HINT}")))
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<Replicas, E> {
                let max = limit::REPLICAS_MAX;
                match text.parse::<u32>() {
                    _ if text == EACH_NODE => Ok(Replicas::EachNode),
                    Ok(count) if (1..=max).contains(&count) => Ok(Replicas::Count(count)),
                    Ok(0) => Err(E::custom(format!(
                        "0 is out of bounds: 1 to {max} are allowed; use `orbweave delete` to stop a \
                         workload"
                    ))),
                    Ok(count) => Err(E::custom(format!("{count} is out of bounds: 1 to {max} are allowed"))),
                    Err(_)
                        if text.starts_with(|c: char| c.is_ascii_digit())
                            && (text.contains('-') || text.contains("..")) =>
                    {
                        Err(E::custom(format!("{text:?} is not a whole number: {RANGE_HINT}")))
                    }
                    Err(_) => {
                        let expected = &self as &dyn serde::de::Expected;
                        Err(E::custom(format!("must be {expected}, but {text:?} was given")))
                    }
                }
            }
        }

        d.deserialize_any(ReplicasVisitor)
    }
}

impl JsonSchema for Replicas {
    fn schema_name() -> Cow<'static, str> {
        "Replicas".into()
    }

    fn inline_schema() -> bool {
        true
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let count = json_schema!({ "type": "integer", "minimum": 1, "maximum": limit::REPLICAS_MAX });
        json_schema!({ "anyOf": [count, { "const": EACH_NODE }] })
    }
}
