//! OCI image manifests: finds the component in an image, and builds the manifest for a component. The layout
//! is the common one for WebAssembly artifacts (`application/vnd.wasm.config.v0+json`).

use super::super::interfaces::{self, Interfaces};
use super::super::reference::Reference;
use super::{sanitize_for_terminal, sha256_digest};
use crate::words;
use orbweave_failure::Failure;
use orbweave_model::limit;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Media type of an OCI image manifest.
pub const IMAGE_MANIFEST_MEDIA_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
/// The manifest media types listed in the `Accept` header. Some are unsupported, and are listed only so that
/// an error can name the kind of image.
pub const ACCEPTED_MEDIA_TYPES: &str = "application/vnd.oci.image.manifest.v1+json, application/vnd.oci.image.index.v1+json, \
     application/vnd.docker.distribution.manifest.v2+json, application/vnd.docker.distribution.manifest.list.v2+json";
/// Media type of the image configuration of a WebAssembly component.
const WASM_CONFIG_MEDIA_TYPE: &str = "application/vnd.wasm.config.v0+json";
/// Media type of a layer that contains a component or a module.
const WASM_LAYER_MEDIA_TYPE: &str = "application/wasm";
/// Media types that older tools and runwasi use for WebAssembly layers.
const ALTERNATIVE_WASM_LAYER_MEDIA_TYPES: &[&str] = &[
    "application/vnd.module.wasm.content.layer.v1+wasm",
    "application/vnd.wasm.content.layer.v1+wasm",
    "application/vnd.bytecodealliance.wasm.component.layer.v0+wasm",
    "application/vnd.w3c.wasm.module.v1+wasm",
];
/// Generic media types that do not identify a layer's contents. `oras push` uses the tar type by default,
/// even for a file that is not an archive.
const GENERIC_LAYER_MEDIA_TYPES: &[&str] =
    &["application/vnd.oci.image.layer.v1.tar", "application/octet-stream"];
/// Key of the OCI annotation that holds a layer's file name.
const TITLE_ANNOTATION: &str = "org.opencontainers.image.title";
/// Key of the OCI annotation that holds an image's authors.
const AUTHORS_ANNOTATION: &str = "org.opencontainers.image.authors";
/// Pairs of a component's metadata section name and the corresponding OCI annotation key.
const ANNOTATION_BY_METADATA_SECTION: &[(&str, &str)] = &[
    ("authors", AUTHORS_ANNOTATION),
    ("description", "org.opencontainers.image.description"),
    ("homepage", "org.opencontainers.image.url"),
    ("licenses", "org.opencontainers.image.licenses"),
    ("revision", "org.opencontainers.image.revision"),
    ("source", "org.opencontainers.image.source"),
    ("version", "org.opencontainers.image.version"),
];
/// Maximum size of a metadata section that is copied into an annotation.
const METADATA_SECTION_BYTES_MAX: usize = 4 << 10;
/// Maximum number of platforms or layers listed in a message.
const LISTED_ITEMS_MAX: usize = 6;

/// An OCI image manifest, or an OCI image index that lists several images.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Manifest {
    schema_version: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    media_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    config: Option<Descriptor>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    layers: Vec<Descriptor>,
    /// The images of an index. Empty for an image manifest.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    manifests: Vec<Descriptor>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    annotations: BTreeMap<String, String>,
}

/// An OCI descriptor, which identifies content in a registry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Descriptor {
    /// The media type of the content.
    pub media_type: String,
    /// The digest of the content.
    pub digest: String,
    /// The size of the content, in bytes.
    pub size: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    platform: Option<Platform>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    annotations: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
struct Platform {
    os: String,
    architecture: String,
}

impl Descriptor {
    fn for_content(media_type: &str, bytes: &[u8]) -> Self {
        let size = bytes.len() as u64;
        Self { media_type: media_type.to_owned(), digest: sha256_digest(bytes), size, ..Self::default() }
    }

    fn is_wasm_layer(&self) -> bool {
        let kind = self.media_type.as_str();
        let has_wasm_extension = self
            .annotations
            .get(TITLE_ANNOTATION)
            .is_some_and(|title| title.to_lowercase().ends_with(".wasm"));
        kind == WASM_LAYER_MEDIA_TYPE
            || ALTERNATIVE_WASM_LAYER_MEDIA_TYPES.contains(&kind)
            || (has_wasm_extension && GENERIC_LAYER_MEDIA_TYPES.contains(&kind))
    }

    fn architecture(&self) -> Option<&str> {
        self.platform.as_ref().map(|platform| platform.architecture.as_str())
    }

    fn has_wasm_architecture(&self) -> bool {
        matches!(self.architecture(), Some("wasm" | "wasm32"))
    }
}

impl Manifest {
    /// Selects the only WebAssembly image in an image index. If the index has no WebAssembly image, selects
    /// its only image. Returns `None` unless exactly one image qualifies.
    pub fn select_single_image(&self) -> Option<&Descriptor> {
        let has_wasm = self.manifests.iter().any(Descriptor::has_wasm_architecture);
        // Attestations have the architecture `unknown`.
        let mut images = self.manifests.iter().filter(|image| match has_wasm {
            true => image.has_wasm_architecture(),
            false => image.architecture() != Some("unknown"),
        });
        images.next().filter(|_| images.next().is_none())
    }

    /// Returns a note that lists the layers other than the component, if there are any.
    pub fn ignored_layers_note(&self, reference: &Reference, component: &Descriptor) -> Option<String> {
        let others = self.layers.iter().filter(|layer| *layer != component);
        let name = |layer: &Descriptor| {
            sanitize_for_terminal(layer.annotations.get(TITLE_ANNOTATION).unwrap_or(&layer.media_type))
        };
        let names: Vec<String> = others.clone().take(LISTED_ITEMS_MAX).map(name).collect();
        (!names.is_empty()).then(|| {
            format!(
                "Only the component of {reference} is used. Other layers ({}) are ignored: {}. To give the \
                 component files, use `uses.files` in the manifest",
                others.count(),
                names.join(", ")
            )
        })
    }

    /// Returns the layer that contains the component, or an error that describes the image's actual contents.
    pub fn component(&self, reference: &Reference) -> Result<&Descriptor, Failure> {
        let push = format!("push the component itself: `orbweave push main.wasm {reference}`");
        if !self.manifests.is_empty() {
            return Err(self.image_index_failure(reference, &push));
        }
        let config = self.config.as_ref().map(|config| config.media_type.as_str()).unwrap_or_default();
        let mut found = self.layers.iter().filter(|layer| layer.is_wasm_layer());
        let (Some(layer), None) = (found.next(), found.next()) else {
            let problem = match self.layers.iter().filter(|layer| layer.is_wasm_layer()).count() {
                0 if is_container_config_type(config) => "is a container image, not a component".to_owned(),
                0 => format!("contains no component; it contains {}", self.format_media_types(config)),
                several => format!("contains {several} components, but only one is allowed"),
            };
            return Err(Failure::new(format!("{reference} {problem}")).fix(push));
        };
        if layer.size > limit::COMPONENT_BYTES_MAX {
            let (size, max) = (words::bytes(layer.size), words::bytes(limit::COMPONENT_BYTES_MAX));
            return Err(Failure::new(format!(
                "{reference} is {size}, which exceeds the component size limit of {max}"
            ))
            .fix("leave debug information out of the build, or split the component"));
        }
        Ok(layer)
    }

    fn image_index_failure(&self, reference: &Reference, push_fix: &str) -> Failure {
        let platform = |image: &Descriptor| {
            let Platform { os, architecture } = image.platform.clone()?;
            Some(sanitize_for_terminal(&format!("{os}/{architecture}")))
        };
        let platforms: Vec<String> =
            self.manifests.iter().filter_map(platform).take(LISTED_ITEMS_MAX).collect();
        let failure = Failure::new(format!(
            "{reference} is not a component, but an index of {} images ({})",
            self.manifests.len(),
            platforms.join(", ")
        ));
        match self.manifests.iter().find(|image| image.has_wasm_architecture()) {
            Some(image) => failure.fix(format!(
                "select one image by its digest, such as {}",
                reference.at(&sanitize_for_terminal(&image.digest))
            )),
            None => failure.fix(push_fix),
        }
    }

    fn format_media_types(&self, config: &str) -> String {
        let layers = self.layers.iter().map(|layer| layer.media_type.as_str());
        let types: Vec<&str> =
            std::iter::once(config).chain(layers).filter(|name| !name.is_empty()).collect();
        if types.is_empty() { "nothing".to_owned() } else { sanitize_for_terminal(&types.join(", ")) }
    }

    /// Serializes the manifest to the bytes that are uploaded and that determine its digest.
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }
}

fn is_container_config_type(config: &str) -> bool {
    ["application/vnd.oci.image.config.v1+json", "application/vnd.docker.container.image.v1+json"]
        .contains(&config)
}

/// The configuration and manifest of a component's image. The same component and annotations always produce
/// the same image.
pub struct Described {
    /// The image configuration, as JSON.
    pub config: Vec<u8>,
    /// The manifest, which references the configuration and the component.
    pub manifest: Manifest,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ImageConfig<'a> {
    created: &'static str,
    author: Option<&'a str>,
    architecture: &'static str,
    os: &'static str,
    layer_digests: [&'a str; 1],
    component: ComponentInterfacesConfig<'a>,
}

#[derive(Serialize)]
struct ComponentInterfacesConfig<'a> {
    exports: &'a [String],
    imports: &'a [String],
    target: Option<&'a str>,
}

impl Described {
    /// Builds the image metadata for a component with the file name `title`. The given `overrides` take
    /// precedence over annotations from the component's own metadata.
    pub fn of(
        component: &[u8],
        interfaces: &Interfaces,
        title: &str,
        overrides: &[(String, String)],
    ) -> Self {
        let mut layer = Descriptor::for_content(WASM_LAYER_MEDIA_TYPE, component);
        layer.annotations.insert(TITLE_ANNOTATION.to_owned(), title.to_owned());
        let mut annotations = metadata_annotations(component);
        annotations.extend(overrides.iter().cloned());
        let config = ImageConfig {
            // This field is required. A constant keeps pushes reproducible.
            created: "1970-01-01T00:00:00Z",
            author: annotations.get(AUTHORS_ANNOTATION).map(String::as_str),
            architecture: "wasm",
            os: "wasip2",
            layer_digests: [&layer.digest],
            component: ComponentInterfacesConfig {
                exports: &interfaces.exports,
                imports: &interfaces.imports,
                target: None,
            },
        };
        let config = serde_json::to_vec(&config).unwrap_or_default();
        let manifest = Manifest {
            schema_version: 2,
            media_type: Some(IMAGE_MANIFEST_MEDIA_TYPE.to_owned()),
            config: Some(Descriptor::for_content(WASM_CONFIG_MEDIA_TYPE, &config)),
            layers: vec![layer],
            manifests: Vec::new(),
            annotations,
        };
        Self { config, manifest }
    }
}

/// Returns the annotations derived from a component's metadata sections.
fn metadata_annotations(component: &[u8]) -> BTreeMap<String, String> {
    let annotation = |(name, data): (&str, &[u8])| {
        let (_, key) = ANNOTATION_BY_METADATA_SECTION.iter().find(|(section, _)| *section == name)?;
        let text = std::str::from_utf8(data).ok().filter(|text| text.len() <= METADATA_SECTION_BYTES_MAX)?;
        Some(((*key).to_owned(), text.to_owned()))
    };
    interfaces::custom_sections(component).into_iter().filter_map(annotation).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONTAINER: &str = r#"{"schemaVersion": 2, "config": {"mediaType": "application/vnd.oci.image.config.v1+json",
        "digest": "sha256:1", "size": 1}, "layers": [{"mediaType": "application/vnd.oci.image.layer.v1.tar+gzip"}]}"#;
    const INDEX: &str = r#"{"schemaVersion": 2, "manifests": [
        {"digest": "sha256:a", "platform": {"os": "linux", "architecture": "amd64"}},
        {"digest": "sha256:b", "platform": {"os": "wasip1", "architecture": "wasm"}}]}"#;

    fn digest_or_error(json: &str) -> String {
        let manifest: Manifest = serde_json::from_str(json).unwrap();
        let reference = "localhost:5000/app:1".parse().unwrap();
        match manifest.component(&reference) {
            Ok(layer) => layer.digest.clone(),
            Err(failure) => failure.to_string(),
        }
    }

    #[test]
    fn errors_identify_the_kind_of_image() {
        assert!(
            digest_or_error(CONTAINER).contains("localhost:5000/app:1 is a container image, not a component")
        );
        let index = digest_or_error(INDEX);
        assert!(index.contains("an index of 2 images (linux/amd64, wasip1/wasm)"), "{index}");
        assert!(index.contains("localhost:5000/app@sha256:b"), "{index}");
        let chart = r#"{"config": {"mediaType": "application/vnd.cncf.helm.config.v1+json"}}"#;
        assert!(
            digest_or_error(chart)
                .contains("contains no component; it contains application/vnd.cncf.helm.config.v1+json")
        );
        assert!(digest_or_error("{}").contains("contains no component; it contains nothing"));
        for layer in [&[WASM_LAYER_MEDIA_TYPE], ALTERNATIVE_WASM_LAYER_MEDIA_TYPES].concat() {
            let one = format!(r#"{{"mediaType": "{layer}", "digest": "sha256:c", "size": 7}}"#);
            assert_eq!(digest_or_error(&format!(r#"{{"layers": [{one}]}}"#)), "sha256:c");
            assert!(
                digest_or_error(&format!(r#"{{"layers": [{one}, {one}]}}"#))
                    .contains("contains 2 components")
            );
            let large = one.replace('7', "268435457");
            assert!(
                digest_or_error(&format!(r#"{{"layers": [{large}]}}"#))
                    .contains("exceeds the component size limit of 256.0 MiB")
            );
        }
    }

    #[test]
    fn an_index_resolves_to_its_only_webassembly_image() {
        let chosen = |architectures: &[&str]| {
            let image =
                |name: &&str| serde_json::json!({ "digest": name, "platform": { "architecture": name } });
            let index =
                serde_json::json!({ "manifests": architectures.iter().map(image).collect::<Vec<_>>() });
            serde_json::from_value::<Manifest>(index)
                .unwrap()
                .select_single_image()
                .map(|image| image.digest.clone())
        };
        assert_eq!(chosen(&["amd64", "wasm", "unknown"]).as_deref(), Some("wasm"));
        assert_eq!(chosen(&["", "unknown"]).as_deref(), Some(""));
        assert_eq!((chosen(&["wasm", "wasm32"]), chosen(&["amd64", "arm64"])), (None, None));
    }

    #[test]
    fn an_image_is_reproducible_and_includes_the_component_metadata() {
        // A component with one custom section, `licenses`.
        let component = b"\0asm\x0d\0\x01\0\x00\x0c\x08licensesMIT";
        let interfaces = Interfaces { imports: vec!["a:b/c".into()], exports: vec!["d:e/f".into()] };
        let given = [("org.opencontainers.image.version".to_owned(), "1".to_owned())];
        let described = || Described::of(component, &interfaces, "main.wasm", &given);
        let (one, other) = (described(), described());
        assert_eq!((one.manifest.to_json(), &one.config), (other.manifest.to_json(), &other.config));
        let annotations = &one.manifest.annotations;
        assert_eq!(annotations["org.opencontainers.image.licenses"], "MIT");
        assert_eq!(annotations["org.opencontainers.image.version"], "1");
        let config: serde_json::Value = serde_json::from_slice(&one.config).unwrap();
        assert_eq!(config["component"]["imports"][0], "a:b/c");
        assert_eq!(config["layerDigests"][0], sha256_digest(component));
        let reference = "localhost:5000/app:1".parse().unwrap();
        assert_eq!(one.manifest.component(&reference).unwrap().size, component.len() as u64);
    }
}
