//! Manifests of other platforms: what they are, and what their fields are called here.

use super::error::ManifestError;
use super::tree::{self, Node, Value};

/// Another platform's manifest.
struct Platform {
    name: &'static str,
    /// Its fields that have a counterpart, and that.
    fields: &'static [(&'static str, &'static str)],
    /// What else has to be known.
    note: &'static str,
}

const SERVICE: &str = "write `kind: Service` of orbweave.dev/v1alpha1";
const COMPONENT: &str = "write `kind: Service` of orbweave.dev/v1alpha1 for a WebAssembly component; \
                         container images do not run here";

const WADM: Platform = Platform {
    name: "a wadm application of wasmCloud",
    fields: &[
        ("spec.components.name", "the key in `spec.components`"),
        ("spec.components.properties.image", "`component`"),
        ("spec.components.properties.config", "`env`"),
        ("spec.components.traits.properties.instances", "`replicas`"),
        ("spec.components.traits.properties.replicas", "`replicas`"),
        ("spec.components.traits.properties.spread", "`placement`"),
        ("spec.components.traits.properties.target", "`links`, or `route` for HTTP"),
    ],
    note: "write `kind: Application` of orbweave.dev/v1alpha1, without the providers",
};

const WORKLOAD_DEPLOYMENT: Platform = Platform {
    name: "a workload of wasmCloud",
    fields: &[
        ("spec.template.spec.components.image", "`spec.component`"),
        ("spec.template.spec.hostSelector", "`spec.placement.requires`"),
        ("spec.template.spec.hostInterfaces.config.host", "`spec.route.host`"),
    ],
    note: "write `kind: Service` of orbweave.dev/v1alpha1, or `kind: Application` for several components",
};

const SPIN_APP: Platform = Platform {
    name: "an application of SpinKube",
    fields: &[("spec.image", "`spec.component`"), ("spec.variables", "`spec.env`")],
    note: SERVICE,
};

const KUBERNETES: Platform = Platform {
    name: "a manifest of Kubernetes",
    fields: &[
        ("spec.template.spec.containers.image", "`spec.component`"),
        ("spec.template.spec.containers.env", "`spec.env`, with names as keys"),
        ("spec.template.spec.containers.resources", "`spec.resources`"),
        ("spec.template.spec.containers.readinessProbe.httpGet.path", "`spec.health`"),
        ("spec.template.spec.containers.livenessProbe.httpGet.path", "`spec.health`"),
        ("spec.template.spec.nodeSelector", "`spec.placement.requires`"),
        ("spec.rules.host", "`spec.route.host`"),
        ("spec.ports", "`spec.route`"),
    ],
    note: COMPONENT,
};

const COMPOSE: Platform = Platform {
    name: "a Compose file",
    fields: &[
        ("services.*.image", "`component`"),
        ("services.*.build", "`component`, built before"),
        ("services.*.environment", "`env`"),
        ("services.*.deploy.replicas", "`replicas`"),
        ("services.*.ports", "`route`"),
        ("services.*.healthcheck", "`health`"),
    ],
    note: "write `kind: Application` of orbweave.dev/v1alpha1 for WebAssembly components; container images \
           do not run here",
};

const NOMAD: Platform = Platform {
    name: "a Nomad job",
    fields: &[
        ("Job.TaskGroups.Count", "`spec.replicas`"),
        ("Job.TaskGroups.Tasks.Config.image", "`spec.component`"),
        ("Job.TaskGroups.Tasks.Env", "`spec.env`"),
        ("Job.TaskGroups.Tasks.Resources", "`spec.resources`"),
    ],
    note: COMPONENT,
};

const NOMAD_HELP: &str = "`count` is `spec.replicas` here, `image` `spec.component`, `env` `spec.env` and \
                          `resources` `spec.resources`; container images do not run here";
const PAGE_HELP: &str = "fetch the file itself: a page that shows it often has a link called \"raw\"";

/// Files that are no YAML: how their first line begins, what they are, and the way over.
const TEXTS: &[(&str, &str, &str)] = &[
    (
        "spin_manifest_version",
        "an application of Spin",
        "a component's `source` is `spec.component` here, its `environment` `spec.env`, and the `route` of \
         its trigger `spec.route.path`",
    ),
    ("job \"", "a Nomad job", NOMAD_HELP),
    ("variable \"", "a Nomad job", NOMAD_HELP),
    ("FROM ", "a Dockerfile", DOCKERFILE_HELP),
    ("ARG ", "a Dockerfile", DOCKERFILE_HELP),
    ("[package]", "a manifest of Cargo", DOCKERFILE_HELP),
    ("[workspace]", "a manifest of Cargo", DOCKERFILE_HELP),
    ("<!doctype", "a web page", PAGE_HELP),
    ("<html", "a web page", PAGE_HELP),
];

const DOCKERFILE_HELP: &str = "build the program for wasm32-wasip2, and name the .wasm file in \
                               `spec.component` of a manifest";

/// What a text is that could not be read as a manifest: other platforms take more of YAML.
pub(super) fn of_refused(text: &str) -> Option<ManifestError> {
    of_text(text).or_else(|| of_tree(&tree::outline(text)?))
}

/// What a text is that is no map in YAML.
pub(super) fn of_text(text: &str) -> Option<ManifestError> {
    let is_comment = |line: &str| line.is_empty() || line.starts_with('#') || line.starts_with("//");
    let first = text.lines().map(str::trim).find(|line| !is_comment(line))?;
    let begins = |with: &str| first.get(..with.len()).is_some_and(|begin| begin.eq_ignore_ascii_case(with));
    let (_, name, help) = TEXTS.iter().find(|(begin, ..)| begins(begin))?;
    Some(named(name).help(*help))
}

/// What a map in YAML or JSON is, where it is known as another platform's.
pub(super) fn of_tree(node: &Node) -> Option<ManifestError> {
    let version = node.get("apiVersion").and_then(Node::text).unwrap_or_default();
    let group = version.split_once('/').map_or("", |(group, _)| group);
    let platform = match group {
        "core.oam.dev" => WADM,
        "core.spinkube.dev" | "core.spinoperator.dev" => SPIN_APP,
        _ if group.ends_with("wasmcloud.dev") => WORKLOAD_DEPLOYMENT,
        "apps" | "batch" | "extensions" | "serving.knative.dev" => KUBERNETES,
        _ if group.ends_with(".k8s.io") => KUBERNETES,
        // Written by somebody who knows our fields, it is ours with a wrong version.
        _ if version == "v1" && !has(node, "spec.component") => KUBERNETES,
        _ if version.is_empty() && has(node, "services.*") => COMPOSE,
        _ if has(node, "Job.TaskGroups") => NOMAD,
        _ => return None,
    };
    let fields: Vec<String> = platform
        .fields
        .iter()
        .filter(|(path, _)| has(node, path))
        .map(|(path, ours)| format!("`{path}` is {ours}"))
        .collect();
    let help = match fields.is_empty() {
        true => platform.note.to_owned(),
        false => format!("{}; {} here", platform.note, fields.join(", ")),
    };
    Some(named(platform.name).help(help))
}

fn named(name: &str) -> ManifestError {
    ManifestError::new(format!("this is {name}, and no manifest of Orbweave"))
}

/// Whether a tree has a path; lists are looked into, and `*` stands for any key.
fn has(node: &Node, path: &str) -> bool {
    let (first, rest) = path.split_once('.').map_or((path, None), |(first, rest)| (first, Some(rest)));
    match &node.value {
        Value::List(items) => items.iter().any(|item| has(item, path)),
        Value::Map(entries) => entries
            .iter()
            .filter(|(key, _)| first == "*" || key.name == first)
            .any(|(_, value)| rest.is_none_or(|rest| has(value, rest))),
        Value::Null | Value::Scalar(..) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn said(text: &str) -> String {
        let tree = tree::parse(text).ok().filter(|tree| matches!(tree.value, Value::Map(_)));
        let error = tree.map_or_else(|| of_text(text), |tree| of_tree(&tree));
        error.map(|error| error.to_string()).unwrap_or_default()
    }

    #[test]
    fn each_platform_is_named_with_the_fields_that_its_file_has() {
        let wadm = "apiVersion: core.oam.dev/v1beta1\nkind: Application\nmetadata: {name: \
                    a}\nspec:\n  components:\n    \
                    - name: http\n      type: component\n      properties: {image: \
                    \"ghcr.io/a/b:1\"}\n      traits:\n        \
                    - {type: spreadscaler, properties: {instances: 2}}\n";
        assert_eq!(
            said(wadm),
            "manifest: this is a wadm application of wasmCloud, and no manifest of Orbweave; write `kind: \
             Application` of orbweave.dev/v1alpha1, without the providers; `spec.components.name` is the \
             key in `spec.components`, `spec.components.properties.image` is `component`, \
             `spec.components.traits.properties.instances` is `replicas` here"
        );
        for (text, name) in [
            (
                "apiVersion: runtime.wasmcloud.dev/v1alpha1\nkind: WorkloadDeployment\n",
                "a workload of wasmCloud",
            ),
            ("apiVersion: core.spinkube.dev/v1alpha1\nkind: SpinApp\n", "an application of SpinKube"),
            ("apiVersion: apps/v1\nkind: Deployment\n", "a manifest of Kubernetes"),
            ("apiVersion: v1\nkind: Service\nspec: {ports: [{port: 80}]}\n", "a manifest of Kubernetes"),
            ("services:\n  web:\n    image: nginx\n", "a Compose file"),
            ("{\"Job\": {\"TaskGroups\": [{\"Count\": 2}]}}", "a Nomad job"),
            (
                "# An application\nspin_manifest_version = 2\n\n[application]\nname = \"a\"\n",
                "an application of Spin",
            ),
            ("job \"docs\" {\n  datacenters = [\"dc1\"]\n}\n", "a Nomad job"),
            ("# syntax=docker/dockerfile:1\nFROM rust:1\nRUN x: y\n", "a Dockerfile"),
            ("[package]\nname = \"a\"\n", "a manifest of Cargo"),
            ("<!DOCTYPE html>\n<html lang=\"en\">\n", "a web page"),
        ] {
            assert!(
                said(text).starts_with(&format!("manifest: this is {name}, and no")),
                "{text}: {}",
                said(text)
            );
        }
    }

    #[test]
    fn ours_is_not_taken_for_another_one() {
        for text in [
            "apiVersion: orbweave.dev/v1alpha1\nkind: Deployment\n",
            "apiVersion: v1\nkind: Service\nspec: {component: a.wasm}\n",
            "kind: Service\nspec: {}\n",
            "hello",
            "",
        ] {
            assert_eq!(said(text), "", "{text}");
        }
    }
}
