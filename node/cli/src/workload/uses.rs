//! Formats a workload's `uses`: the resources outside the mesh that it may access.

use super::changes::Change;
use orbweave_api::uses::{ContainerView, StoreView, UsesView};
use orbweave_core::workload::WorkloadOptions;
use orbweave_input::manifest::quantity::Memory;
use orbweave_input::words;
use orbweave_model::uses::{
    ContainerUse, DatabaseKind, Destination, MESH, StoreUse, Uses, store_field_and_name,
};
use std::collections::{BTreeMap, BTreeSet};

/// Manifest path prefix of `wasi:config` values.
const CONFIG_PREFIX: &str = "spec.uses.config.";
const SITES_PREFIX: &str = "spec.sites.";

/// Formats the resources in a manifest's `uses` section as a suffix for the output of `deploy`. The text
/// starts with a semicolon, or is empty if there are no resources.
pub fn format_uses_summary(options: &WorkloadOptions) -> String {
    let Some(uses) = &options.uses else { return String::new() };
    let databases = |kind| uses.databases(kind).map(|(name, _)| name.to_owned()).collect();
    let named = [
        ("config", uses.config.keys().cloned().collect::<Vec<_>>()),
        ("http", format_destinations(&uses.http)),
        ("tcp", format_destinations(&uses.tcp)),
        ("udp", format_destinations(&uses.udp)),
        ("listening ports", format_ports(uses)),
        ("keyvalue", uses.keyvalue_stores().map(|(name, _)| name.clone()).collect()),
        ("sqlite", databases(DatabaseKind::Sqlite)),
        ("postgres", databases(DatabaseKind::Postgres)),
        ("blobstore", uses.containers.keys().cloned().collect()),
        ("files", uses.files.keys().cloned().collect()),
        ("secrets", uses.secrets.keys().cloned().collect()),
    ];
    let named = named.iter().filter(|(_, names)| !names.is_empty());
    let named: Vec<_> = named.map(|(kind, names)| format!("{kind} {}", names.join(", "))).collect();
    if named.is_empty() { String::new() } else { format!("; may use {}", named.join("; ")) }
}

/// Returns the fields that differ between the current and the new options, named by their manifest paths.
pub fn changed_fields(current: &WorkloadOptions, wanted: &WorkloadOptions) -> Vec<Change> {
    let [current, wanted] = [current, wanted].map(|options| {
        let mut all = options.uses.as_ref().map(manifest_fields).unwrap_or_default();
        all.extend(
            options
                .spread_voters_across_zones
                .map(|across| ("spec.uses.*.acrossZones".to_owned(), across.to_string())),
        );
        all.extend(options.routing.iter().flat_map(super::changes::routing_fields));
        all.extend(options.websockets.iter().map(|of| {
            let (message, per_client) = (of.message_bytes_max, of.connections_per_client_max);
            let origins = of.origins.join(", ");
            let settings = format!("maxMessage {message}, maxPerClient {per_client}, origins [{origins}]");
            ("spec.websockets".to_owned(), settings)
        }));
        all
    });
    let names: BTreeSet<&String> = current.keys().chain(wanted.keys()).collect();
    let differs = names.into_iter().filter(|name| current.get(*name) != wanted.get(*name));
    let change = |field: &String| {
        let (from, to) = (current.get(field).cloned(), wanted.get(field).cloned());
        if !field.starts_with(CONFIG_PREFIX) && !field.starts_with(SITES_PREFIX) {
            return Change { field: field.clone(), from, to };
        }
        // Hide the values, as for environment variables: plans end up in logs.
        let new_value = if from.is_some() { "(another value)" } else { "(set)" };
        Change { field: field.clone(), from: from.map(|_| "(set)".into()), to: to.map(|_| new_value.into()) }
    };
    differs.map(change).collect()
}

/// Formats the resources in a manifest's `uses` section for the output of `describe`, one per line.
pub fn format_uses_lines(view: &UsesView) -> Vec<String> {
    let mut lines: Vec<_> =
        view.config.iter().map(|(name, value)| format!("config {name}={value}")).collect();
    lines.extend(view.http.iter().map(|to| format!("http {to}")));
    lines.extend(view.tcp.iter().map(|to| format!("tcp {to}")));
    lines.extend(view.keyvalue.iter().map(|(name, store)| {
        let StoreView { url, secret } = store;
        format!("keyvalue {name}: {}", format_store_location(url.as_deref(), secret.as_deref()))
    }));
    lines.extend(view.blobstore.iter().map(|(name, container)| {
        let ContainerView { mesh, folder, s3, region, secret } = container;
        let mesh = mesh.map(words::bytes);
        let places =
            [("mesh ", &mesh), ("folder ", folder), ("", s3), ("region ", region), ("login ", secret)];
        format!("blobstore {name}: {}", format_container_location(places))
    }));
    lines.extend(
        view.files
            .iter()
            .map(|(path, file)| format!("files {path}: {}", format_file_mount(file.scratch_bytes))),
    );
    lines.extend(
        view.secrets
            .iter()
            .map(|(name, hosts)| format!("secret {name}: {}", format_secret_visibility(hosts))),
    );
    lines
}

/// Formats the grants that [`UsesView`] lacks, like [`format_uses_lines`].
pub fn format_socket_and_database_lines(uses: &Uses) -> Vec<String> {
    let databases = uses.stores.iter().filter_map(|(key, used)| {
        let (kind, name) = DatabaseKind::of_store_key(key)?;
        Some(format!("{} {name}: {}", kind.field(), format_store_provider(used)))
    });
    let udp = uses.udp.iter().map(|to| format!("udp {to}"));
    udp.chain(uses.listen.iter().map(|port| format!("listening port {port}"))).chain(databases).collect()
}

fn format_ports(uses: &Uses) -> Vec<String> {
    uses.listen.iter().map(ToString::to_string).collect()
}

fn manifest_fields(uses: &Uses) -> BTreeMap<String, String> {
    let mut fields: BTreeMap<_, _> =
        uses.config.iter().map(|(name, value)| (format!("{CONFIG_PREFIX}{name}"), value.clone())).collect();
    for (name, destinations) in [("http", &uses.http), ("tcp", &uses.tcp), ("udp", &uses.udp)] {
        if !destinations.is_empty() {
            fields.insert(format!("spec.uses.{name}"), format_destinations(destinations).join(", "));
        }
    }
    let reuse = uses.reuse.map(|limits| {
        format!(
            "{} instances, {} requests, idle {}ms",
            limits.instances_max, limits.requests_max, limits.idle_ms
        )
    });
    let switch = |is_on: Option<bool>| is_on.map(|is_on| is_on.to_string());
    let others = [
        ("spec.reuse", reuse),
        ("spec.autoscale.maxReplicas", uses.autoscale.map(|of| of.replicas_max.to_string())),
        ("spec.autoscale.targetLoad", uses.autoscale.map(|of| of.target_load_percent.to_string())),
        ("spec.autoscale.downAfter", uses.autoscale.map(|of| format!("{}s", of.down_after_ms / 1_000))),
        ("spec.uses.listen", Some(format_ports(uses).join(", ")).filter(|ports| !ports.is_empty())),
        ("spec.uses.plugins", Some(uses.plugins.join(", ")).filter(|names| !names.is_empty())),
        ("spec.stubUnknownImports", switch(uses.stubs_unknown_imports)),
        ("spec.route.stripPrefix", uses.stripped_prefix.clone()),
        ("spec.route.internal", switch(uses.is_route_internal)),
        ("spec.perSite", uses.per_site.as_ref().map(|_| "true".to_owned())),
        ("spec.replicas (in each site)", uses.per_site.as_ref().map(|of| of.replicas.to_string())),
        ("spec.uses.*.mirrorTo", uses.mirror_to.clone()),
    ];
    for (zone, config) in uses.per_site.iter().flat_map(|of| &of.config_by_zone) {
        fields.extend(
            config.iter().map(|(name, value)| (format!("{SITES_PREFIX}{zone}.config.{name}"), value.clone())),
        );
    }
    fields.extend(others.into_iter().filter_map(|(field, value)| Some((field.to_owned(), value?))));
    fields.extend(uses.mqtt.iter().flat_map(|bridge| super::messaging::bridge_fields(bridge)));
    for permission in &uses.permissions {
        let field = format!("spec.allow.{}.{}", permission.field, permission.resource);
        let callers =
            fields.entry(field.trim_end_matches('.').to_owned()).and_modify(|callers| *callers += ", ");
        *callers.or_default() += &permission.caller;
    }
    let (stores, containers) = (uses.stores.iter(), uses.containers.iter());
    fields.extend(stores.map(|(key, used)| {
        let (field, name) = store_field_and_name(key);
        (format!("spec.uses.{field}.{name}"), format_store_provider(used))
    }));
    fields.extend(
        containers
            .map(|(name, used)| (format!("spec.uses.blobstore.{name}"), format_container_provider(used))),
    );
    let files = uses.files.iter();
    fields.extend(
        files.map(|(path, used)| (format!("spec.uses.files.{path}"), format_file_mount(used.bytes_max))),
    );
    fields.extend(uses.secrets.iter().map(|(name, used)| {
        let header = used.header.as_ref().map(|header| format!(", in {header}")).unwrap_or_default();
        let plain = if used.plain_http { ", also without TLS" } else { "" };
        (
            format!("spec.uses.secrets.{name}"),
            format_secret_visibility(&format_destinations(&used.hosts)) + plain + &header,
        )
    }));
    fields
}

/// Formats the provider of a store, with its size limit and TTL.
pub fn format_store_provider(store: &StoreUse) -> String {
    let size = store.bytes_max.map(|bytes| format!(" {}", words::bytes(bytes)));
    let ttl = store.lifetime_ms.map(|ms| format!(", ttl {}", words::age(ms)));
    format_store_location(store.url.as_deref(), store.secret.as_deref())
        + &size.unwrap_or_default()
        + &ttl.unwrap_or_default()
}

/// Formats the provider of a container.
pub fn format_container_provider(
    ContainerUse { mesh, folder, s3, region, secret, .. }: &ContainerUse,
) -> String {
    let mesh = mesh.map(words::bytes);
    format_container_location([
        ("mesh ", &mesh),
        ("folder ", folder),
        ("", s3),
        ("region ", region),
        ("login ", secret),
    ])
}

fn format_secret_visibility(hosts: &[String]) -> String {
    if hosts.is_empty() { "its value".to_owned() } else { format!("a placeholder for {}", hosts.join(", ")) }
}

fn format_destinations(destinations: &[Destination]) -> Vec<String> {
    destinations.iter().map(ToString::to_string).collect()
}

fn format_store_location(url: Option<&str>, secret: Option<&str>) -> String {
    let login = secret.map(|secret| format!(", login {secret}")).unwrap_or_default();
    let place = if url == Some(MESH) { "mesh" } else { url.unwrap_or("memory") };
    format!("{place}{login}")
}

/// Describes the files at a mount path: scratch space of the given size, or else read-only files bundled with
/// the component.
fn format_file_mount(scratch_bytes: Option<u64>) -> String {
    let bundled = || "bundled with the component, read-only".to_owned();
    scratch_bytes.map_or_else(bundled, |bytes| format!("scratch, {}", Memory(bytes)))
}

/// Joins the parts of a container's location that are set, each after its prefix.
fn format_container_location(parts: [(&str, &Option<String>); 5]) -> String {
    let parts = parts.into_iter().filter_map(|(prefix, value)| Some(format!("{prefix}{}", value.as_ref()?)));
    parts.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_model::uses::FileUse;

    #[test]
    fn granted_resources_are_listed_by_name_without_values() {
        let (mut options, mut uses) = (WorkloadOptions::default(), Uses::default());
        assert_eq!(format_uses_summary(&options), "");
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
        let summary = "; may use config region; http api.example.com, *.internal:8443; keyvalue default; \
                    blobstore images; files /assets, /tmp";
        assert_eq!(format_uses_summary(&options), summary);
        let changes = changed_fields(&WorkloadOptions::default(), &options);
        let changes: Vec<_> = changes.iter().map(|c| (&*c.field, c.to.as_deref().unwrap())).collect();
        let expected = [
            ("spec.uses.blobstore.images", "https://s3.internal/b, login s3-key"),
            ("spec.uses.config.region", "(set)"),
            ("spec.uses.files./assets", "bundled with the component, read-only"),
            ("spec.uses.files./tmp", "scratch, 64Mi"),
            ("spec.uses.http", "api.example.com, *.internal:8443"),
            ("spec.uses.keyvalue.default", "memory"),
        ];
        assert_eq!(changes, expected);
    }

    #[test]
    fn settings_outside_the_uses_section_are_named() {
        let (mut options, mut uses) = (WorkloadOptions::default(), Uses::default());
        uses.reuse =
            Some(orbweave_model::uses::InstanceReuse { instances_max: 1, requests_max: 2, idle_ms: 3 });
        (uses.plugins, uses.stripped_prefix) = (vec!["a:b/c".into()], Some("/api".into()));
        uses.stubs_unknown_imports = Some(true);
        options.uses = Some(uses);
        let fields: Vec<_> =
            changed_fields(&WorkloadOptions::default(), &options).into_iter().map(|c| c.field).collect();
        assert_eq!(
            fields,
            ["spec.reuse", "spec.route.stripPrefix", "spec.stubUnknownImports", "spec.uses.plugins"]
        );
    }
}
