//! Builds a Rust project with Cargo. The variables `CARGO` and `RUSTC` select the toolchain.

use super::tools::{self, FIX_ERRORS_ABOVE, TARGET_DIR, file_failure};
use orbweave_failure::Failure;
use serde::Deserialize;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{env, fs};
use tokio::process::Command;

const TARGET: &str = "wasm32-wasip2";
const INSTALL_RUST: &str =
    "install Rust 1.85 or later from https://rustup.rs, then run `rustup target add wasm32-wasip2`";
/// The directory where Debian's package `wasi-libc` installs the C library.
const WASI_LIBC_DIR: &str = "/usr/lib/wasm32-wasi";

/// The part of a message from Cargo that names the files that it built.
#[derive(Deserialize)]
struct Artifact {
    filenames: Vec<PathBuf>,
}

/// Builds the package and copies its component to `component`. Returns Cargo's time.
pub(super) async fn build(dir: &Path, component: &Path, is_debug: bool) -> Result<Duration, Failure> {
    let rustc = program_from("RUSTC", "rustc");
    let sysroot = find_sysroot(dir, &rustc).await?;
    let mut cargo = Command::new(program_from("CARGO", "cargo"));
    cargo.current_dir(dir).args(["build", "--target", TARGET, "--message-format=json-render-diagnostics"]);
    // In a shared directory, Cargo would take one project's output for that of another with the same package name.
    cargo.env("CARGO_TARGET_DIR", dir.join(TARGET_DIR)).env("CARGO_BUILD_BUILD_DIR", dir.join(TARGET_DIR));
    cargo.args((!is_debug).then_some("--release"));
    if !sysroot.join("lib/rustlib").join(TARGET).is_dir() {
        build_std_from_source(&mut cargo, dir, &sysroot).await?;
    }
    let started = Instant::now();
    let messages = tools::read(&mut cargo, INSTALL_RUST, FIX_ERRORS_ABOVE).await?;
    let duration = started.elapsed();

    let artifacts = messages.lines().filter_map(|line| serde_json::from_str::<Artifact>(line).ok());
    let files = artifacts.flat_map(|artifact| artifact.filenames);
    // Cargo leaves the outputs of dependencies in `deps`.
    let is_dependency = |file: &Path| file.parent().is_some_and(|parent| parent.ends_with("deps"));
    let built: Vec<PathBuf> =
        files.filter(|file| file.extension() == Some(OsStr::new("wasm")) && !is_dependency(file)).collect();
    let [built] = built.as_slice() else {
        return Err(Failure::new(format!("cargo built {} components instead of one", built.len()))
            .fix("give the package either one binary, or a library with `crate-type = [\"cdylib\"]`"));
    };
    fs::copy(built, component).map_err(|e| file_failure("write", component, &e))?;
    Ok(duration)
}

/// Configures Cargo for a distribution's compiler that has the standard library only as source, as on
/// Debian 12. Fails with the missing part if that is not possible.
async fn build_std_from_source(cargo: &mut Command, dir: &Path, sysroot: &Path) -> Result<(), Failure> {
    let lacks_target = |fix: &str| {
        Failure::new(format!("the Rust toolchain in {} lacks the target {TARGET}", sysroot.display()))
            .fix(fix)
    };
    if sysroot != Path::new("/usr") {
        return Err(lacks_target(
            "run `rustup target add wasm32-wasip2`, or select another toolchain with CARGO and RUSTC",
        ));
    }
    let has_sources = sysroot.join("lib/rustlib/src/rust/library/std").is_dir();
    let has_libc = Path::new(WASI_LIBC_DIR).join("libc.a").is_file();
    let path = env::var_os("PATH").unwrap_or_default();
    let Some(wasm_ld) = find_program(env::split_paths(&path), "wasm-ld").filter(|_| has_sources && has_libc)
    else {
        return Err(lacks_target(&format!(
            "on Debian 12, run `apt-get install rustc-web rust-web-src lld-19 wasi-libc`; elsewhere, {INSTALL_RUST}"
        )));
    };
    // Some distributions omit the linker for components. That of any other toolchain works too.
    let other_sysroot = find_sysroot(dir, OsStr::new("rustc")).await.ok();
    let sysroots = [sysroot].into_iter().chain(other_sysroot.as_deref());
    let hosts = sysroots.flat_map(|sysroot| fs::read_dir(sysroot.join("lib/rustlib"))).flatten().flatten();
    let dirs = hosts.map(|host| host.path().join("bin")).chain(env::split_paths(&path));
    let linker = find_program(dirs, "wasm-component-ld").ok_or_else(|| {
        Failure::new("the Rust toolchain lacks the linker wasm-component-ld").fix(
            "run `cargo install --locked wasm-component-ld@0.5.30`, and add Cargo's bin directory to PATH",
        )
    })?;

    let inherited = env::var("RUSTFLAGS").unwrap_or_default();
    let mut flags: Vec<String> = inherited.split_whitespace().map(str::to_owned).collect();
    flags.extend([
        format!("-Clinker={}", linker.display()),
        format!("-Clink-arg=--wasm-ld-path={}", wasm_ld.display()),
        "-Clink-self-contained=no".to_owned(),
        format!("-L{WASI_LIBC_DIR}"),
    ]);
    if dir.join("src/main.rs").exists() {
        flags.push(format!("-Clink-arg={WASI_LIBC_DIR}/crt1-command.o"));
    }
    cargo.arg("-Zbuild-std=std,panic_abort").env("RUSTC_BOOTSTRAP", "1");
    cargo.env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"));
    Ok(())
}

fn program_from(variable: &str, default: &str) -> OsString {
    env::var_os(variable).filter(|program| !program.is_empty()).unwrap_or_else(|| default.into())
}

/// Returns the toolchain's directory. It depends on `dir` if the project has a `rust-toolchain.toml`.
async fn find_sysroot(dir: &Path, rustc: &OsStr) -> Result<PathBuf, Failure> {
    let mut command = Command::new(rustc);
    command.current_dir(dir).args(["--print", "sysroot"]);
    Ok(PathBuf::from(tools::read(&mut command, INSTALL_RUST, INSTALL_RUST).await?.trim_end()))
}

/// Finds `name` in the first directory that has it, or else its highest version there, such as `name-19`.
fn find_program(dirs: impl IntoIterator<Item = PathBuf>, name: &str) -> Option<PathBuf> {
    let version = |entry: fs::DirEntry| {
        let version = match entry.file_name().to_str()?.strip_prefix(name)? {
            "" => u32::MAX,
            suffix => suffix.strip_prefix('-')?.parse().ok()?,
        };
        Some((version, entry.path()))
    };
    let newest = |dir: PathBuf| fs::read_dir(dir).ok()?.flatten().filter_map(version).max();
    dirs.into_iter().find_map(newest).map(|(_, path)| path)
}
