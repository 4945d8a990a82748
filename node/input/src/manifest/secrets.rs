//! Secrets: `uses.secrets` of a manifest.

use super::uses::{NAME_PATTERN, http};
use orbweave_model::uses::{DESTINATIONS_MAX, Destination, SECRETS_MAX, SecretUse, is_plain_name};
use schemars::JsonSchema;
use serde::Deserialize;
use serde::de::{Deserializer, Error, MapAccess, Visitor};
use std::collections::BTreeMap;
use std::fmt;

/// A secret that `orbweave secret set` made.
#[derive(JsonSchema)]
#[schemars(untagged)]
pub(super) enum SecretSource {
    /// Its name, under which `wasi:config` answers its value.
    Value(#[schemars(regex(pattern = NAME_PATTERN))] String),
    /// One that the component never sees.
    Placeholder(Placeholder),
}

/// `wasi:config` answers a placeholder, which the node fills in in a header of requests to some hosts.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Placeholder {
    /// The secret.
    #[schemars(regex(pattern = NAME_PATTERN))]
    name: String,
    /// The hosts that may see it, as in `http`.
    #[serde(deserialize_with = "http")]
    #[schemars(with = "Vec<String>", length(min = 1, max = DESTINATIONS_MAX))]
    hosts: Vec<Destination>,
    /// Whether it is also sent without TLS.
    #[serde(default)]
    plain_http: bool,
    /// The header that it stands in [default: Authorization].
    #[serde(default)]
    header: Option<String>,
}

impl<'de> Deserialize<'de> for SecretSource {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        struct Either;

        impl<'de> Visitor<'de> for Either {
            type Value = SecretSource;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("the name of a secret, or a map with `name` and `hosts`")
            }

            fn visit_str<E: Error>(self, name: &str) -> Result<SecretSource, E> {
                Ok(SecretSource::Value(name.to_owned()))
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<SecretSource, A::Error> {
                Placeholder::deserialize(serde::de::value::MapAccessDeserializer::new(map))
                    .map(SecretSource::Placeholder)
            }
        }

        d.deserialize_any(Either)
    }
}

/// For a text that is no name. It may be the value, so it is not repeated.
pub const NO_SECRET_NAME: &str = "this is no name of a secret: 1 to 63 letters, digits, '-', '_' and '.'; \
    the value is given to `orbweave secret set NAME` on standard input";

pub(super) fn secrets<'de, D: Deserializer<'de>>(d: D) -> Result<BTreeMap<String, SecretUse>, D::Error> {
    let mut all = BTreeMap::new();
    for source in Vec::<SecretSource>::deserialize(d)? {
        let mut used = SecretUse::default();
        let name = match source {
            SecretSource::Value(name) => name,
            SecretSource::Placeholder(Placeholder { hosts, .. }) if hosts.is_empty() => {
                return Err(D::Error::custom(
                    "`hosts` names none: name one, or write the secret's name alone",
                ));
            }
            SecretSource::Placeholder(Placeholder { name, hosts, plain_http, header }) => {
                (used.hosts, used.plain_http, used.header) = (hosts, plain_http, header);
                name
            }
        };
        if !is_plain_name(&name) {
            return Err(D::Error::custom(NO_SECRET_NAME));
        }
        if all.insert(name.clone(), used).is_some() {
            return Err(D::Error::custom(format!("the secret {name} is named twice: leave one out")));
        }
    }
    if all.len() > SECRETS_MAX {
        return Err(D::Error::custom(format!(
            "{} secrets are more than the {SECRETS_MAX} allowed",
            all.len()
        )));
    }
    Ok(all)
}
