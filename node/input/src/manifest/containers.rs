//! The `uses.blobstore` section of a manifest, which declares object containers.

use super::field;
use super::quantity::Memory;
use super::sharing::{MirrorTo, SharedName, SharedStoreUse, Sharing};
use super::uses::{
    RESOURCE_NAME_PATTERN, deserialize_address, deserialize_secret_name, invalid_name_message,
};
use orbweave_core::object::{CONTAINER_BYTES, CONTAINER_BYTES_MAX};
use orbweave_model::provider_url::S3Address;
use orbweave_model::uses::{CONTAINERS_MAX, ContainerUse, is_plain_name};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Deserialize;
use serde::de::{Deserializer, Error, MapAccess, Visitor};
use std::collections::BTreeMap;
use std::fmt;

/// Maximum length of the name that an operator gives a directory. The name becomes part of a node label.
pub const DIR_NAME_BYTES_MAX: usize = 40;

/// Smallest size limit that a manifest may set for a `mesh` container.
const CONTAINER_SIZE_LIMIT_BYTES_MIN: u64 = 1 << 20;

const CONTAINER_SYNTAX_HELP: &str =
    "write `mesh`, `{ mesh: 1Gi }`, `{ folder: NAME }`, or `{ s3: \"https://s3.example.com/BUCKET\" }`";

/// The backend of an object container.
#[derive(Debug, Clone, PartialEq, Eq, JsonSchema)]
#[schemars(untagged)]
#[non_exhaustive]
pub enum ContainerSource {
    /// `mesh`: stored on the mesh's nodes and shared by all replicas. `{ mesh: 4Gi }` sets its size limit.
    #[schemars(schema_with = "mesh_container_schema")]
    Mesh(Option<Memory>, Sharing),
    /// A directory on the node, which stores the container's objects.
    Folder(Folder),
    /// A bucket on an S3-compatible server.
    Bucket(Bucket),
    /// A `mesh` container with `shared`, once the manifest has been read and its full name is known.
    #[schemars(skip)]
    Shared(SharedStoreUse),
}

/// A directory on the node that stores a container's objects.
#[derive(Debug, Clone, PartialEq, Eq, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub struct Folder {
    /// The directory's name, as set by `--allow-folder NAME=PATH`. The component runs only on nodes that have
    /// this directory.
    #[schemars(regex(pattern = RESOURCE_NAME_PATTERN), length(max = DIR_NAME_BYTES_MAX))]
    pub folder: String,
}

/// A bucket on an S3-compatible server.
#[derive(Debug, Clone, PartialEq, Eq, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub struct Bucket {
    /// The bucket's URL, such as `https://s3.eu-central-1.amazonaws.com/BUCKET`.
    #[schemars(regex(pattern = r"^https?://[^\s/@]+/[^\s/@]+/?$"))]
    pub s3: String,
    /// The bucket's region, if the host name does not include it [default: us-east-1].
    #[serde(default)]
    #[schemars(regex(pattern = RESOURCE_NAME_PATTERN))]
    pub region: Option<String>,
    /// The name of the secret that holds the credentials, created with `orbweave secret set NAME`.
    #[serde(default)]
    #[schemars(regex(pattern = RESOURCE_NAME_PATTERN))]
    pub secret: Option<String>,
}

fn mesh_container_schema(_: &mut SchemaGenerator) -> Schema {
    field::mesh_backend_schema(false)
}

impl ContainerSource {
    /// Converts the container into the form that is stored in the workload's record.
    pub fn as_agreed(&self) -> ContainerUse {
        let mut used = ContainerUse::default();
        match self {
            Self::Mesh(size, _) => used.mesh = Some(size.map_or(CONTAINER_BYTES, |size| size.0)),
            Self::Shared(store) => used.s3 = Some(store.name.to_url(store.is_mirror)),
            Self::Folder(Folder { folder }) => used.folder = Some(folder.clone()),
            Self::Bucket(Bucket { s3, region, secret }) => {
                (used.s3, used.region, used.secret) = (Some(s3.clone()), region.clone(), secret.clone());
            }
        }
        used
    }

    /// Returns the name of the directory that a node must have, if the container uses one.
    pub fn folder(&self) -> Option<&str> {
        match self {
            Self::Folder(Folder { folder }) => Some(folder),
            Self::Mesh(..) | Self::Bucket(_) | Self::Shared(_) => None,
        }
    }
}

/// All fields allowed in the map form of a [`ContainerSource`].
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct ContainerFields {
    #[serde(default, deserialize_with = "deserialize_mesh_container_size")]
    mesh: Option<Memory>,
    #[serde(default, deserialize_with = "deserialize_dir_name")]
    folder: Option<String>,
    #[serde(default, deserialize_with = "deserialize_s3_url")]
    s3: Option<String>,
    #[serde(default, deserialize_with = "deserialize_region")]
    region: Option<String>,
    #[serde(default, deserialize_with = "deserialize_secret_name")]
    secret: Option<String>,
    shared: Option<SharedName>,
    across_zones: Option<bool>,
    mirror: Option<SharedName>,
    mirror_to: Option<MirrorTo>,
    per_site: Option<bool>,
}

impl<'de> Deserialize<'de> for ContainerSource {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        struct ContainerVisitor;

        impl<'de> Visitor<'de> for ContainerVisitor {
            type Value = ContainerSource;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("`mesh`, or a map with `mesh`, `folder` or `s3`")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<ContainerSource, E> {
                match text {
                    "mesh" => Ok(ContainerSource::Mesh(None, Sharing::default())),
                    // Do not echo the text, which may be a URL with a password.
                    _ => Err(E::custom(CONTAINER_SYNTAX_HELP)),
                }
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<ContainerSource, A::Error> {
                let fields = ContainerFields::deserialize(serde::de::value::MapAccessDeserializer::new(map))?;
                let ContainerFields {
                    mesh,
                    folder,
                    s3,
                    region,
                    secret,
                    shared,
                    across_zones,
                    mirror,
                    mirror_to,
                    per_site,
                } = fields;
                let sharing = Sharing { shared, across_zones, mirror, mirror_to, per_site };
                sharing.validate(mesh.is_some()).map_err(A::Error::custom)?;
                let has_bucket_options = region.is_some() || secret.is_some();
                match (mesh.is_some() || sharing.is_stated(), folder, s3) {
                    (true, None, None) if !has_bucket_options => Ok(ContainerSource::Mesh(mesh, sharing)),
                    (false, Some(folder), None) if !has_bucket_options => {
                        Ok(ContainerSource::Folder(Folder { folder }))
                    }
                    (false, None, Some(s3)) => Ok(ContainerSource::Bucket(Bucket { s3, region, secret })),
                    _ => Err(A::Error::custom(CONTAINER_SYNTAX_HELP)),
                }
            }
        }

        d.deserialize_any(ContainerVisitor)
    }
}

/// Deserializes and validates `uses.blobstore`.
pub(super) fn deserialize_blobstore<'de, D: Deserializer<'de>>(
    d: D,
) -> Result<BTreeMap<String, ContainerSource>, D::Error> {
    let containers = BTreeMap::<String, ContainerSource>::deserialize(d)?;
    if containers.len() > CONTAINERS_MAX {
        let given = containers.len();
        return Err(D::Error::custom(format!(
            "too many containers: {given}, but the limit is {CONTAINERS_MAX}"
        )));
    }
    match containers.keys().find(|name| !is_plain_name(name)) {
        None => Ok(containers),
        Some(name) => Err(D::Error::custom(invalid_name_message(name, "container"))),
    }
}

/// Returns whether `name` is a valid name for a directory in `--allow-folder`.
pub fn is_folder_name(name: &str) -> bool {
    is_plain_name(name) && name.len() <= DIR_NAME_BYTES_MAX
}

fn deserialize_mesh_container_size<'de, D: Deserializer<'de>>(d: D) -> Result<Option<Memory>, D::Error> {
    let Some(text) = Option::<String>::deserialize(d)? else { return Ok(None) };
    let size = Memory::any(&text).map_err(D::Error::custom)?;
    // The minimum catches sizes whose unit was forgotten.
    if (CONTAINER_SIZE_LIMIT_BYTES_MIN..=CONTAINER_BYTES_MAX).contains(&size.0) {
        return Ok(Some(size));
    }
    let (min, max) = (Memory(CONTAINER_SIZE_LIMIT_BYTES_MIN), Memory(CONTAINER_BYTES_MAX));
    Err(D::Error::custom(format!("the size of a `mesh` container must be {min} to {max}, but is {size}")))
}

fn deserialize_dir_name<'de, D: Deserializer<'de>>(d: D) -> Result<Option<String>, D::Error> {
    match Option::<String>::deserialize(d)? {
        Some(name) if !is_folder_name(&name) => Err(D::Error::custom(
            "not a valid directory name: use the name that the node's operator assigned, as in \
             `--allow-folder photos=/srv/photos`",
        )),
        name => Ok(name),
    }
}

fn deserialize_s3_url<'de, D: Deserializer<'de>>(d: D) -> Result<Option<String>, D::Error> {
    deserialize_address::<S3Address, D>(d)
}

fn deserialize_region<'de, D: Deserializer<'de>>(d: D) -> Result<Option<String>, D::Error> {
    match Option::<String>::deserialize(d)? {
        Some(name) if !is_plain_name(&name) => Err(D::Error::custom(invalid_name_message(&name, "region"))),
        name => Ok(name),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{model::Uses, parse_yaml};

    #[test]
    fn container_can_be_in_the_mesh_a_directory_or_a_bucket() {
        let text = "blobstore: { images: { folder: photos }, archive: { s3: \"https://host/b\", secret: s3-key }, \
                    a: mesh, b: { mesh: 4Gi } }";
        let uses: Uses = parse_yaml(text).unwrap();
        let containers = uses.as_agreed().unwrap().containers;
        assert_eq!(containers["images"].folder.as_deref(), Some("photos"));
        assert_eq!(containers["archive"].s3.as_deref(), Some("https://host/b"));
        assert_eq!(containers["archive"].secret.as_deref(), Some("s3-key"));
        assert_eq!((containers["a"].mesh, containers["b"].mesh), (Some(1 << 30), Some(4 << 30)));
        let requires = uses.requires(&"".parse().unwrap()).unwrap().to_string();
        assert_eq!(requires, "orbweave.dev/provides, orbweave.dev/folder/photos");
    }

    #[test]
    fn errors_give_the_field_and_fix_but_never_a_password() {
        for (text, place, expected) in [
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
            ("{ a/b: { folder: a } }", "blobstore", "not a valid container name"),
        ] {
            let error = parse_yaml::<Uses>(&format!("blobstore: {text}")).unwrap_err().to_string();
            assert!(error.contains(place) && error.contains(expected), "{text}: {error}");
            assert!(!error.contains("battery"), "{error}");
        }
    }
}
