//! Manifests: YAML in, a workload's specification out.
//!
//! Unknown fields are errors. Each error names the file, the line and column, the
//! field, and what to write instead.

mod application;
mod broken;
mod characters;
pub mod contacts;
mod containers;
mod de;
mod error;
mod expand;
pub mod field;
mod files;
mod foreign;
mod host;
pub mod jobs;
pub mod links;
mod messages;
mod partition;
pub mod quantity;
mod remarks;
mod replicas;
mod schema;
mod secrets;
mod sharing;
mod text;
mod toml_tree;
mod tree;
mod types;
mod uses;
mod workload;

#[cfg(test)]
mod tests;

pub use application::Application;
pub use containers::{Bucket, ContainerSource, Folder, is_folder_name};
pub use error::ManifestError;
pub use expand::Environment;
pub use files::FileSource;
pub use messages::Messages;
pub use replicas::{EACH_NODE, Replicas};
pub use schema::{SchemaOf, schema_text};
pub use secrets::NO_SECRET_NAME;
#[doc(hidden)]
pub use sharing::SharedUse;
pub use text::decode;
pub use types::Manifest;
pub use uses::{StoreServer, StoreSource, Uses};

use crate::location::source;
use orbweave_core::workload::WorkloadOptions;
use orbweave_model::WorkloadName;
use serde::Deserialize;
use std::io::Read;
use std::path::{Path, PathBuf};
use tree::Node;

/// What a file says of one workload, and the folder that its paths are relative to.
#[derive(Debug)]
pub struct ManifestFile {
    /// What it says.
    pub manifest: Manifest,
    /// The application that it is part of, where the file describes one.
    pub application: Option<WorkloadName>,
    folder: PathBuf,
    sharing: sharing::Sharing,
}

/// A file's kind, whatever else it says.
#[derive(Deserialize)]
struct OfKind {
    #[serde(default)]
    kind: Option<AnyKind>,
}

/// All that a file may describe.
#[derive(Deserialize, Clone, Copy, PartialEq)]
enum AnyKind {
    Service,
    Application,
    Jobs,
}

/// Reads the jobs that a file describes, and the folder that their paths are relative to.
pub fn read_jobs(path: &Path) -> Result<(jobs::Jobs, PathBuf), ManifestError> {
    read_jobs_with(path, None).map(|(jobs, folder, _)| (jobs, folder))
}

/// The same with `${NAME}` replaced, where an environment is given, and with remarks upon what is
/// probably not meant.
pub fn read_jobs_with(
    path: &Path,
    environment: Option<&Environment<'_>>,
) -> Result<(jobs::Jobs, PathBuf, Vec<ManifestError>), ManifestError> {
    let (jobs, remarks) = read_manifest(path, environment, |tree| jobs_of(tree))?;
    Ok((jobs, folder_of(path), remarks))
}

impl Manifest {
    /// Reads a manifest.
    pub fn parse(text: &str) -> Result<Self, ManifestError> {
        broken::minding_indentation(text, |text| {
            let tree = document(text)?;
            de::from_node(&tree).map_err(|e| expand::explain(e, &tree))
        })
    }
}

/// Reads another file of the same kind: unknown fields are errors, and each error has its
/// line and its field.
pub fn parse_yaml<T: serde::de::DeserializeOwned>(text: &str) -> Result<T, ManifestError> {
    broken::minding_indentation(text, |text| de::from_node(&tree::parse(text)?))
}

impl ManifestFile {
    /// Reads the workloads that a file describes: one, or those of an application. `-` is
    /// standard input, with paths relative to the current folder.
    pub fn read(path: &Path) -> Result<Vec<Self>, ManifestError> {
        Self::read_with(path, None).map(|(files, _)| files)
    }

    /// The same with `${NAME}` replaced, where an environment is given, and with remarks upon what is
    /// probably not meant.
    pub fn read_with(
        path: &Path,
        environment: Option<&Environment<'_>>,
    ) -> Result<(Vec<Self>, Vec<ManifestError>), ManifestError> {
        let (mut files, remarks) = read_manifest(path, environment, workloads_of)?;
        files.iter_mut().for_each(|file| file.folder = folder_of(path));
        Ok((files, remarks))
    }

    /// [`Manifest::options`] with the file's `acrossZones`.
    #[doc(hidden)]
    pub fn options(&self) -> WorkloadOptions {
        let mut options = self.manifest.options();
        options.across_zones = self.sharing.across_zones.then_some(true);
        options
    }

    /// The shared stores that it uses.
    #[doc(hidden)]
    pub fn shared(&self) -> &[SharedUse] {
        &self.sharing.shared
    }

    /// The component's file, or its image in a registry.
    pub fn component(&self) -> PathBuf {
        source::within(&self.folder, self.manifest.spec.component.file())
    }

    /// The folder that its paths are relative to.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// The release that was signed elsewhere, where the manifest names one.
    pub fn release(&self) -> Option<PathBuf> {
        Some(self.folder.join(self.manifest.spec.component.release()?))
    }
}

/// The services of a manifest, with paths relative to the current folder.
fn workloads_of(tree: &mut Node) -> Result<Vec<ManifestFile>, ManifestError> {
    let kind = de::from_node::<OfKind>(tree)?.kind;
    let taken = sharing::take(tree, kind == Some(AnyKind::Application));
    let (application, manifests) = match kind {
        Some(AnyKind::Application) => {
            let application: Application = de::from_node(tree)?;
            (Some(application.metadata.name.clone()), application.services()?)
        }
        Some(AnyKind::Jobs) => {
            return Err(ManifestError::new("these are jobs").help("hand them in with `orbweave job run -f`"));
        }
        Some(AnyKind::Service) | None => (None, vec![de::from_node(tree)?]),
    };
    let file = |mut manifest| {
        let sharing = sharing::apply(&taken, application.as_ref(), &mut manifest)?;
        Ok(ManifestFile { manifest, application: application.clone(), folder: PathBuf::new(), sharing })
    };
    manifests.into_iter().map(file).collect()
}

/// The jobs of a manifest.
fn jobs_of(tree: &Node) -> Result<jobs::Jobs, ManifestError> {
    match de::from_node::<OfKind>(tree)?.kind {
        Some(AnyKind::Service | AnyKind::Application) => {
            Err(ManifestError::new("this describes services, and no jobs")
                .help("deploy it with `orbweave deploy -f`"))
        }
        Some(AnyKind::Jobs) | None => de::from_node(tree),
    }
}

/// A manifest as a tree, unless it is one of another platform.
fn document(text: &str) -> Result<Node, ManifestError> {
    let (tree, next) = tree::parse_first(text).map_err(|error| foreign::of_refused(text).unwrap_or(error))?;
    let foreign = if tree.text().is_some() { foreign::of_text(text) } else { foreign::of_tree(&tree) };
    match (foreign, next) {
        (Some(error), _) => Err(error),
        (None, Some(place)) => Err(tree::second_document(place)),
        (None, None) => Ok(tree),
    }
}

/// Reads a manifest's file, and remarks upon what is probably not meant.
fn read_manifest<T>(
    path: &Path,
    environment: Option<&Environment<'_>>,
    read: fn(&mut Node) -> Result<T, ManifestError>,
) -> Result<(T, Vec<ManifestError>), ManifestError> {
    let parse = |text: &str| -> Result<(T, Vec<ManifestError>), ManifestError> {
        let mut tree = document(text)?;
        match environment {
            Some(environment) => {
                expand::expand(&mut tree, environment)?;
                Ok((read(&mut tree)?, remarks::upon(&tree, false)))
            }
            None => {
                let value = read(&mut tree).map_err(|error| expand::explain(error, &tree))?;
                Ok((value, remarks::upon(&tree, true)))
            }
        }
    };
    let (value, mut remarks) = read_file(path, |text| broken::minding_indentation(text, parse))?;
    remarks.iter_mut().for_each(|remark| remark.file = Some(path.to_owned()));
    Ok((value, remarks))
}

fn folder_of(path: &Path) -> PathBuf {
    path.parent().map(Path::to_owned).unwrap_or_default()
}

/// Reads a file that people write; an error names it.
fn read_file<T>(
    path: &Path,
    parse: impl FnOnce(&str) -> Result<T, ManifestError>,
) -> Result<T, ManifestError> {
    let unreadable =
        |e| ManifestError::new(format!("cannot be read: {e}")).help("give the path of a YAML file");
    let text = read_bytes(path).map_err(unreadable).and_then(|bytes| text::decode(&bytes));
    text.and_then(|text| parse(&text)).map_err(|mut e| {
        e.file = Some(path.to_owned());
        e
    })
}

fn read_bytes(path: &Path) -> std::io::Result<Vec<u8>> {
    // One character more than allowed: the parser then says how much is too much.
    let bound = (tree::MANIFEST_BYTES_MAX + 1) * text::BYTES_A_CHARACTER_MAX;
    let mut bytes = Vec::new();
    let bound = u64::try_from(bound).unwrap_or(u64::MAX);
    if path == Path::new("-") {
        std::io::stdin().take(bound).read_to_end(&mut bytes)?;
    } else {
        std::fs::File::open(path)?.take(bound).read_to_end(&mut bytes)?;
    }
    Ok(bytes)
}
