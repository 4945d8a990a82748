//! The `uses.secrets` section of a manifest.

use super::uses::{RESOURCE_NAME_PATTERN, deserialize_named_destinations};
use orbweave_model::uses::{DESTINATIONS_MAX, Destination, SECRETS_MAX, SecretUse, is_plain_name};
use schemars::JsonSchema;
use serde::Deserialize;
use serde::de::{Deserializer, Error, MapAccess, Visitor};
use std::collections::BTreeMap;
use std::fmt;

/// A secret created with `orbweave secret set`.
#[derive(JsonSchema)]
#[schemars(untagged)]
pub(super) enum SecretSource {
    /// The name of the secret. `wasi:config` returns its value under this name.
    Value(#[schemars(regex(pattern = RESOURCE_NAME_PATTERN))] String),
    /// A secret whose value is hidden from the component, or differs by site.
    Placeholder(Placeholder),
}

/// A secret with settings. With `hosts`, `wasi:config` returns a placeholder, which the node replaces with the
/// value in one header of requests to those hosts.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Placeholder {
    /// The name of the secret.
    #[schemars(regex(pattern = RESOURCE_NAME_PATTERN))]
    name: String,
    /// The hosts to which the secret may be sent, in the same format as `http`.
    #[serde(default, deserialize_with = "deserialize_hosts")]
    #[schemars(with = "Option<Vec<String>>", length(min = 1, max = DESTINATIONS_MAX))]
    hosts: Option<Vec<Destination>>,
    /// Whether each site has its own value, set with `orbweave secret set NAME-at-ZONE`.
    #[serde(default)]
    per_site: bool,
    /// Whether the secret may also be sent without TLS.
    #[serde(default)]
    plain_http: bool,
    /// The header in which the placeholder is replaced [default: Authorization].
    #[serde(default)]
    header: Option<String>,
}

fn deserialize_hosts<'de, D: Deserializer<'de>>(d: D) -> Result<Option<Vec<Destination>>, D::Error> {
    deserialize_named_destinations(d).map(Some)
}

impl<'de> Deserialize<'de> for SecretSource {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        struct SecretVisitor;

        impl<'de> Visitor<'de> for SecretVisitor {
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

        d.deserialize_any(SecretVisitor)
    }
}

/// The error message for an invalid secret name. It omits the name, which may be the secret's value entered
/// by mistake.
pub const NO_SECRET_NAME: &str = "not a valid secret name: use 1 to 63 letters, digits, '-', '_' and '.'; pass the value to `orbweave \
     secret set NAME` on standard input";

pub(super) fn deserialize_secrets<'de, D: Deserializer<'de>>(
    d: D,
) -> Result<BTreeMap<String, SecretUse>, D::Error> {
    let mut all = BTreeMap::new();
    for source in Vec::<SecretSource>::deserialize(d)? {
        let mut used = SecretUse::default();
        let name = match source {
            SecretSource::Value(name) => name,
            SecretSource::Placeholder(Placeholder { name, hosts, per_site, plain_http, header }) => {
                let needs_hosts = hosts.is_some() || plain_http || header.is_some() || !per_site;
                (used.hosts, used.plain_http, used.header) = (hosts.unwrap_or_default(), plain_http, header);
                if needs_hosts && used.hosts.is_empty() {
                    return Err(D::Error::custom(
                        "`hosts` is empty: add a host, or write only the secret's name",
                    ));
                }
                used.is_per_site = per_site.then_some(true);
                name
            }
        };
        if !is_plain_name(&name) {
            return Err(D::Error::custom(NO_SECRET_NAME));
        }
        if all.insert(name.clone(), used).is_some() {
            return Err(D::Error::custom(format!("the secret {name} is listed twice: remove one entry")));
        }
    }
    if all.len() > SECRETS_MAX {
        return Err(D::Error::custom(format!(
            "too many secrets: {}, but the limit is {SECRETS_MAX}",
            all.len()
        )));
    }
    Ok(all)
}
