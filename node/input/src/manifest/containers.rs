//! Containers of objects: `uses.blobstore` of a manifest.

use super::field;
use super::quantity::Memory;
use super::uses::{NAME_PATTERN, address, no_name, secret};
use orbweave_core::object::{CONTAINER_BYTES, CONTAINER_BYTES_MAX};
use orbweave_model::provider_url::S3Address;
use orbweave_model::uses::{CONTAINERS_MAX, ContainerUse, is_plain_name};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Deserialize;
use serde::de::{Deserializer, Error, IgnoredAny, MapAccess, Visitor};
use std::collections::BTreeMap;
use std::fmt;

/// The name that an operator gives a folder: it is part of a label of the node.
pub const FOLDER_NAME_BYTES_MAX: usize = 40;

/// What a container of the mesh may hold at least.
const CONTAINER_BYTES_MIN: u64 = 1 << 20;

const SHAPE: &str =
    "write `mesh`, `{ mesh: 1Gi }`, `{ folder: NAME }`, or `{ s3: \"https://s3.example.com/BUCKET\" }`";

/// Where a container of objects is.
#[derive(Debug, Clone, PartialEq, Eq, JsonSchema)]
#[schemars(untagged)]
pub enum ContainerSource {
    /// `mesh`: kept by nodes of the mesh, and shared by all replicas. `{ mesh: 4Gi }` says how much it may hold.
    #[schemars(schema_with = "mesh_schema")]
    Mesh(Memory),
    /// In a folder of the node.
    Folder(Folder),
    /// On a server that speaks S3.
    Bucket(Bucket),
}

/// A folder of the node.
#[derive(Debug, Clone, PartialEq, Eq, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub struct Folder {
    /// The name that `--allow-folder NAME=PATH` gave it. Only nodes that have one run the component.
    #[schemars(regex(pattern = NAME_PATTERN), length(max = FOLDER_NAME_BYTES_MAX))]
    pub folder: String,
}

/// A bucket on a server that speaks S3.
#[derive(Debug, Clone, PartialEq, Eq, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub struct Bucket {
    /// Where it is: `https://s3.eu-central-1.amazonaws.com/BUCKET`.
    #[schemars(regex(pattern = r"^https?://[^\s/@]+/[^\s/@]+/?$"))]
    pub s3: String,
    /// Its region, where the host does not name it [default: us-east-1].
    #[serde(default)]
    #[schemars(regex(pattern = NAME_PATTERN))]
    pub region: Option<String>,
    /// The secret with its login: `orbweave secret set NAME`.
    #[serde(default)]
    #[schemars(regex(pattern = NAME_PATTERN))]
    pub secret: Option<String>,
}

fn mesh_schema(_: &mut SchemaGenerator) -> Schema {
    field::mesh_schema(false)
}

impl ContainerSource {
    /// As the mesh agrees on it.
    pub fn as_agreed(&self) -> ContainerUse {
        let mut used = ContainerUse::default();
        match self {
            Self::Mesh(size) => used.mesh = Some(size.0),
            Self::Folder(Folder { folder }) => used.folder = Some(folder.clone()),
            Self::Bucket(Bucket { s3, region, secret }) => {
                (used.s3, used.region, used.secret) = (Some(s3.clone()), region.clone(), secret.clone());
            }
        }
        used
    }

    /// The folder that a node must have.
    pub fn folder(&self) -> Option<&str> {
        match self {
            Self::Folder(Folder { folder }) => Some(folder),
            Self::Mesh(_) | Self::Bucket(_) => None,
        }
    }
}

/// All fields that a source may have.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Fields {
    #[serde(default, deserialize_with = "mesh")]
    mesh: Option<Memory>,
    #[serde(default, deserialize_with = "folder")]
    folder: Option<String>,
    #[serde(default, deserialize_with = "s3")]
    s3: Option<String>,
    #[serde(default, deserialize_with = "region")]
    region: Option<String>,
    #[serde(default, deserialize_with = "secret")]
    secret: Option<String>,
    // Listed for error messages: see `sharing`.
    shared: Option<IgnoredAny>,
    across_zones: Option<IgnoredAny>,
}

impl<'de> Deserialize<'de> for ContainerSource {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        struct Source;

        impl<'de> Visitor<'de> for Source {
            type Value = ContainerSource;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("`mesh`, or a map with `mesh`, `folder` or `s3`")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<ContainerSource, E> {
                match text {
                    "mesh" => Ok(ContainerSource::Mesh(Memory(CONTAINER_BYTES))),
                    // It may be an address with a password, which is not repeated.
                    _ => Err(E::custom(SHAPE)),
                }
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<ContainerSource, A::Error> {
                let fields = Fields::deserialize(serde::de::value::MapAccessDeserializer::new(map))?;
                if fields.shared.is_some() || fields.across_zones.is_some() {
                    return Err(A::Error::custom(field::ONLY_FOR_SERVICES));
                }
                match fields {
                    Fields {
                        mesh: Some(size), folder: None, s3: None, region: None, secret: None, ..
                    } => Ok(ContainerSource::Mesh(size)),
                    Fields {
                        mesh: None, folder: Some(folder), s3: None, region: None, secret: None, ..
                    } => Ok(ContainerSource::Folder(Folder { folder })),
                    Fields { mesh: None, folder: None, s3: Some(s3), region, secret, .. } => {
                        Ok(ContainerSource::Bucket(Bucket { s3, region, secret }))
                    }
                    _ => Err(A::Error::custom(SHAPE)),
                }
            }
        }

        d.deserialize_any(Source)
    }
}

/// The containers of a manifest.
pub(super) fn blobstore<'de, D: Deserializer<'de>>(
    d: D,
) -> Result<BTreeMap<String, ContainerSource>, D::Error> {
    let containers = BTreeMap::<String, ContainerSource>::deserialize(d)?;
    if containers.len() > CONTAINERS_MAX {
        let given = containers.len();
        return Err(D::Error::custom(format!(
            "{given} containers are more than the {CONTAINERS_MAX} allowed"
        )));
    }
    match containers.keys().find(|name| !is_plain_name(name)) {
        None => Ok(containers),
        Some(name) => Err(D::Error::custom(no_name(name, "container"))),
    }
}

/// Whether a folder of a node may be called so.
pub fn is_folder_name(name: &str) -> bool {
    is_plain_name(name) && name.len() <= FOLDER_NAME_BYTES_MAX
}

fn mesh<'de, D: Deserializer<'de>>(d: D) -> Result<Option<Memory>, D::Error> {
    let Some(text) = Option::<String>::deserialize(d)? else { return Ok(None) };
    let size = Memory::any(&text).map_err(D::Error::custom)?;
    // A number without a unit is nearly always a unit forgotten.
    if (CONTAINER_BYTES_MIN..=CONTAINER_BYTES_MAX).contains(&size.0) {
        return Ok(Some(size));
    }
    let (min, max) = (Memory(CONTAINER_BYTES_MIN), Memory(CONTAINER_BYTES_MAX));
    Err(D::Error::custom(format!("a container of the mesh may hold {min} to {max}, and this is {size}")))
}

fn folder<'de, D: Deserializer<'de>>(d: D) -> Result<Option<String>, D::Error> {
    match Option::<String>::deserialize(d)? {
        Some(name) if !is_folder_name(&name) => Err(D::Error::custom(
            "this is no name of a folder: a node's operator names each, as `--allow-folder photos=/srv/photos` does",
        )),
        name => Ok(name),
    }
}

fn s3<'de, D: Deserializer<'de>>(d: D) -> Result<Option<String>, D::Error> {
    address::<S3Address, D>(d)
}

fn region<'de, D: Deserializer<'de>>(d: D) -> Result<Option<String>, D::Error> {
    match Option::<String>::deserialize(d)? {
        Some(name) if !is_plain_name(&name) => Err(D::Error::custom(no_name(&name, "region"))),
        name => Ok(name),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Uses, parse_yaml};

    #[test]
    fn a_container_is_in_the_mesh_in_a_folder_or_in_a_bucket() {
        let text = "blobstore: { images: { folder: photos }, archive: { s3: \"https://host/b\", secret: s3-key }, \
                    a: mesh, b: { mesh: 4Gi } }";
        let uses: Uses = parse_yaml(text).unwrap();
        let agreed = uses.as_agreed().unwrap().containers;
        assert_eq!(agreed["images"].folder.as_deref(), Some("photos"));
        assert_eq!(agreed["archive"].s3.as_deref(), Some("https://host/b"));
        assert_eq!(agreed["archive"].secret.as_deref(), Some("s3-key"));
        assert_eq!((agreed["a"].mesh, agreed["b"].mesh), (Some(1 << 30), Some(4 << 30)));
        let requires = uses.requires(&"".parse().unwrap()).unwrap().to_string();
        assert_eq!(requires, "orbweave.dev/provides, orbweave.dev/folder/photos");
    }

    #[test]
    fn an_error_names_the_place_and_what_to_write_and_never_a_password() {
        for (text, place, what) in [
            ("{ images: photos }", "blobstore.images", "`{ folder: NAME }`"),
            ("{ images: \"https://k:battery@host/b\" }", "blobstore.images", "write `mesh`"),
            ("{ images: { mesh: 65Gi } }", "blobstore.images.mesh", "1Mi to 64Gi"),
            ("{ images: { mesh: 1 } }", "blobstore.images.mesh", "1Mi to 64Gi"),
            ("{ images: { mesh: 1Gi, folder: a } }", "blobstore.images", "write `mesh`"),
            (
                "{ images: { folder: /srv/photos } }",
                "blobstore.images.folder",
                "--allow-folder photos=/srv/photos",
            ),
            ("{ images: { folder: a, s3: \"https://host/b\" } }", "blobstore.images", "`{ folder: NAME }`"),
            ("{ images: { folder: a, secret: b } }", "blobstore.images", "`{ folder: NAME }`"),
            (
                "{ images: { s3: \"https://k:battery@host/b\" } }",
                "blobstore.images.s3",
                "the secret that `secret` names",
            ),
            ("{ images: { s3: \"s3://b\" } }", "blobstore.images.s3", "write https://"),
            ("{ images: { bucket: b } }", "blobstore.images", "unknown field `bucket`"),
            ("{ a/b: { folder: a } }", "blobstore", "no name of a container"),
        ] {
            let error = parse_yaml::<Uses>(&format!("blobstore: {text}")).unwrap_err().to_string();
            assert!(error.contains(place) && error.contains(what), "{text}: {error}");
            assert!(!error.contains("battery"), "{error}");
        }
    }
}
