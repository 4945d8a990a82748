//! Parses YAML manifests into workload specifications.
//!
//! Unknown fields are errors. Each error gives the file, line, column and field, and suggests a fix.

mod application;
mod confusables;
pub mod contacts;
mod containers;
mod de;
mod error;
mod expand;
#[doc(hidden)]
pub mod extensions;
pub mod field;
mod files;
pub(crate) mod foreign;
mod host;
pub mod jobs;
pub mod links;
mod messages;
mod partition;
pub mod quantity;
mod replicas;
mod schema;
mod secrets;
mod sharing;
mod syntax_error;
mod text;
mod toml_tree;
mod tree;
mod types;
mod uses;
mod warnings;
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
pub use sharing::SharedStoreUse;
pub use text::decode;
pub use types::Manifest;
pub use uses::{StoreServer, StoreSource, Uses};

use crate::location::source;
use extensions::Extensions;
use orbweave_core::workload::{WorkloadOptions, WorkloadSpec};
use orbweave_model::isolation::{full_name, qualify};
use orbweave_model::{IdError, LabelError, Namespace, NodeId, WorkloadName};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use tree::YamlNode;

/// One workload of a manifest file, with the directory that its paths are relative to.
#[derive(Debug)]
pub struct ManifestFile {
    /// The parsed manifest.
    pub manifest: Manifest,
    /// The application that the workload belongs to, if the file describes one.
    pub application: Option<WorkloadName>,
    base_dir: PathBuf,
    store_sharing: sharing::SharingSettings,
    extensions: Extensions,
}

/// The `kind` field of a manifest. All other fields are ignored.
#[derive(Deserialize)]
struct ManifestKindField {
    #[serde(default)]
    kind: Option<AnyManifestKind>,
}

/// All kinds of manifest.
#[derive(Deserialize, Clone, Copy, PartialEq)]
enum AnyManifestKind {
    Service,
    Application,
    Jobs,
}

/// Reads a jobs manifest. Returns the jobs and the directory that their paths are relative to.
pub fn read_jobs(path: &Path) -> Result<(jobs::Jobs, PathBuf), ManifestError> {
    read_jobs_with(path, None).map(|(jobs, dir, _)| (jobs, dir))
}

/// Like [`read_jobs`], but expands `${NAME}` if `environment` is given, and also returns warnings about
/// likely mistakes.
pub fn read_jobs_with(
    path: &Path,
    environment: Option<&Environment<'_>>,
) -> Result<(jobs::Jobs, PathBuf, Vec<ManifestError>), ManifestError> {
    read_jobs_and_output_dirs(path, environment).map(|(jobs, _, dir, warnings)| (jobs, dir, warnings))
}

/// Like [`read_jobs_with`], but also returns the jobs' `outputDir` fields.
#[doc(hidden)]
pub fn read_jobs_and_output_dirs(
    path: &Path,
    environment: Option<&Environment<'_>>,
) -> Result<(jobs::Jobs, jobs::OutputDirs, PathBuf, Vec<ManifestError>), ManifestError> {
    let ((jobs, output_dirs), warnings) =
        read_manifest(path, environment, |tree| jobs::parse_with_output_dirs(tree, parse_jobs))?;
    Ok((jobs, output_dirs, parent_dir(path), warnings))
}

impl Manifest {
    /// Parses a service manifest.
    pub fn parse(text: &str) -> Result<Self, ManifestError> {
        syntax_error::parse_with_indentation_check(text, |text| {
            let tree = parse_document(text)?;
            de::deserialize_node(&tree).map_err(|e| expand::add_expand_env_hint(e, &tree))
        })
    }
}

/// Parses any YAML document by the rules for manifests: unknown fields are errors, and each error gives its
/// line and field.
pub fn parse_yaml<T: serde::de::DeserializeOwned>(text: &str) -> Result<T, ManifestError> {
    syntax_error::parse_with_indentation_check(text, |text| de::deserialize_node(&tree::parse(text)?))
}

impl ManifestFile {
    /// Reads the workloads of a manifest file: one service, or all services of an application. The path `-`
    /// means standard input, with paths relative to the current directory.
    pub fn read(path: &Path) -> Result<Vec<Self>, ManifestError> {
        Self::read_with(path, None).map(|(files, _)| files)
    }

    /// Like [`Self::read`], but expands `${NAME}` if `environment` is given, and also returns warnings about
    /// likely mistakes.
    pub fn read_with(
        path: &Path,
        environment: Option<&Environment<'_>>,
    ) -> Result<(Vec<Self>, Vec<ManifestError>), ManifestError> {
        Self::read_in_namespace(path, environment, None)
    }

    /// Like [`ManifestFile::read_with`]. `namespace` applies if the manifest states none.
    #[doc(hidden)]
    pub fn read_in_namespace(
        path: &Path,
        environment: Option<&Environment<'_>>,
        namespace: Option<&Namespace>,
    ) -> Result<(Vec<Self>, Vec<ManifestError>), ManifestError> {
        let (mut files, warnings) =
            read_manifest(path, environment, |tree| parse_workloads(tree, namespace))?;
        files.iter_mut().for_each(|file| file.base_dir = parent_dir(path));
        Ok((files, warnings))
    }

    /// Replaces the names in the manifest with their full names, because its namespace is isolated.
    #[doc(hidden)]
    pub fn isolate(&mut self) -> Result<(), IdError> {
        self.extensions.is_isolated = true;
        let Manifest { metadata, spec, .. } = &mut self.manifest;
        let namespace = metadata.namespace.as_str();
        let hosts = spec.route.iter_mut().flat_map(|route| &mut route.host);
        for host in hosts.filter(|host| host.0.ends_with(".mesh")) {
            host.0 = full_name(namespace, &host.0).into_owned();
        }
        let linked = spec.links.iter_mut().map(|link| &mut link.workload);
        let near = spec.placement.near.iter_mut().flat_map(|near| &mut near.workload);
        let others = linked.chain(near).chain(&mut spec.placement.apart_from).chain(&mut self.application);
        others.chain([&mut metadata.name]).try_for_each(|name| qualify(namespace, name))
    }

    /// Returns [`Manifest::options`] with the file's `acrossZones` setting and extension fields applied.
    #[doc(hidden)]
    pub fn workload_options(&self) -> WorkloadOptions {
        let mut options = self.manifest.options();
        options.spread_voters_across_zones = self.store_sharing.private_stores_span_zones.then_some(true);
        let mut uses = options.uses.take().unwrap_or_default();
        self.extensions.apply(&self.manifest.spec, &mut uses);
        if self.extensions.is_isolated {
            uses.qualify_secrets(self.manifest.metadata.namespace.as_str());
        }
        options.uses = (!uses.is_empty()).then_some(uses);
        options
    }

    /// Returns [`Manifest::workload`] with the conditions on nodes that the extension fields need. Fails if
    /// there would be too many conditions.
    #[doc(hidden)]
    pub fn workload_spec(
        &self,
        generation: u64,
        release: Vec<u8>,
        origin: NodeId,
    ) -> Result<WorkloadSpec, LabelError> {
        let mut spec = self.manifest.workload(generation, release, origin);
        let arguments = self.extensions.is_program.then(|| self.extensions.args.encode());
        spec.env.extend(arguments.map(|value| (extensions::program::ARGUMENTS_VARIABLE.to_owned(), value)));
        self.extensions.required_labels().iter().try_for_each(|label| spec.requires.and(label))?;
        Ok(spec)
    }

    /// Returns the fields that [`Manifest`] lacks.
    #[doc(hidden)]
    pub fn extensions(&self) -> &Extensions {
        &self.extensions
    }

    /// Like [`Self::extensions`], but the fields can be changed.
    #[doc(hidden)]
    pub fn extensions_mut(&mut self) -> &mut Extensions {
        &mut self.extensions
    }

    /// Returns the shared stores that the workload uses.
    #[doc(hidden)]
    pub fn shared_stores(&self) -> &[SharedStoreUse] {
        &self.store_sharing.shared_stores
    }

    /// Returns the path of the component's file, or the reference to its image in a registry.
    pub fn component(&self) -> PathBuf {
        source::within(&self.base_dir, self.manifest.spec.component.file())
    }

    /// Returns the directory that the manifest's paths are relative to.
    pub fn folder(&self) -> &Path {
        &self.base_dir
    }

    /// Returns the path of the pre-signed release, if the manifest specifies one.
    pub fn release(&self) -> Option<PathBuf> {
        Some(self.base_dir.join(self.manifest.spec.component.release()?))
    }
}

/// Deserializes the services of a manifest, with paths relative to the current directory.
fn parse_workloads(
    tree: &mut YamlNode,
    namespace: Option<&Namespace>,
) -> Result<Vec<ManifestFile>, ManifestError> {
    let namespace =
        namespace.filter(|_| tree.get("metadata").and_then(|fields| fields.get("namespace")).is_none());
    let kind = de::deserialize_node::<ManifestKindField>(tree)?.kind;
    let sharing_fields = sharing::extract_sharing_fields(tree, kind == Some(AnyManifestKind::Application));
    let mut extensions = extract_extensions(tree, kind == Some(AnyManifestKind::Application))?;
    let (application, manifests) = match kind {
        Some(AnyManifestKind::Application) => {
            let application: Application = de::deserialize_node(tree)?;
            (Some(application.metadata.name.clone()), application.services()?)
        }
        Some(AnyManifestKind::Jobs) => {
            return Err(ManifestError::new("this manifest describes jobs")
                .help("submit the jobs with `orbweave job run -f`"));
        }
        Some(AnyManifestKind::Service) | None => (None, vec![de::deserialize_node(tree)?]),
    };
    let file = |mut manifest: Manifest| {
        if let Some(namespace) = namespace {
            manifest.metadata.namespace.clone_from(namespace);
        }
        let name = manifest.metadata.name.as_str();
        let component =
            application.as_ref().and_then(|application| name.get(application.as_str().len() + 1..));
        let extensions = extensions.remove(component.unwrap_or_default()).unwrap_or_default();
        let sharing = sharing::apply_sharing_fields(&sharing_fields, application.as_ref(), &mut manifest)?;
        Ok(ManifestFile {
            manifest,
            application: application.clone(),
            base_dir: PathBuf::new(),
            store_sharing: sharing,
            extensions,
        })
    };
    manifests.into_iter().map(file).collect()
}

/// Removes the extension fields of each service. Returns them by the service's name in its application, or by
/// an empty name.
fn extract_extensions(
    tree: &mut YamlNode,
    is_application: bool,
) -> Result<BTreeMap<String, Extensions>, ManifestError> {
    let Some(spec) = tree.get_mut("spec") else { return Ok(BTreeMap::new()) };
    let extract = |name: &str, path: &str, spec: &mut YamlNode| {
        let extensions =
            Extensions::extract(spec).map_err(|error| error.with_field_prefix(path, spec.position))?;
        Ok((name.to_owned(), extensions))
    };
    if !is_application {
        return [extract("", "spec", spec)].into_iter().collect();
    }
    let components = spec.get_mut("components").into_iter().flat_map(YamlNode::entries_mut);
    components.map(|(name, spec)| extract(name, &format!("spec.components.{name}"), spec)).collect()
}

/// Deserializes the jobs of a manifest.
fn parse_jobs(tree: &YamlNode) -> Result<jobs::Jobs, ManifestError> {
    match de::deserialize_node::<ManifestKindField>(tree)?.kind {
        Some(AnyManifestKind::Service | AnyManifestKind::Application) => {
            Err(ManifestError::new("this manifest describes services, not jobs")
                .help("deploy the services with `orbweave deploy -f`"))
        }
        Some(AnyManifestKind::Jobs) | None => de::deserialize_node(tree),
    }
}

/// Parses a manifest into a tree. Fails if it is another platform's manifest or has a second document.
fn parse_document(text: &str) -> Result<YamlNode, ManifestError> {
    let (tree, next) = tree::parse_first_document(text)
        .map_err(|error| foreign::detect_foreign_manifest_leniently(text).unwrap_or(error))?;
    let foreign = if tree.scalar_text().is_some() {
        foreign::detect_non_yaml_format(text)
    } else {
        foreign::detect_foreign_manifest(&tree)
    };
    match (foreign, next) {
        (Some(error), _) => Err(error),
        (None, Some(place)) => Err(tree::second_document_error(place)),
        (None, None) => Ok(tree),
    }
}

/// Reads a manifest file, and collects warnings about likely mistakes.
fn read_manifest<T>(
    path: &Path,
    environment: Option<&Environment<'_>>,
    read: impl Fn(&mut YamlNode) -> Result<T, ManifestError>,
) -> Result<(T, Vec<ManifestError>), ManifestError> {
    let parse = |text: &str| -> Result<(T, Vec<ManifestError>), ManifestError> {
        let mut tree = parse_document(text)?;
        match environment {
            Some(environment) => {
                expand::expand_variables(&mut tree, environment)?;
                Ok((read(&mut tree)?, warnings::warnings_for_tree(&tree, false)))
            }
            None => {
                let value = read(&mut tree).map_err(|error| expand::add_expand_env_hint(error, &tree))?;
                Ok((value, warnings::warnings_for_tree(&tree, true)))
            }
        }
    };
    let (value, mut warnings) =
        read_and_parse_file(path, |text| syntax_error::parse_with_indentation_check(text, parse))?;
    warnings.iter_mut().for_each(|warning| warning.file = Some(path.to_owned()));
    Ok((value, warnings))
}

fn parent_dir(path: &Path) -> PathBuf {
    path.parent().map(Path::to_owned).unwrap_or_default()
}

/// Reads, decodes and parses a hand-written text file. Errors include its path.
fn read_and_parse_file<T>(
    path: &Path,
    parse: impl FnOnce(&str) -> Result<T, ManifestError>,
) -> Result<T, ManifestError> {
    let unreadable =
        |e| ManifestError::new(format!("cannot be read: {e}")).help("give the path of a YAML file");
    let text = read_file_or_stdin(path).map_err(unreadable).and_then(|bytes| text::decode(&bytes));
    text.and_then(|text| parse(&text)).map_err(|mut e| {
        e.file = Some(path.to_owned());
        e
    })
}

fn read_file_or_stdin(path: &Path) -> std::io::Result<Vec<u8>> {
    // Read one character more than the limit, so that the parser reports the excess size.
    let read_limit = (tree::MANIFEST_BYTES_MAX + 1) * text::BYTES_PER_CHAR_MAX;
    let mut bytes = Vec::new();
    let read_limit = u64::try_from(read_limit).unwrap_or(u64::MAX);
    if path == Path::new("-") {
        std::io::stdin().take(read_limit).read_to_end(&mut bytes)?;
    } else {
        std::fs::File::open(path)?.take(read_limit).read_to_end(&mut bytes)?;
    }
    Ok(bytes)
}
