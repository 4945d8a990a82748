//! Reads manifests for commands. Variables come from the process environment, and warnings go to standard
//! error.

use crate::client::is_isolated;
use crate::output;
use orbweave_api::Client;
use orbweave_failure::Failure;
use orbweave_input::manifest::model::{Jobs, ManifestFile};
use orbweave_input::manifest::{Environment, ManifestError};
use std::path::{Path, PathBuf};

/// Reads the workloads of a manifest.
pub async fn read_workloads(
    client: &Client,
    path: &Path,
    expand_env: bool,
) -> Result<Vec<ManifestFile>, Failure> {
    let (mut files, warnings) =
        ManifestFile::read_with(path, env_var_lookup(expand_env), client.namespace())?;
    print_warnings(&warnings);
    let stated = files.first().map(|file| file.manifest.metadata.namespace.clone()).unwrap_or_default();
    let is_isolated = is_isolated(client, stated.as_str()).await?;
    let owner = if is_isolated { stated.clone() } else { Default::default() };
    if let Some(selected) = client.namespace().filter(|selected| **selected != owner) {
        return Err(Failure::new(format!(
            "{} states the namespace {stated}, but {selected} is selected",
            path.display()
        ))
        .fix(format!("remove `metadata.namespace`, or pass -n {owner}")));
    }
    for file in files.iter_mut().filter(|_| is_isolated) {
        file.isolate()
            .map_err(|error| Failure::new(error).fix("shorten the name, which includes its namespace"))?;
    }
    Ok(files)
}

/// Reads the jobs of a manifest. Also returns the directory that their paths are relative to.
pub fn read_jobs(path: &Path, expand_env: bool) -> Result<(Jobs, PathBuf), Failure> {
    let (jobs, base_dir, warnings) = Jobs::read(path, env_var_lookup(expand_env))?;
    print_warnings(&warnings);
    Ok((jobs, base_dir))
}

fn env_var_lookup(expand_env: bool) -> Option<&'static Environment<'static>> {
    expand_env.then_some(&|name: &str| std::env::var_os(name))
}

fn print_warnings(warnings: &[ManifestError]) {
    warnings.iter().for_each(|warning| output::warn(&warning.to_string()));
}
