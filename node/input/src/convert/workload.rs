//! Converts a wasmCloud `WorkloadDeployment`. Each of its components becomes a service.
//!
//! Host interfaces belong to the whole workload. They are proposed to every service, and stay with those whose
//! components can use them.

use super::draft::{Draft, split_list};
use super::yaml::Yaml;
use crate::manifest::foreign::source::Field;
use orbweave_failure::Failure;

/// The size of the scratch directory that replaces an ephemeral volume.
const VOLUME_SIZE: &str = "64Mi";

pub(super) fn convert(root: &Field, draft: &mut Draft) -> Result<(), Failure> {
    draft.read_metadata(root);
    draft.links_by_exports = true;
    let Some(spec) = root.at("spec.template.spec").or(root.at("spec")) else { return Ok(()) };
    let components: Vec<&Field> = spec.children("components").iter().chain(spec.at("service")).collect();
    for component in &components {
        let location = draft.locate_image(component, "image")?;
        let service = draft.add_service(component, component.text("name").unwrap_or("service"), location)?;
        if let Some(replicas) = root.at("spec.replicas") {
            draft.set(service, replicas, &["replicas"], Yaml::number(replicas.text("").unwrap_or_default()));
        }
        if let Some(labels) = spec.at("hostSelector") {
            draft.require_labels(service, labels);
        }
        for interface in spec.children("hostInterfaces") {
            convert_interface(interface, component, service, components.len() > 1, draft);
        }
        convert_component(spec, component, service, draft);
        // A component can use messaging without a host interface for it.
        draft.push(service, component, &["messages", "publish"], ">");
        if let Some(setting) = draft.services[service].settings.last_mut() {
            setting.needs_evidence = true;
        }
    }
    if let Some(service) = spec.at("service") {
        draft.differ_at(
            &service.path,
            "runs as a separate service: it cannot listen on a port, and shares no \
             loopback network with the components",
        );
    }
    Ok(())
}

fn convert_component(spec: &Field, component: &Field, service: usize, draft: &mut Draft) {
    if let Some(pool) = component.at("poolSize").filter(|pool| pool.text("").is_some_and(|size| size != "0"))
    {
        draft.set(service, pool, &["reuse", "instances"], Yaml::number(pool.text("").unwrap_or_default()));
        if let Some(count) = component.at("maxInvocations") {
            draft.set(
                service,
                count,
                &["reuse", "requests"],
                Yaml::number(count.text("").unwrap_or_default()),
            );
        }
    }
    if let Some(secret) = component.at("imagePullSecret") {
        draft.differ(secret, "was left out: `deploy` pulls the image with your own registry login");
    }
    for (field, value) in component.texts("localResources.environment.config") {
        draft.set(service, field, &["env", &field.key], value.into());
    }
    for field in component.children("localResources.config") {
        match field.key.as_str() {
            "subscriptions" => draft.subscribe(service, field),
            "consumer_group" => {
                draft.differ(field, "has no equivalent: one replica of each subscriber gets a message")
            }
            key => {
                draft.set(service, field, &["uses", "config", key], field.text("").unwrap_or_default().into())
            }
        }
    }
    if let Some(environment) = component.at("localResources.environment") {
        report_references(environment, draft);
    }
    for (field, host) in component.texts("localResources.allowedHosts") {
        draft.allow_host(service, field, host);
    }
    for mount in component.children("localResources.volumeMounts") {
        let volume = spec.children("volumes").iter().find(|volume| volume.text("name") == mount.text("name"));
        match (volume.and_then(|volume| volume.at("ephemeral")), mount.text("mountPath")) {
            (Some(_), Some(path)) => {
                draft.set(service, mount, &["uses", "files", path], VOLUME_SIZE.into());
                draft.differ(
                    mount,
                    format!("became a scratch directory of {VOLUME_SIZE}, which is not shared"),
                );
            }
            _ => draft.differ(
                mount,
                "has no equivalent: bundle the files with `uses.files`, or keep the data in a \
                 store",
            ),
        }
    }
}

fn convert_interface(
    interface: &Field,
    component: &Field,
    service: usize,
    is_shared: bool,
    draft: &mut Draft,
) {
    interface.ignore(&["version"]);
    report_references(interface, draft);
    let names = interface.texts("interfaces");
    let has = |name: &str| names.iter().any(|(_, text)| *text == name);
    let has_own_subscriptions = component.at("localResources.config.subscriptions").is_some();
    let package = [interface.text("namespace"), interface.text("package")].map(Option::unwrap_or_default);
    match package {
        ["wasi", "http"] => {
            // Unless the component can be read, its subscriptions are the only sign that it serves no HTTP.
            if (has("incoming-handler") || has("handler")) && !(is_shared && has_own_subscriptions) {
                draft.set_route(service, interface, interface.text("config.host"), "/");
            }
        }
        ["wasi", "config"] => {
            for (field, value) in interface.texts("config") {
                draft.set(service, field, &["uses", "config", &field.key], value.into());
            }
        }
        ["wasi", kind @ ("keyvalue" | "blobstore")] => {
            let listed = interface.text("config.buckets").or(interface.text("name"));
            for name in split_list(listed.unwrap_or("default")) {
                let shared = is_shared.then(|| format!("{}-{kind}-{name}", draft.name));
                draft.add_store(service, interface, kind, name, shared.as_deref());
            }
            let message = format!(
                "the store starts empty, and the component can open only the names in `uses.{kind}`: \
                 check them against its source"
            );
            draft.differ_at(&interface.path, message);
        }
        ["wasmcloud", "messaging"] => {
            if has("consumer") {
                draft.push(service, interface, &["messages", "publish"], ">");
            }
            if let Some(subjects) = interface.at("config.subscriptions").filter(|_| !has_own_subscriptions) {
                draft.subscribe(service, subjects);
            }
        }
        ["wasmcloud", "postgres"] => {
            // Without a URL, the server is a setting of the host.
            let at_example =
                interface.text("config.database").map(|name| format!("postgres://db.example/{name}"));
            let url = interface.text("config.url").or(at_example.as_deref());
            super::postgres::propose_default(draft, service, interface, url);
        }
        ["wasi", "logging" | "cli" | "clocks" | "random" | "io" | "filesystem"] => {}
        [namespace, package] => {
            draft.differ(
                interface,
                format!("nodes do not serve {namespace}:{package}; a plugin or a linked service can"),
            );
        }
    }
}

/// Reports the references to Kubernetes objects in a configuration section.
fn report_references(section: &Field, draft: &mut Draft) {
    for field in section.children("configFrom") {
        draft.differ(field, "was not read: copy the ConfigMap's values to `env` or `uses.config`");
    }
    for field in section.children("secretFrom") {
        draft.differ(
            field,
            "was not read: store the values with `orbweave secret set`, and list them in \
             `uses.secrets`",
        );
    }
}
