//! What a workload may use of the world outside the mesh, in words.

use super::changes::Change;
use orbweave_api::uses::{ContainerView, StoreView, UsesView};
use orbweave_core::workload::WorkloadOptions;
use orbweave_input::manifest::quantity::Memory;
use orbweave_input::words;
use orbweave_model::uses::{ContainerUse, Destination, MESH, StoreUse, Uses};
use std::collections::{BTreeMap, BTreeSet};

/// Where values of `wasi:config` stand.
const CONFIG: &str = "spec.uses.config.";

/// What `deploy` says of it, after a semicolon; nothing where nothing is asked for.
pub fn in_words(options: &WorkloadOptions) -> String {
    let Some(uses) = &options.uses else { return String::new() };
    let named = [
        ("config", uses.config.keys().cloned().collect::<Vec<_>>()),
        ("http", texts(&uses.http)),
        ("tcp", texts(&uses.tcp)),
        ("keyvalue", uses.stores.keys().cloned().collect()),
        ("blobstore", uses.containers.keys().cloned().collect()),
        ("files", uses.files.keys().cloned().collect()),
        ("secrets", uses.secrets.keys().cloned().collect()),
    ];
    let named = named.iter().filter(|(_, names)| !names.is_empty());
    let named: Vec<_> = named.map(|(what, names)| format!("{what} {}", names.join(", "))).collect();
    if named.is_empty() { String::new() } else { format!("; may use {}", named.join("; ")) }
}

/// What differs, by the names of a manifest.
pub fn changes(known: &WorkloadOptions, wanted: &WorkloadOptions) -> Vec<Change> {
    let [known, wanted] = [known, wanted].map(|options| {
        let mut all = options.uses.as_ref().map(fields).unwrap_or_default();
        all.extend(
            options.across_zones.map(|across| ("spec.uses.*.acrossZones".to_owned(), across.to_string())),
        );
        all
    });
    let names: BTreeSet<&String> = known.keys().chain(wanted.keys()).collect();
    let differs = names.into_iter().filter(|name| known.get(*name) != wanted.get(*name));
    let change = |field: &String| {
        let (from, to) = (known.get(field).cloned(), wanted.get(field).cloned());
        if !field.starts_with(CONFIG) {
            return Change { field: field.clone(), from, to };
        }
        // As with variables: plans end up in logs.
        let then = if from.is_some() { "(another value)" } else { "(set)" };
        Change { field: field.clone(), from: from.map(|_| "(set)".into()), to: to.map(|_| then.into()) }
    };
    differs.map(change).collect()
}

/// What `describe` says of it, a line each.
pub fn lines(view: &UsesView) -> Vec<String> {
    let mut lines: Vec<_> =
        view.config.iter().map(|(name, value)| format!("config {name}={value}")).collect();
    lines.extend(view.http.iter().map(|to| format!("http {to}")));
    lines.extend(view.tcp.iter().map(|to| format!("tcp {to}")));
    lines.extend(view.keyvalue.iter().map(|(name, store)| {
        let StoreView { url, secret } = store;
        format!("keyvalue {name}: {}", store_text(url.as_deref(), secret.as_deref()))
    }));
    lines.extend(view.blobstore.iter().map(|(name, container)| {
        let ContainerView { mesh, folder, s3, region, secret } = container;
        let mesh = mesh.map(words::bytes);
        let places =
            [("mesh ", &mesh), ("folder ", folder), ("", s3), ("region ", region), ("login ", secret)];
        format!("blobstore {name}: {}", place_text(places))
    }));
    lines.extend(
        view.files.iter().map(|(path, file)| format!("files {path}: {}", files_text(file.scratch_bytes))),
    );
    lines.extend(view.secrets.iter().map(|(name, hosts)| format!("secret {name}: {}", secret_text(hosts))));
    lines
}

fn fields(uses: &Uses) -> BTreeMap<String, String> {
    let mut fields: BTreeMap<_, _> =
        uses.config.iter().map(|(name, value)| (format!("{CONFIG}{name}"), value.clone())).collect();
    for (name, destinations) in [("http", &uses.http), ("tcp", &uses.tcp)] {
        if !destinations.is_empty() {
            fields.insert(format!("spec.uses.{name}"), texts(destinations).join(", "));
        }
    }
    let (stores, containers) = (uses.stores.iter(), uses.containers.iter());
    fields.extend(stores.map(|(name, used)| (format!("spec.uses.keyvalue.{name}"), store_provider(used))));
    fields.extend(
        containers.map(|(name, used)| (format!("spec.uses.blobstore.{name}"), container_provider(used))),
    );
    let files = uses.files.iter();
    fields.extend(files.map(|(path, used)| (format!("spec.uses.files.{path}"), files_text(used.bytes_max))));
    fields.extend(uses.secrets.iter().map(|(name, used)| {
        let header = used.header.as_ref().map(|header| format!(", in {header}")).unwrap_or_default();
        let plain = if used.plain_http { ", also without TLS" } else { "" };
        (format!("spec.uses.secrets.{name}"), secret_text(&texts(&used.hosts)) + plain + &header)
    }));
    fields
}

/// Where a store is.
pub fn store_provider(store: &StoreUse) -> String {
    let size = store.bytes_max.map(|bytes| format!(" {}", words::bytes(bytes)));
    let ttl = store.lifetime_ms.map(|ms| format!(", ttl {}", words::age(ms)));
    store_text(store.url.as_deref(), store.secret.as_deref())
        + &size.unwrap_or_default()
        + &ttl.unwrap_or_default()
}

/// Where a container is.
pub fn container_provider(ContainerUse { mesh, folder, s3, region, secret, .. }: &ContainerUse) -> String {
    let mesh = mesh.map(words::bytes);
    place_text([("mesh ", &mesh), ("folder ", folder), ("", s3), ("region ", region), ("login ", secret)])
}

fn secret_text(hosts: &[String]) -> String {
    if hosts.is_empty() { "its value".to_owned() } else { format!("a placeholder for {}", hosts.join(", ")) }
}

fn texts(destinations: &[Destination]) -> Vec<String> {
    destinations.iter().map(ToString::to_string).collect()
}

fn store_text(url: Option<&str>, secret: Option<&str>) -> String {
    let login = secret.map(|secret| format!(", login {secret}")).unwrap_or_default();
    let place = if url == Some(MESH) { "mesh" } else { url.unwrap_or("memory") };
    format!("{place}{login}")
}

/// What is at a path.
fn files_text(scratch_bytes: Option<u64>) -> String {
    let travel = || "travels with the component, read-only".to_owned();
    scratch_bytes.map_or_else(travel, |bytes| format!("scratch, {}", Memory(bytes)))
}

/// Where a container is, by what is known of it.
fn place_text(parts: [(&str, &Option<String>); 5]) -> String {
    let parts = parts.into_iter().filter_map(|(what, value)| Some(format!("{what}{}", value.as_ref()?)));
    parts.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_model::uses::FileUse;

    #[test]
    fn what_is_granted_is_told_by_name_and_values_are_not() {
        let (mut options, mut uses) = (WorkloadOptions::default(), Uses::default());
        assert_eq!(in_words(&options), "");
        uses.config.insert("region".into(), "eu-central".into());
        uses.http = vec!["api.example.com".parse().unwrap(), "*.internal:8443".parse().unwrap()];
        uses.stores.insert("default".into(), StoreUse::default());
        let mut container = ContainerUse::default();
        (container.s3, container.secret) = (Some("https://s3.internal/b".into()), Some("s3-key".into()));
        uses.containers.insert("images".into(), container);
        let mut scratch = FileUse::default();
        scratch.bytes_max = Some(64 << 20);
        uses.files = [("/tmp".into(), scratch), ("/assets".into(), FileUse::default())].into();
        options.uses = Some(uses);
        let said = "; may use config region; http api.example.com, *.internal:8443; keyvalue default; \
                    blobstore images; files /assets, /tmp";
        assert_eq!(in_words(&options), said);
        let changes = changes(&WorkloadOptions::default(), &options);
        let changes: Vec<_> = changes.iter().map(|c| (&*c.field, c.to.as_deref().unwrap())).collect();
        let expected = [
            ("spec.uses.blobstore.images", "https://s3.internal/b, login s3-key"),
            ("spec.uses.config.region", "(set)"),
            ("spec.uses.files./assets", "travels with the component, read-only"),
            ("spec.uses.files./tmp", "scratch, 64Mi"),
            ("spec.uses.http", "api.example.com, *.internal:8443"),
            ("spec.uses.keyvalue.default", "memory"),
        ];
        assert_eq!(changes, expected);
    }
}
