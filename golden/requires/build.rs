//! Rebuilds the macro, and so the tests that use it, when a requirement may have been installed or removed.

use std::env;

fn main() {
    println!("cargo::rerun-if-env-changed=CI");
    if env::var_os("CI").is_some() {
        return;
    }
    for variable in ["PATH", "USER", "ORBWEAVE_CHROMIUM", "ORBWEAVE_TOOLCHAINS"] {
        println!("cargo::rerun-if-env-changed={variable}");
    }
    // Cargo treats a missing path as changed. The build's own output is on the PATH of some developers.
    let output = std::path::PathBuf::from(env::var_os("OUT_DIR").unwrap_or_default());
    let search_path = env::var_os("PATH").unwrap_or_default();
    for path in env::split_paths(&search_path).chain(["/var/lib/dpkg/status".into()]) {
        if path.is_absolute() && path.exists() && !output.starts_with(&path) {
            println!("cargo::rerun-if-changed={}", path.display());
        }
    }
}
