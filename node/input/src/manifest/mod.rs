//! Parses YAML manifests into workload specifications.
//!
//! Unknown fields are errors. Each error gives the file, line, column and field, and suggests a fix.

mod allow;
mod application;
mod autoscale;
mod compat;
#[doc(hidden)]
pub mod composition;
mod confusables;
pub mod contacts;
mod containers;
mod databases;
mod de;
mod delivery;
mod error;
mod expand;
pub mod field;
mod file;
mod files;
pub(crate) mod foreign;
mod host;
mod job_types;
pub mod links;
mod messages;
mod mqtt;
mod partition;
mod plugins;
#[doc(hidden)]
pub mod program;
pub mod quantity;
mod replicas;
mod reuse;
mod routes;
mod schema;
mod secrets;
mod sharing;
mod sites;
pub(crate) mod static_files;
mod syntax_error;
mod text;
mod toml_tree;
mod tree;
mod types;
mod update;
mod uses;
mod warnings;
mod websockets;
mod workload;

#[cfg(test)]
mod tests;

/// The types of manifests. Later releases add fields and variants.
pub mod model {
    pub use super::application::Application;
    pub use super::containers::ContainerSource;
    #[doc(hidden)]
    pub use super::delivery::Messaging;
    pub use super::file::ManifestFile;
    pub use super::job_types::{Job, Jobs, JobsSpec};
    pub use super::types::Manifest;
    pub use super::uses::{StoreSource, Uses};
}

/// The values in jobs manifests.
pub mod jobs {
    #[allow(deprecated)]
    pub use super::compat::{Job, Jobs, JobsSpec};
    pub use super::job_types::{JobsKind, JobsName, MaxOutput, RETRIES_MAX, TaskNeed};
}

#[allow(deprecated)]
pub use compat::{
    Application, ContainerSource, Manifest, ManifestFile, StoreSource, Uses, read_jobs, read_jobs_with,
};
pub use containers::{Bucket, Folder, is_folder_name};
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
pub use uses::StoreServer;

use std::io::Read;
use std::path::{Path, PathBuf};
use tree::YamlNode;

/// Parses any YAML document by the rules for manifests: unknown fields are errors, and each error gives its
/// line and field.
pub fn parse_yaml<T: serde::de::DeserializeOwned>(text: &str) -> Result<T, ManifestError> {
    syntax_error::parse_with_indentation_check(text, |text| de::deserialize_node(&tree::parse(text)?))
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
    read: impl Fn(&YamlNode) -> Result<T, ManifestError>,
) -> Result<(T, Vec<ManifestError>), ManifestError> {
    let parse = |text: &str| -> Result<(T, Vec<ManifestError>), ManifestError> {
        let mut tree = parse_document(text)?;
        match environment {
            Some(environment) => {
                expand::expand_variables(&mut tree, environment)?;
                Ok((read(&tree)?, warnings::warnings_for_tree(&tree, false)))
            }
            None => {
                let value = read(&tree).map_err(|error| expand::add_expand_env_hint(error, &tree))?;
                Ok((value, warnings::warnings_for_tree(&tree, true)))
            }
        }
    };
    let (value, mut warnings) =
        read_and_parse_file(path, |text| syntax_error::parse_with_indentation_check(text, parse))?;
    warnings.iter_mut().for_each(|warning| warning.file = Some(path.to_owned()));
    Ok((value, warnings))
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

fn parent_dir(path: &Path) -> PathBuf {
    path.parent().map(Path::to_owned).unwrap_or_default()
}
