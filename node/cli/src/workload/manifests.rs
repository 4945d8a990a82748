//! Reads manifests for commands. Variables come from the process environment, and warnings go to standard
//! error.

use crate::output;
use orbweave_failure::Failure;
use orbweave_input::manifest::jobs::{Jobs, OutputDirs};
use orbweave_input::manifest::{self, Environment, ManifestError, ManifestFile};
use std::path::{Path, PathBuf};

/// Reads the workloads of a manifest.
pub fn read_workloads(path: &Path, expand_env: bool) -> Result<Vec<ManifestFile>, Failure> {
    let (files, warnings) = ManifestFile::read_with(path, env_var_lookup(expand_env))?;
    print_warnings(&warnings);
    Ok(files)
}

/// Reads the jobs of a manifest. Returns them with their `outputDir` fields, and with the directory that their
/// paths are relative to.
pub fn read_jobs_and_output_dirs(
    path: &Path,
    expand_env: bool,
) -> Result<(Jobs, OutputDirs, PathBuf), Failure> {
    let (jobs, output_dirs, base_dir, warnings) =
        manifest::read_jobs_and_output_dirs(path, env_var_lookup(expand_env))?;
    print_warnings(&warnings);
    Ok((jobs, output_dirs, base_dir))
}

fn env_var_lookup(expand_env: bool) -> Option<&'static Environment<'static>> {
    expand_env.then_some(&|name: &str| std::env::var_os(name))
}

fn print_warnings(warnings: &[ManifestError]) {
    warnings.iter().for_each(|warning| output::warn(&warning.to_string()));
}
