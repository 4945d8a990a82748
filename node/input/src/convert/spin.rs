//! Converts a `spin.toml` of manifest version 1 or 2. Each component with an HTTP trigger becomes a service.

mod files;
mod routes;

use super::draft::{Draft, Location, workload_name};
use super::yaml::Yaml;
use crate::manifest::foreign::source::Field;
use orbweave_failure::Failure;
use routes::Route;
use std::path::Path;
use wasmparser::{Parser, Payload};

/// Maximum length of a value after its variables are substituted.
const EXPANDED_BYTES_MAX: usize = 64 << 10;
/// Maximum number of HTTP triggers. Each is compared with all others.
const TRIGGERS_MAX: usize = 1_024;

/// An HTTP trigger, in the terms of either manifest version.
struct Trigger<'a> {
    field: &'a Field,
    name: &'a str,
    component: &'a Field,
}

pub(super) fn convert(root: &Field, draft: &mut Draft) -> Result<(), Failure> {
    let (application, base, triggers) = match root.text("spin_manifest_version").or(root.text("spin_version"))
    {
        Some("1") => (Some(root), root.text("trigger.base"), triggers_of_version_1(root)?),
        Some("2") => (
            root.at("application"),
            root.text("application.trigger.http.base"),
            triggers_of_version_2(root, draft)?,
        ),
        _ => {
            return Err(Failure::new("only the versions 1 and 2 of Spin's manifest can be converted")
                .fix("correct `spin_manifest_version`"));
        }
    };
    if triggers.len() > TRIGGERS_MAX {
        return Err(
            Failure::new(format!("there are more than {TRIGGERS_MAX} triggers")).fix("split the application")
        );
    }
    draft.name = workload_name(application.and_then(|of| of.text("name")).unwrap_or_default());
    if let Some(version) = application.and_then(|of| of.text("version")).filter(|version| !version.is_empty())
    {
        version.clone_into(&mut draft.version);
    }
    application.iter().for_each(|application| application.ignore(&["authors", "description", "tool"]));
    root.ignore(&["variables"]);
    draft.expects_unused_imports = true;
    draft.differ_at(
        "application",
        "gets the default limits, which Spin does not have: 10s for a request (`limits.callTime`, a route's \
         `deadline`), `resources.memory` for an instance, and 16 MiB for an upload; /.well-known/spin is not served",
    );
    let base = base.map(|base| base.trim_matches('/')).filter(|base| !base.is_empty());
    convert_triggers(root, &triggers, &base.map(|base| format!("/{base}")).unwrap_or_default(), draft)
}

fn triggers_of_version_1(root: &Field) -> Result<Vec<Trigger<'_>>, Failure> {
    if let Some(other) = root.text("trigger.type").filter(|kind| *kind != "http") {
        return Err(Failure::new(format!(
            "the trigger {other:?} has no equivalent{}",
            advice_for_trigger(other)
        ))
        .fix("give an application with an HTTP trigger"));
    }
    let trigger = |component| {
        let name = Field::text(component, "id").unwrap_or("component");
        Some(Trigger { field: component.at("trigger")?, name, component })
    };
    Ok(root.children("component").iter().filter_map(trigger).collect())
}

fn triggers_of_version_2<'a>(root: &'a Field, draft: &mut Draft) -> Result<Vec<Trigger<'a>>, Failure> {
    for trigger in root.children("trigger").iter().filter(|trigger| trigger.key != "http") {
        draft.differ(
            trigger,
            format!("has no equivalent, and was left out{}", advice_for_trigger(&trigger.key)),
        );
    }
    let mut triggers = Vec::new();
    for field in root.children("trigger.http") {
        if field.at("static_response").is_some() {
            draft.differ(
                field,
                "was left out, because `static_response` has no equivalent: serve a file with `static`",
            );
            continue;
        }
        field.ignore(&["id"]);
        let (name, component) = match field.text("component") {
            Some(name) => (name, root.children("component").iter().find(|component| component.key == name)),
            None => (field.text("id").unwrap_or("component"), field.at("component")),
        };
        let component = component.ok_or_else(|| {
            Failure::new(format!("{}: there is no component named {name:?}", field.path))
                .fix("correct the trigger's `component`")
        })?;
        triggers.push(Trigger { field, name, component });
    }
    Ok(triggers)
}

fn advice_for_trigger(kind: &str) -> &'static str {
    match kind {
        "redis" | "mqtt" | "sqs" => "; a service can subscribe to topics with wasmcloud:messaging",
        "cron" => "; `orbweave schedule` runs a program on a schedule",
        _ => "",
    }
}

fn convert_triggers(
    root: &Field,
    triggers: &[Trigger<'_>],
    base: &str,
    draft: &mut Draft,
) -> Result<(), Failure> {
    let mut routes: Vec<Option<Route<'_>>> =
        triggers.iter().map(|trigger| Route::of(trigger.field, base)).collect();
    let mut components: Vec<(&Trigger<'_>, Vec<Route<'_>>)> = Vec::new();
    for (index, trigger) in triggers.iter().enumerate() {
        report_unsupported(trigger, draft);
        let route =
            routes[index].take().filter(|route| !route.is_replaced(routes[index..].iter().flatten(), draft));
        match components.iter_mut().find(|(first, _)| std::ptr::eq(first.component, trigger.component)) {
            Some((_, routes)) => routes.extend(route),
            None => components.push((trigger, Vec::from_iter(route))),
        }
    }
    let spin = if base.is_empty() { Yaml::True } else { Yaml::from(base).under(&["base"]) };
    for (Trigger { name, component, .. }, routes) in &components {
        component.ignore(&["description", "build", "tool"]);
        let files = files::as_static_files(component, draft);
        let is_file_server = files.is_some();
        let location = files.map_or_else(|| locate(component, name, draft), Location::Static);
        let service = draft.add_service(component, name, location)?;
        routes::convert(routes, service, is_file_server, draft);
        // Other components may send requests to a file server.
        if !is_file_server || components.len() > 1 || routes.is_empty() {
            draft.set(service, component, &["spin"], spin.clone());
        }
        if !is_file_server {
            convert_component(root, component, service, components.len() > 1, draft);
        }
    }
    Ok(())
}

fn report_unsupported(trigger: &Trigger<'_>, draft: &mut Draft) {
    for parts in [trigger.field, trigger.component].into_iter().filter_map(|field| field.at("dependencies")) {
        draft.differ(
            parts,
            "was left out: list these components and middleware under `compose` before you deploy",
        );
    }
    if let Some(executor) =
        trigger.field.at("executor").filter(|executor| executor.text("type") == Some("wagi"))
    {
        draft.differ(
            executor,
            "WAGI has no equivalent: rebuild the program as a component that exports wasi:http",
        );
    }
}

fn locate(component: &Field, name: &str, draft: &mut Draft) -> Location {
    let text = |key: &str| component.at("source")?.text(key);
    if let Some(file) = text("") {
        return Location::File(draft.resolve(file));
    }
    match (text("url").zip(text("digest")), text("registry").zip(text("package")).zip(text("version"))) {
        (Some((url, digest)), _) => Location::Image(format!("{url}#{digest}")),
        (_, Some(((registry, package), version))) => {
            Location::Image(format!("{registry}/{}:{}", package.replace(':', "/"), version.replace('+', "_")))
        }
        _ => {
            let file = draft.resolve(&format!("{}.wasm", workload_name(name)));
            if let Some(source) = component.at("source") {
                draft.differ(source, format!("is not downloaded: save the component as {}", file.display()));
            }
            Location::File(file)
        }
    }
}

/// Returns whether a file is a core module that handles requests through the interface of Spin 1.
pub(super) fn is_module_of_spin_1(file: &Path) -> bool {
    let bytes = crate::component::file::read(file).unwrap_or_default();
    Parser::is_core_wasm(&bytes)
        && Parser::new(0).parse_all(&bytes).map_while(Result::ok).any(|payload| match payload {
            Payload::ExportSection(exports) => {
                exports.into_iter().map_while(Result::ok).any(|export| export.name == "handle-http-request")
            }
            _ => false,
        })
}

/// Returns the first variable in a template that the application does not declare.
fn undeclared_variable<'a>(root: &Field, template: &'a str) -> Option<&'a str> {
    let mut names = template.split("{{").skip(1).filter_map(|part| Some(part.split_once("}}")?.0.trim()));
    names.find(|name| root.at("variables").and_then(|all| all.at(name)).is_none())
}

fn convert_component(
    root: &Field,
    component: &Field,
    service: usize,
    shares_stores: bool,
    draft: &mut Draft,
) {
    for (field, value) in component.texts("environment") {
        draft.services[service].postgres.note_value(value);
        draft.set(service, field, &["env", &field.key], value.into());
    }
    // Version 1 calls them `config`.
    for (field, template) in ["variables", "config"].into_iter().flat_map(|key| component.texts(key)) {
        match expand(root, template) {
            Some(value) => {
                draft.services[service].postgres.note_value(&value);
                draft.set(service, field, &["uses", "config", &field.key], Yaml::Text(value));
            }
            None => {
                draft.push(service, field, &["uses", "secrets"], &field.key);
                if let Some(name) = undeclared_variable(root, template) {
                    draft.differ(
                        field,
                        format!("names {name:?}, which [variables] lacks: correct that, and convert again"),
                    );
                    continue;
                }
                let message = "is secret or has no default, so it became a secret of the same name: give it \
                     the value";
                draft.differ(field, format!("{message} of {template:?} with `orbweave secret set`"));
            }
        }
    }
    for (field, template) in component.texts("allowed_outbound_hosts") {
        match expand(root, template) {
            Some(address) if draft.services[service].postgres.allow(field, &address) => {}
            Some(address) => routes::allow_host(service, field, &address, draft),
            None => {
                let list = if template.starts_with("postgres://") { "postgres" } else { "http" };
                draft.differ(
                    field,
                    format!("depends on a variable without a public default: add the host to `uses.{list}`"),
                );
            }
        }
    }
    for (field, host) in component.texts("allowed_http_hosts") {
        routes::allow_host(service, field, if host == "insecure:allow-all" { "*" } else { host }, draft);
    }
    for (key, kind) in [("key_value_stores", "keyvalue"), ("sqlite_databases", "sqlite")] {
        for (field, label) in component.texts(key) {
            let shared = shares_stores.then(|| format!("{}-{label}", draft.name));
            draft.add_store(service, field, kind, label, shared.as_deref());
        }
    }
    if let Some(databases) = component.at("sqlite_databases").filter(|list| !list.children("").is_empty()) {
        draft.differ_at(
            &databases.path,
            "the databases start empty: name the files of `spin up --sqlite` as their `migrations`",
        );
    }
    files::convert(component, service, draft);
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
