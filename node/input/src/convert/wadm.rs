//! Converts a wadm application of wasmCloud 1. Components become services, and links to capability providers
//! become routes, topics and `uses`.

use super::draft::Draft;
use super::yaml::Yaml;
use crate::manifest::foreign::source::Field;
use orbweave_failure::Failure;

pub(super) fn convert(root: &Field, draft: &mut Draft) -> Result<(), Failure> {
    draft.read_metadata(root);
    if let Some(version) = root.text("metadata.annotations.version") {
        version.clone_into(&mut draft.version);
    }
    root.ignore(&["metadata.annotations.description"]);
    let entries = root.children("spec.components");
    let is_component = |entry: &&Field| matches!(entry.text("type"), Some("component" | "actor"));
    let (components, providers): (Vec<&Field>, Vec<&Field>) = entries.iter().partition(is_component);
    for component in &components {
        let location = draft.locate_image(component, "properties.image")?;
        draft.add_service(component, component.text("name").unwrap_or_default(), location)?;
    }
    for (service, component) in components.iter().enumerate() {
        convert_component(component, service, draft);
    }
    let is_http = |link: &&Field| package(link) == ["wasi", "http"];
    let has_several_routes =
        providers.iter().flat_map(|provider| links(provider)).filter(is_http).count() > 1;
    for provider in providers {
        provider.ignore(&["name", "properties.image", "properties.id"]);
        // The node takes the provider's place, so the provider's own scaling does not apply.
        traits(provider, &["spreadscaler", "daemonscaler"]).for_each(|scaler| scaler.ignore(&[""]));
        links(provider).for_each(|link| convert_provider_link(link, has_several_routes, draft));
    }
    Ok(())
}

fn convert_component(component: &Field, service: usize, draft: &mut Draft) {
    component.ignore(&["properties.id"]);
    for field in config_values(component, "properties.config", draft) {
        draft.set(service, field, &["uses", "config", &field.key], field.text("").unwrap_or_default().into());
    }
    for secret in component.children("properties.secrets") {
        draft.differ(
            secret,
            "nodes do not serve wasmcloud:secrets: list the secret in `uses.secrets`, and \
             read it with wasi:config",
        );
    }
    for scaler in traits(component, &["spreadscaler", "daemonscaler"]) {
        if scaler.text("type") == Some("daemonscaler") {
            draft.set(service, scaler, &["replicas"], "each-node".into());
        }
        if let Some(count) = scaler.at("properties.instances").or(scaler.at("properties.replicas")) {
            draft.set(
                service,
                count,
                &["limits", "concurrency"],
                Yaml::number(count.text("").unwrap_or_default()),
            );
            draft.differ(
                count,
                "became the limit on concurrent calls of each replica; `replicas` sets how \
                 many replicas run",
            );
        }
        match scaler.children("properties.spread") {
            [only] => {
                only.ignore(&["name", "weight"]);
                only.at("requirements").into_iter().for_each(|labels| draft.require_labels(service, labels));
            }
            several => several.iter().for_each(|spread| {
                draft.differ(
                    spread,
                    "weighted shares have no equivalent: use `placement.spread` or \
                     `placement.prefers`",
                );
            }),
        }
    }
    links(component).for_each(|link| convert_component_link(link, service, draft));
}

/// Converts a link through which a component calls another component or a provider.
fn convert_component_link(link: &Field, service: usize, draft: &mut Draft) {
    let [namespace, name] = package(link);
    let interfaces = link.texts("interfaces");
    if let Some(target) = find_service(link, draft) {
        let workload = draft.services[target].name.clone();
        for (field, interface) in interfaces {
            let import = Yaml::Text(format!("{namespace}:{name}/{interface}"));
            let entry = Yaml::map([("import", import), ("workload", workload.as_str().into())]);
            draft.set(service, field, &["links"], Yaml::List(vec![entry]));
        }
        return;
    }
    match [namespace, name] {
        ["wasi", kind @ ("keyvalue" | "blobstore")] => {
            let store = link.text("name").unwrap_or("default");
            let provider = target_name(link).unwrap_or(kind);
            let shared = (draft.services.len() > 1).then(|| format!("{}-{provider}-{store}", draft.name));
            draft.add_store(service, link, kind, store, shared.as_deref());
            draft.differ(
                link,
                format!(
                    "became an empty `mesh` store instead of the provider's, and the component can \
                 open only the names in `uses.{kind}`: check them against its source"
                ),
            );
        }
        ["wasi", "http"] => draft.allow_host(service, link, "*"),
        ["wasmcloud", "messaging"] => draft.push(service, link, &["messages", "publish"], ">"),
        ["wasi", "config" | "logging"] => {}
        ["wasmcloud", "postgres"] => {
            let mut values = config_values(link, "target.config", draft);
            values.extend(config_values(link, "target_config", draft));
            let value =
                |key: &str| values.iter().find(|field| field.key == format!("POSTGRES_{key}"))?.text("");
            let url = value("HOST").zip(value("DATABASE")).map(|(host, database)| {
                let mode = if value("TLS_REQUIRED") == Some("false") { "disable" } else { "require" };
                format!("postgres://{host}:{}/{database}?sslmode={mode}", value("PORT").unwrap_or("5432"))
            });
            super::postgres::propose_default(draft, service, link, url.as_deref());
        }
        _ => draft
            .differ(link, format!("nodes do not serve {namespace}:{name}; a plugin or a linked service can")),
    }
}

/// Converts a link through which a provider calls a component.
fn convert_provider_link(link: &Field, has_several_routes: bool, draft: &mut Draft) {
    let Some(service) = find_service(link, draft) else {
        return draft.differ(link, "was left out, because its target is not a component of this application");
    };
    link.ignore(&["interfaces", "name"]);
    let mut values = config_values(link, "source.config", draft);
    values.extend(config_values(link, "source_config", draft));
    let value = |key: &str| values.iter().copied().find(|field| field.key.eq_ignore_ascii_case(key));
    match package(link) {
        ["wasi", "http"] => {
            let [host, path] = ["host", "path"].map(|key| value(key).and_then(|field| field.text("")));
            // Components that had a port each now share the node's port, and need a host each.
            let own_host = format!("{}.mesh", draft.services[service].name);
            let host = host.or((has_several_routes && path.is_none()).then_some(own_host.as_str()));
            draft.set_route(service, link, host, path.unwrap_or("/"));
            if let Some(address) = value("address") {
                draft.differ(address, "has no equivalent: every node serves all routes on its own HTTP port");
            }
        }
        ["wasmcloud", "messaging"] => {
            value("subscriptions").into_iter().for_each(|subjects| draft.subscribe(service, subjects));
        }
        [namespace, name] => {
            draft.differ(
                link,
                format!("has no equivalent: nodes do not call components through {namespace}:{name}"),
            );
        }
    }
}

/// Returns the values of a list of named configurations, and reports those that are defined elsewhere.
fn config_values<'f>(parent: &'f Field, path: &str, draft: &mut Draft) -> Vec<&'f Field> {
    let mut values = Vec::new();
    for config in parent.children(path) {
        config.ignore(&["name"]);
        if config.at("properties").is_none() {
            draft.differ(config, "is defined outside this file: copy its values to the manifest");
        }
        values.extend(config.children("properties"));
    }
    values
}

fn traits<'f>(entry: &'f Field, types: &'static [&'static str]) -> impl Iterator<Item = &'f Field> {
    entry
        .children("traits")
        .iter()
        .filter(move |item| item.text("type").is_some_and(|name| types.contains(&name)))
}

/// Returns the properties of an entry's links.
fn links(entry: &Field) -> impl Iterator<Item = &Field> {
    traits(entry, &["link"]).filter_map(|link| link.at("properties"))
}

fn package(link: &Field) -> [&str; 2] {
    [link.text("namespace"), link.text("package")].map(Option::unwrap_or_default)
}

fn target_name(link: &Field) -> Option<&str> {
    link.text("target").or(link.text("target.name"))
}

fn find_service(link: &Field, draft: &Draft) -> Option<usize> {
    let target = target_name(link)?;
    draft.services.iter().position(|service| service.source_name == target)
}
