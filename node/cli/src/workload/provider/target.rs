//! Parses the argument of `provider set`, such as `keyvalue.sessions=redis://cache.internal`, into a store or
//! container and its new provider.

use orbweave_failure::Failure;
use orbweave_input::manifest::model::{ContainerSource, StoreSource};
use orbweave_input::manifest::{NO_SECRET_NAME, parse_yaml};
use orbweave_model::uses::{ContainerUse, SharedStoreName, StoreUse, Uses, is_plain_name};
use serde::de::DeserializeOwned;
use serde_json::json;
use std::collections::BTreeMap;

const PROVIDER_SYNTAX_HINT: &str = "write `keyvalue=` and mesh, memory, redis://HOST or nats://HOST/BUCKET; \
    or `blobstore=` and mesh or https://HOST/BUCKET";

#[derive(Debug, PartialEq)]
pub enum Target {
    Store(String, StoreUse),
    Container(String, ContainerUse),
}

impl Target {
    /// Parses the `KIND[.NAME]=PROVIDER` argument of `provider set`. Error messages omit the provider,
    /// because it may contain a password.
    pub fn parse_argument(text: &str, secret: Option<String>, uses: &Uses) -> Result<Self, Failure> {
        let unknown = || {
            Failure::new("cannot parse the provider argument: expected KIND[.NAME]=PROVIDER")
                .fix(PROVIDER_SYNTAX_HINT)
        };
        let (selector, provider) = text.split_once('=').ok_or_else(unknown)?;
        let (kind, name) =
            selector.split_once('.').map_or((selector, None), |(kind, name)| (kind, Some(name)));
        let (scheme, rest) = provider.split_once(':').unwrap_or((provider, ""));
        // Convert the provider to manifest syntax, so that the manifest's rules apply.
        let source = match (kind, scheme.to_ascii_lowercase().trim_end_matches("+sentinel")) {
            ("sqlite" | "postgres", _) => {
                return Err(Failure::new("the provider of a database cannot be swapped")
                    .fix(format!("change `uses.{kind}` in the manifest, and deploy it")));
            }
            _ if provider.starts_with('{') => provider.to_owned(),
            (_, word @ ("mesh" | "memory")) if rest.is_empty() => word.to_owned(),
            (_, "mesh") => json!({ "mesh": rest }).to_string(),
            ("keyvalue", "redis" | "rediss" | "valkey" | "valkeys") => {
                json!({ "redis": provider }).to_string()
            }
            ("keyvalue", "nats" | "tls") => json!({ "nats": provider }).to_string(),
            ("blobstore", "http" | "https") => json!({ "s3": provider }).to_string(),
            _ => return Err(unknown()),
        };
        let login = |is_server: bool, named: Option<String>| match secret {
            Some(secret) if !is_plain_name(&secret) => Err(Failure::new(NO_SECRET_NAME).about("--secret")),
            Some(_) if !is_server => Err(Failure::new(
                "--secret applies only to providers that need credentials: Redis, NATS and S3",
            )
            .fix("omit --secret")),
            secret => Ok(secret.or(named)),
        };
        match kind {
            "keyvalue" => {
                let mut store = match parse_provider(&source)? {
                    StoreSource::Mesh(_, sharing) if sharing.is_stated() => {
                        return Err(Failure::new(SHARING_ERROR));
                    }
                    source => source.as_agreed(),
                };
                store.secret = login(store.url.is_some() && !store.is_of_mesh(), store.secret)?;
                let stores = uses.keyvalue_stores().map(|(name, _)| (name.clone(), ())).collect();
                let name = select_store_name(&stores, kind, name)?;
                ensure_not_shared(kind, &name, uses.stores[&name].shared_store_name())?;
                Ok(Self::Store(name, store))
            }
            "blobstore" => {
                let mut container = match parse_provider(&source)? {
                    ContainerSource::Mesh(_, sharing) if sharing.is_stated() => {
                        return Err(Failure::new(SHARING_ERROR));
                    }
                    source => source.as_agreed(),
                };
                container.secret = login(container.s3.is_some(), container.secret)?;
                let name = select_store_name(&uses.containers, kind, name)?;
                ensure_not_shared(kind, &name, uses.containers[&name].shared_store_name())?;
                if container.folder.is_some() && uses.replaced.containers.get(&name) != Some(&container) {
                    return Err(Failure::new(
                        "`provider set` cannot switch to a directory, because a workload's directories \
                         determine which nodes can run the workload",
                    )
                    .fix("specify the directory in the manifest, and deploy the manifest"));
                }
                Ok(Self::Container(name, container))
            }
            _ => Err(unknown()),
        }
    }
}

const SHARING_ERROR: &str =
    "`shared` and `acrossZones` are only allowed in the manifest file of a service or an application";

/// Fails if the store is shared between workloads. A provider swap coordinates the replicas of only one
/// workload, so the other workloads would continue to write to the old provider.
fn ensure_not_shared(kind: &str, name: &str, shared: Option<SharedStoreName>) -> Result<(), Failure> {
    let Some(shared) = shared else { return Ok(()) };
    Err(Failure::new(format!(
        "{kind}.{name} refers to {shared}, and the provider of a shared store cannot be swapped"
    ))
    .fix("change the manifests that use the shared store, and deploy them"))
}

fn parse_provider<T: DeserializeOwned>(source: &str) -> Result<T, Failure> {
    parse_yaml(source)
        .map_err(|error| Failure::new(error.message.replace("`secret` names", "--secret names")))
}

/// Selects the store or container called `name`. Without a name, selects the only one, or the one called
/// `default`.
fn select_store_name<T>(
    all: &BTreeMap<String, T>,
    kind: &str,
    name: Option<&str>,
) -> Result<String, Failure> {
    let only = all.keys().next().filter(|_| all.len() == 1);
    let name = name.or(only.map(String::as_str)).unwrap_or("default");
    if all.contains_key(name) {
        return Ok(name.to_owned());
    }
    let names: Vec<_> = all.keys().map(|name| format!("`{kind}.{name}=`")).collect();
    Err(Failure::new(format!("the workload has no {kind}.{name}")).fix(match names.is_empty() {
        true => format!("declare a name under `uses.{kind}` in the workload's manifest"),
        false => format!("write {}", names.join(" or ")),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_provider_is_parsed_with_the_manifest_rules() {
        let mut uses = Uses::default();
        uses.stores.insert("carts".into(), StoreUse::default());
        uses.stores.insert("sqlite:a".into(), StoreUse::default());
        let read =
            |text, secret: Option<&str>| Target::parse_argument(text, secret.map(str::to_owned), &uses);
        for (text, secret, manifest) in [
            ("keyvalue=mesh", None, "mesh"),
            ("keyvalue.carts=mesh:8Mi", None, "{ mesh: 8Mi }"),
            ("keyvalue={ mesh: 8Mi, ttl: 1h }", None, "{ mesh: 8Mi, ttl: 1h }"),
            ("keyvalue=redis://c/2", Some("login"), "{ redis: \"redis://c/2\", secret: login }"),
        ] {
            let store = parse_provider::<StoreSource>(manifest).unwrap().as_agreed();
            assert_eq!(read(text, secret).unwrap(), Target::Store("carts".into(), store));
        }
        for (text, secret, why) in [
            ("redis://:battery@c", None, "write `keyvalue=`"),
            ("keyvalue=redis://:battery@c", None, "--secret"),
            ("keyvalue=redis://c", Some("battery staple"), "not a valid secret name"),
            ("keyvalue=mesh", Some("login"), "omit --secret"),
            ("keyvalue.cart=mesh", None, "write `keyvalue.carts=`"),
            ("keyvalue.sqlite:a=memory", None, "write `keyvalue.carts=`"),
            ("sqlite.a=mesh", None, "change `uses.sqlite`"),
            ("blobstore=mesh", None, "`uses.blobstore`"),
        ] {
            let error = read(text, secret).unwrap_err().to_string();
            assert!(error.contains(why) && !error.contains("battery"), "{text}: {error}");
        }
    }
}
