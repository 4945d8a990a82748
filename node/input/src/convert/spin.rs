//! Converts a `spin.toml` of manifest version 2. Each HTTP trigger becomes a service.

use super::draft::{Draft, Location, manifest_path, workload_name};
use super::yaml::Yaml;
use crate::manifest::foreign::source::Field;
use orbweave_failure::Failure;

/// Maximum length of a value after its variables are substituted.
const EXPANDED_BYTES_MAX: usize = 64 << 10;
/// The characters that make a `files` entry a pattern.
const GLOB_CHARS: [char; 3] = ['*', '?', '['];

pub(super) fn convert(root: &Field, draft: &mut Draft) -> Result<(), Failure> {
    if root.text("spin_manifest_version") != Some("2") {
        return Err(Failure::new("only version 2 of Spin's manifest can be converted")
            .fix("upgrade the file to `spin_manifest_version = 2` first"));
    }
    draft.name = workload_name(root.text("application.name").unwrap_or_default());
    if let Some(version) = root.text("application.version").filter(|version| !version.is_empty()) {
        version.clone_into(&mut draft.version);
    }
    draft.expects_unused_imports = true;
    root.ignore(&["application.authors", "application.description", "application.tool", "variables"]);
    let base = root.text("application.trigger.http.base").unwrap_or_default().trim_end_matches('/');
    let triggers = root.children("trigger.http");
    for trigger in triggers {
        trigger.ignore(&["id"]);
        let (name, component) = match trigger.text("component") {
            Some(name) => (name, root.children("component").iter().find(|component| component.key == name)),
            None => (trigger.text("id").unwrap_or("component"), trigger.at("component")),
        };
        let component = component.ok_or_else(|| {
            Failure::new(format!("{}: there is no component named {name:?}", trigger.path))
                .fix("correct the trigger's `component`")
        })?;
        let location = locate(component, name, draft);
        let service = draft.add_service(component, name, location)?;
        convert_route(trigger, base, service, draft);
        for parts in [trigger, component].into_iter().filter_map(|field| field.at("dependencies")) {
            draft.differ(
                parts,
                "was left out: list these components and middleware under `compose` before you \
                 deploy",
            );
        }
        convert_component(root, component, service, triggers.len() > 1, draft);
    }
    for trigger in root.children("trigger").iter().filter(|trigger| trigger.key != "http") {
        let advice = match trigger.key.as_str() {
            "redis" | "mqtt" | "sqs" => "; a service can subscribe to topics with wasmcloud:messaging",
            "cron" => "; `orbweave schedule` runs a program on a schedule",
            _ => "",
        };
        draft.differ(trigger, format!("has no equivalent, and was left out{advice}"));
    }
    Ok(())
}

fn locate(component: &Field, name: &str, draft: &mut Draft) -> Location {
    if let Some(file) = component.text("source") {
        return Location::File(draft.resolve(file));
    }
    let file = draft.resolve(&format!("{}.wasm", workload_name(name)));
    if let Some(source) = component.at("source") {
        draft.differ(source, format!("is not downloaded: save the component as {}", file.display()));
    }
    Location::File(file)
}

fn convert_route(trigger: &Field, base: &str, service: usize, draft: &mut Draft) {
    let Some(field) = trigger.at("route") else { return };
    let Some(route) = field.text("") else {
        return draft.differ(field, "private routes have no equivalent: the service has no route");
    };
    let is_literal = |segment: &&str| *segment != "..." && !segment.starts_with([':', '*']);
    let prefix = route.split('/').take_while(is_literal).collect::<Vec<_>>().join("/");
    let is_exact_equivalent = route.strip_prefix(&prefix) == Some("/...");
    let path = Some(format!("{base}{prefix}")).filter(|path| !path.is_empty()).unwrap_or("/".to_owned());
    if !is_exact_equivalent {
        draft.differ(field, format!("routes match by prefix: the service gets every request below {path}"));
    }
    draft.set_route(service, field, None, &path);
}

fn convert_component(
    root: &Field,
    component: &Field,
    service: usize,
    shares_stores: bool,
    draft: &mut Draft,
) {
    component.ignore(&["description", "build", "tool"]);
    for (field, value) in component.texts("environment") {
        draft.set(service, field, &["env", &field.key], value.into());
    }
    for (field, template) in component.texts("variables") {
        match expand(root, template) {
            Some(value) => draft.set(service, field, &["uses", "config", &field.key], Yaml::Text(value)),
            None => {
                draft.push(service, field, &["uses", "secrets"], &field.key);
                let message = "is secret or has no default, so it became a secret of the same name: give it \
                     the value";
                draft.differ(field, format!("{message} of {template:?} with `orbweave secret set`"));
            }
        }
    }
    for (field, template) in component.texts("allowed_outbound_hosts") {
        match expand(root, template) {
            Some(address) => draft.allow_host(service, field, &address),
            None => draft
                .differ(field, "depends on a variable without a public default: add the host to `uses.http`"),
        }
    }
    for (field, host) in component.texts("allowed_http_hosts") {
        draft.allow_host(service, field, if host == "insecure:allow-all" { "*" } else { host });
    }
    for (field, label) in component.texts("key_value_stores") {
        let shared = shares_stores.then(|| format!("{}-{label}", draft.name));
        draft.add_store(service, field, "keyvalue", label, shared.as_deref());
    }
    convert_files(component, service, draft);
}

fn convert_files(component: &Field, service: usize, draft: &mut Draft) {
    let has_exclusions = !component.children("exclude_files").is_empty();
    component.ignore(&["exclude_files"]);
    for entry in component.children("files") {
        let (source, destination) = match entry.text("") {
            Some(pattern) => {
                let path = pattern.strip_suffix("/**/*").unwrap_or(pattern).trim_start_matches("./");
                (path, format!("/{path}"))
            }
            None => (
                entry.text("source").unwrap_or_default(),
                entry.text("destination").unwrap_or_default().to_owned(),
            ),
        };
        // Bundling the whole directory instead could publish files that were left out on purpose.
        if has_exclusions || source.is_empty() || source.contains(GLOB_CHARS) {
            draft.differ(
                entry,
                "was left out, because patterns and `exclude_files` have no equivalent: put \
                 the files in one directory, and add it to `uses.files`",
            );
        } else {
            let source = manifest_path(&draft.resolve(source));
            draft.set(service, entry, &["uses", "files", &destination], source);
        }
    }
}

/// Replaces each `{{ name }}` with the variable's default. Returns `None` if a variable is secret or has no
/// default, or if the result is too long.
fn expand(root: &Field, template: &str) -> Option<String> {
    let (mut expanded, mut rest) = (String::new(), template);
    while let Some((before, after)) = rest.split_once("{{") {
        let (name, after) = after.split_once("}}")?;
        let variable = root.at("variables")?.at(name.trim())?;
        if variable.text("secret") == Some("true") || expanded.len() > EXPANDED_BYTES_MAX {
            return None;
        }
        expanded.extend([before, variable.text("default")?]);
        rest = after;
    }
    Some(expanded + rest)
}
