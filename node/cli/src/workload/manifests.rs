//! Manifests as commands read them: variables come from the command's environment, and remarks go to
//! standard error.

use crate::output;
use orbweave_failure::Failure;
use orbweave_input::manifest::jobs::Jobs;
use orbweave_input::manifest::{self, Environment, ManifestError, ManifestFile};
use std::path::{Path, PathBuf};

/// The workloads of a manifest.
pub fn workloads(path: &Path, expand_env: bool) -> Result<Vec<ManifestFile>, Failure> {
    let (files, remarks) = ManifestFile::read_with(path, environment(expand_env))?;
    warn(&remarks);
    Ok(files)
}

/// The jobs of a manifest, and the folder that their paths are relative to.
pub fn jobs(path: &Path, expand_env: bool) -> Result<(Jobs, PathBuf), Failure> {
    let (jobs, folder, remarks) = manifest::read_jobs_with(path, environment(expand_env))?;
    warn(&remarks);
    Ok((jobs, folder))
}

fn environment(expand_env: bool) -> Option<&'static Environment<'static>> {
    expand_env.then_some(&|name: &str| std::env::var_os(name))
}

fn warn(remarks: &[ManifestError]) {
    remarks.iter().for_each(|remark| output::warn(&remark.to_string()));
}
