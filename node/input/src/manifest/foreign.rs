//! Recognizes manifests of other platforms, and suggests the equivalent Orbweave fields.

pub(crate) mod source;

use super::error::ManifestError;
use super::tree::{self, YamlNode, YamlValue};

/// The manifest format of another platform.
struct ForeignManifestFormat {
    display_name: &'static str,
    /// Pairs of the platform's field path and its Orbweave equivalent.
    field_equivalents: &'static [(&'static str, &'static str)],
    /// General migration advice.
    migration_advice: &'static str,
}

const CONVERT_HELP: &str = "convert it with `orbweave convert FILE > orbweave.yaml`";
const SERVICE_MIGRATION_HELP: &str = "write `kind: Service` of orbweave.dev/v1alpha1";
const CONTAINER_MIGRATION_HELP: &str = "write `kind: Service` of orbweave.dev/v1alpha1 for a WebAssembly component; \
                         container images do not run here";

const WADM_FORMAT: ForeignManifestFormat = ForeignManifestFormat {
    display_name: "a wasmCloud wadm application",
    field_equivalents: &[
        ("spec.components.name", "the key in `spec.components`"),
        ("spec.components.properties.image", "`component`"),
        ("spec.components.properties.config", "`uses.config`"),
        ("spec.components.traits.properties.instances", "`limits.concurrency`"),
        ("spec.components.traits.properties.replicas", "`limits.concurrency`"),
        ("spec.components.traits.properties.spread", "`placement`"),
        ("spec.components.traits.properties.target", "`links`, or `route` for HTTP"),
    ],
    migration_advice: CONVERT_HELP,
};

const WASMCLOUD_WORKLOAD_FORMAT: ForeignManifestFormat = ForeignManifestFormat {
    display_name: "a wasmCloud workload",
    field_equivalents: &[
        ("spec.template.spec.components.image", "`spec.component`"),
        ("spec.template.spec.hostSelector", "`spec.placement.requires`"),
        ("spec.template.spec.hostInterfaces.config.host", "`spec.route.host`"),
    ],
    migration_advice: CONVERT_HELP,
};

const SPINKUBE_FORMAT: ForeignManifestFormat = ForeignManifestFormat {
    display_name: "a SpinKube application",
    field_equivalents: &[("spec.image", "`spec.component`"), ("spec.variables", "`spec.env`")],
    migration_advice: SERVICE_MIGRATION_HELP,
};

const KUBERNETES_FORMAT: ForeignManifestFormat = ForeignManifestFormat {
    display_name: "a Kubernetes manifest",
    field_equivalents: &[
        ("spec.template.spec.containers.image", "`spec.component`"),
        ("spec.template.spec.containers.env", "`spec.env`, with names as keys"),
        ("spec.template.spec.containers.resources", "`spec.resources`"),
        ("spec.template.spec.containers.readinessProbe.httpGet.path", "`spec.health`"),
        ("spec.template.spec.containers.livenessProbe.httpGet.path", "`spec.health`"),
        ("spec.template.spec.nodeSelector", "`spec.placement.requires`"),
        ("spec.rules.host", "`spec.route.host`"),
        ("spec.ports", "`spec.route`"),
    ],
    migration_advice: CONTAINER_MIGRATION_HELP,
};

const COMPOSE_FORMAT: ForeignManifestFormat = ForeignManifestFormat {
    display_name: "a Compose file",
    field_equivalents: &[
        ("services.*.image", "`component`"),
        ("services.*.build", "`component` (build it first)"),
        ("services.*.environment", "`env`"),
        ("services.*.deploy.replicas", "`replicas`"),
        ("services.*.ports", "`route`"),
        ("services.*.healthcheck", "`health`"),
    ],
    migration_advice: "write `kind: Application` of orbweave.dev/v1alpha1 for WebAssembly components; container images \
           do not run here",
};

const NOMAD_FORMAT: ForeignManifestFormat = ForeignManifestFormat {
    display_name: "a Nomad job",
    field_equivalents: &[
        ("Job.TaskGroups.Count", "`spec.replicas`"),
        ("Job.TaskGroups.Tasks.Config.image", "`spec.component`"),
        ("Job.TaskGroups.Tasks.Env", "`spec.env`"),
        ("Job.TaskGroups.Tasks.Resources", "`spec.resources`"),
    ],
    migration_advice: CONTAINER_MIGRATION_HELP,
};

const NOMAD_HELP: &str = "in Orbweave, `count` is `spec.replicas`, `image` is `spec.component`, `env` is `spec.env` and \
     `resources` is `spec.resources`; container images do not run here";
const WEB_PAGE_HELP: &str =
    "download the file itself: the page that displays it often has a link called \"raw\"";

/// Known non-YAML formats, as (prefix of the first line, description, migration advice).
const NON_YAML_FORMATS: &[(&str, &str, &str)] = &[
    ("spin_manifest_version", "a Spin application", CONVERT_HELP),
    ("job \"", "a Nomad job", NOMAD_HELP),
    ("variable \"", "a Nomad job", NOMAD_HELP),
    ("FROM ", "a Dockerfile", DOCKERFILE_HELP),
    ("ARG ", "a Dockerfile", DOCKERFILE_HELP),
    ("[package]", "a Cargo manifest", DOCKERFILE_HELP),
    ("[workspace]", "a Cargo manifest", DOCKERFILE_HELP),
    ("<!doctype", "a web page", WEB_PAGE_HELP),
    ("<html", "a web page", WEB_PAGE_HELP),
];

const DOCKERFILE_HELP: &str =
    "build the program for wasm32-wasip2, and set `spec.component` in a manifest to the .wasm file";

/// Checks whether text that failed to parse is another platform's manifest, and if so returns an error that
/// names the platform. The text is parsed leniently, because other platforms allow more YAML features.
pub(super) fn detect_foreign_manifest_leniently(text: &str) -> Option<ManifestError> {
    detect_non_yaml_format(text).or_else(|| detect_foreign_manifest(&tree::parse_lenient(text)?))
}

/// Checks whether the first non-comment line of `text` identifies a known non-YAML format, and if so returns
/// an error that names the format.
pub(super) fn detect_non_yaml_format(text: &str) -> Option<ManifestError> {
    let is_comment = |line: &str| line.is_empty() || line.starts_with('#') || line.starts_with("//");
    let first = text.lines().map(str::trim).find(|line| !is_comment(line))?;
    let has_prefix =
        |prefix: &str| first.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix));
    let (_, name, help) = NON_YAML_FORMATS.iter().find(|(start, ..)| has_prefix(start))?;
    Some(foreign_format_error(name).help(*help))
}

/// Returns an error with migration advice if a parsed YAML or JSON document is another platform's manifest.
pub(super) fn detect_foreign_manifest(node: &YamlNode) -> Option<ManifestError> {
    let version = node.get("apiVersion").and_then(YamlNode::scalar_text).unwrap_or_default();
    let group = version.split_once('/').map_or("", |(group, _)| group);
    let platform = match group {
        "core.oam.dev" => WADM_FORMAT,
        "core.spinkube.dev" | "core.spinoperator.dev" => SPINKUBE_FORMAT,
        _ if group.ends_with("wasmcloud.dev") => WASMCLOUD_WORKLOAD_FORMAT,
        "apps" | "batch" | "extensions" | "serving.knative.dev" => KUBERNETES_FORMAT,
        _ if group.ends_with(".k8s.io") => KUBERNETES_FORMAT,
        // With `spec.component`, this is an Orbweave manifest with the wrong `apiVersion`.
        _ if version == "v1" && !has_field_path(node, "spec.component") => KUBERNETES_FORMAT,
        _ if version.is_empty() && has_field_path(node, "services.*") => COMPOSE_FORMAT,
        _ if has_field_path(node, "Job.TaskGroups") => NOMAD_FORMAT,
        _ => return None,
    };
    let fields: Vec<String> = platform
        .field_equivalents
        .iter()
        .filter(|(path, _)| has_field_path(node, path))
        .map(|(path, equivalent)| format!("`{path}` is {equivalent}"))
        .collect();
    let help = match fields.is_empty() {
        true => platform.migration_advice.to_owned(),
        false => format!("{}; in Orbweave, {}", platform.migration_advice, fields.join(", ")),
    };
    Some(foreign_format_error(platform.display_name).help(help))
}

fn foreign_format_error(name: &str) -> ManifestError {
    ManifestError::new(format!("this is {name}, not an Orbweave manifest"))
}

/// Returns whether the tree contains the dotted `path`. Lists are searched item by item, and `*` matches any
/// key.
fn has_field_path(node: &YamlNode, path: &str) -> bool {
    let (first, rest) = path.split_once('.').map_or((path, None), |(first, rest)| (first, Some(rest)));
    match &node.value {
        YamlValue::List(items) => items.iter().any(|item| has_field_path(item, path)),
        YamlValue::Map(entries) => entries
            .iter()
            .filter(|(key, _)| first == "*" || key.name == first)
            .any(|(_, value)| rest.is_none_or(|rest| has_field_path(value, rest))),
        YamlValue::Null | YamlValue::Scalar(..) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn detection_message(text: &str) -> String {
        let tree = tree::parse(text).ok().filter(|tree| matches!(tree.value, YamlValue::Map(_)));
        let error = tree.map_or_else(|| detect_non_yaml_format(text), |tree| detect_foreign_manifest(&tree));
        error.map(|error| error.to_string()).unwrap_or_default()
    }

    #[test]
    fn each_platform_is_detected_and_its_fields_are_mapped() {
        let wadm = "apiVersion: core.oam.dev/v1beta1\nkind: Application\nmetadata: {name: \
                    a}\nspec:\n  components:\n    \
                    - name: http\n      type: component\n      properties: {image: \
                    \"ghcr.io/a/b:1\"}\n      traits:\n        \
                    - {type: spreadscaler, properties: {instances: 2}}\n";
        assert_eq!(
            detection_message(wadm),
            "manifest: this is a wasmCloud wadm application, not an Orbweave manifest; convert it with \
             `orbweave convert FILE > orbweave.yaml`; in Orbweave, \
             `spec.components.name` is the key in `spec.components`, `spec.components.properties.image` is \
             `component`, `spec.components.traits.properties.instances` is `limits.concurrency`"
        );
        for (text, name) in [
            (
                "apiVersion: runtime.wasmcloud.dev/v1alpha1\nkind: WorkloadDeployment\n",
                "a wasmCloud workload",
            ),
            ("apiVersion: core.spinkube.dev/v1alpha1\nkind: SpinApp\n", "a SpinKube application"),
            ("apiVersion: apps/v1\nkind: Deployment\n", "a Kubernetes manifest"),
            ("apiVersion: v1\nkind: Service\nspec: {ports: [{port: 80}]}\n", "a Kubernetes manifest"),
            ("services:\n  web:\n    image: nginx\n", "a Compose file"),
            ("{\"Job\": {\"TaskGroups\": [{\"Count\": 2}]}}", "a Nomad job"),
            (
                "# An application\nspin_manifest_version = 2\n\n[application]\nname = \"a\"\n",
                "a Spin application",
            ),
            ("job \"docs\" {\n  datacenters = [\"dc1\"]\n}\n", "a Nomad job"),
            ("# syntax=docker/dockerfile:1\nFROM rust:1\nRUN x: y\n", "a Dockerfile"),
            ("[package]\nname = \"a\"\n", "a Cargo manifest"),
            ("<!DOCTYPE html>\n<html lang=\"en\">\n", "a web page"),
        ] {
            assert!(
                detection_message(text).starts_with(&format!("manifest: this is {name}, not an")),
                "{text}: {}",
                detection_message(text)
            );
        }
    }

    #[test]
    fn orbweave_manifest_is_not_mistaken_for_a_foreign_one() {
        for text in [
            "apiVersion: orbweave.dev/v1alpha1\nkind: Deployment\n",
            "apiVersion: v1\nkind: Service\nspec: {component: a.wasm}\n",
            "kind: Service\nspec: {}\n",
            "hello",
            "",
        ] {
            assert_eq!(detection_message(text), "", "{text}");
        }
    }
}
