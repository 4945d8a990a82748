//! Projects: directories with a manifest and the source of its component. Implements `orbweave build`.

mod javascript;
mod new;
mod output_tail;
mod python;
mod rust;
mod templates;
mod tools;

pub(crate) use new::run_new;
pub(crate) use output_tail::OutputTail;

use crate::args::project::BuildArgs;
use crate::output;
use orbweave_failure::Failure;
use orbweave_input::manifest::model::{Jobs, ManifestFile, Uses};
use orbweave_input::manifest::{self, FileSource};
use orbweave_platform::{SignalKind, signal};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tools::{TARGET_DIR, file_failure};

/// File name of a project's manifest.
const MANIFEST: &str = "orbweave.yaml";
/// Directories that tools write. Hidden directories are not sources either.
const GENERATED_DIRS: [&str; 3] = ["node_modules", "__pycache__", "venv"];
/// Maximum number of files and directories among a project's sources.
const SOURCES_MAX: usize = 100_000;
/// Interval between attempts to lock a project that another command is building.
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A directory with `orbweave.yaml` and the source of the one component that is built there.
#[derive(Debug, Clone)]
pub(crate) struct Project {
    /// An absolute path without symbolic links.
    dir: PathBuf,
    toolchain: Toolchain,
    component: PathBuf,
    is_job: bool,
    /// Other files and directories that the manifest names: bundled files and the input of jobs.
    data: Vec<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Toolchain {
    Rust,
    Python,
    JavaScript,
}

/// Runs `orbweave build`.
pub(crate) async fn run_build(args: BuildArgs) -> Result<(), Failure> {
    let project = Project::open(&args.project)?;
    if args.debug && project.toolchain != Toolchain::Rust {
        return Err(Failure::new("--debug applies only to Rust projects").fix("run the command without it"));
    }
    // The toolchain has its own process group, so signals reach it only by cancelling the build.
    let listen = |kind| signal(kind).map_err(|e| Failure::new(format!("cannot handle signals: {e}")));
    let (mut interrupt, mut terminate, mut hangup) =
        (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?, listen(SignalKind::hangup())?);
    let duration = tokio::select! {
        result = project.build(args.debug) => result?,
        _ = interrupt.recv() => return Err(Failure::only_code(130)),
        _ = terminate.recv() => return Err(Failure::only_code(143)),
        _ = hangup.recv() => return Err(Failure::only_code(129)),
    };
    let component = project.component_path();
    let size = fs::metadata(&component).map_err(|e| file_failure("read", &component, &e))?.len();
    let current = std::env::current_dir().unwrap_or_default();
    let shown = component.strip_prefix(current).unwrap_or(&component).display();
    output::print(&format!("Built {shown} ({}) in {:.1} s\n", output::bytes(size), duration.as_secs_f64()))
}

impl Project {
    /// Reads the manifest in `dir` and detects the toolchain. Open the project again after its manifest changes.
    pub(crate) fn open(dir: &Path) -> Result<Self, Failure> {
        if !dir.join(MANIFEST).is_file() {
            return Err(Failure::new(format!("{} does not exist", dir.join(MANIFEST).display())).fix(
                "change to a project's directory, or create one with `orbweave new NAME --lang LANGUAGE`",
            ));
        }
        let dir = dir.canonicalize().map_err(|e| file_failure("read", dir, &e))?;
        let path = dir.join(MANIFEST);
        let (mut components, mut data) = (BTreeSet::new(), Vec::new());
        let is_job = describes_jobs(&path);
        if is_job {
            for job in Jobs::read(&path, None)?.0.spec.jobs.into_values() {
                data.extend(
                    bundled_files(&job.uses).chain(&job.input).chain(&job.lines).map(|p| dir.join(p)),
                );
                components.insert(dir.join(job.component));
            }
        } else {
            for file in ManifestFile::read(&path)? {
                data.extend(bundled_files(&file.manifest.spec.uses).map(|path| dir.join(path)));
                components.insert(dir.join(file.manifest.spec.component.file()));
            }
        }
        // Only files in `target` are ever overwritten. Other components were built elsewhere.
        let is_built_here = |path: &PathBuf| path.parent() == Some(dir.join(TARGET_DIR).as_path());
        let built: Vec<PathBuf> = components.into_iter().filter(is_built_here).collect();
        let [component] = <[PathBuf; 1]>::try_from(built).map_err(|built| {
            Failure::new(format!("{} names {} components in {TARGET_DIR}/", path.display(), built.len()))
                .fix("a project builds one component: name it as `component: target/NAME.wasm`")
        })?;
        Ok(Self { toolchain: detect_toolchain(&dir)?, dir, component, is_job, data })
    }

    /// Returns the absolute path of `orbweave.yaml`.
    pub(crate) fn manifest_path(&self) -> PathBuf {
        self.dir.join(MANIFEST)
    }

    /// Returns the absolute path of the component that [`Self::build`] writes.
    pub(crate) fn component_path(&self) -> PathBuf {
        self.component.clone()
    }

    /// Returns whether the manifest describes jobs instead of services.
    pub(crate) fn is_job(&self) -> bool {
        self.is_job
    }

    /// Returns the manifest, the files that it names, and the project's other files, in order. Leaves out
    /// hidden files, editors' backups, the output of tools, and dependencies outside the project.
    pub(crate) fn source_files(&self) -> Result<Vec<PathBuf>, Failure> {
        let (mut files, mut visited_dirs) = (BTreeSet::new(), BTreeSet::from([self.dir.join(TARGET_DIR)]));
        let mut pending = self.data.clone();
        pending.extend([self.dir.clone(), self.dir.join(".cargo")]);
        while let Some(path) = pending.pop() {
            if pending.len() + files.len() + visited_dirs.len() > SOURCES_MAX {
                return Err(Failure::new(format!(
                    "{} has more than {SOURCES_MAX} files",
                    self.dir.display()
                ))
                .fix("move the files that the build does not need out of the project"));
            }
            if path.is_file() {
                files.insert(path);
            } else if path.canonicalize().is_ok_and(|real| visited_dirs.insert(real)) {
                // A directory may be deleted while it is listed.
                let entries = fs::read_dir(&path).into_iter().flatten().flatten();
                let sources = entries.filter(|entry| is_source_name(&entry.file_name().to_string_lossy()));
                pending.extend(sources.map(|entry| entry.path()));
            }
        }
        Ok(files.into_iter().collect())
    }

    /// Installs missing tools and builds the component. Returns the toolchain's time, without installation.
    ///
    /// The toolchain writes to standard error, and is killed if the future is dropped. Signals from the
    /// terminal do not reach it. A failed build leaves the previous component. `is_debug` affects only Rust.
    pub(crate) async fn build(&self, is_debug: bool) -> Result<Duration, Failure> {
        let _lock = self.lock().await?;
        let partial = self.dir.join(TARGET_DIR).join(".partial.wasm");
        let duration = match self.toolchain {
            Toolchain::Rust => rust::build(&self.dir, &partial, is_debug).await?,
            Toolchain::Python => python::build(&self.dir, &partial).await?,
            Toolchain::JavaScript => javascript::build(&self.dir, &partial).await?,
        };
        fs::rename(&partial, &self.component).map_err(|e| file_failure("write", &self.component, &e))?;
        Ok(duration)
    }

    /// Waits until no other command builds this project. The lock lasts until the file is dropped.
    async fn lock(&self) -> Result<fs::File, Failure> {
        let target = self.dir.join(TARGET_DIR);
        fs::create_dir_all(&target).map_err(|e| file_failure("create", &target, &e))?;
        let path = target.join(".build.lock");
        let file = fs::File::create(&path).map_err(|e| file_failure("create", &path, &e))?;
        // A file system without locks gives another error, which does not prevent the build.
        let is_busy = || matches!(file.try_lock(), Err(fs::TryLockError::WouldBlock));
        if is_busy() {
            output::note("Waiting for another build of this project");
            while is_busy() {
                tokio::time::sleep(LOCK_RETRY_INTERVAL).await;
            }
        }
        Ok(file)
    }
}

/// Returns whether the manifest's `kind` is `Jobs`, even if other fields are wrong.
fn describes_jobs(path: &Path) -> bool {
    #[derive(serde::Deserialize)]
    struct Kind {
        kind: String,
    }
    let text = fs::read(path).ok().and_then(|bytes| manifest::decode(&bytes).ok());
    text.is_some_and(|text| manifest::parse_yaml::<Kind>(&text).is_ok_and(|manifest| manifest.kind == "Jobs"))
}

fn bundled_files(uses: &Uses) -> impl Iterator<Item = &PathBuf> {
    let files = uses.files.values().filter_map(|source| match source {
        FileSource::Asset(path) => Some(path),
        FileSource::Scratch(_) => None,
    });
    files.chain(uses.migrations().map(|(_, dir)| dir))
}

fn detect_toolchain(dir: &Path) -> Result<Toolchain, Failure> {
    let markers = [
        ("Cargo.toml", Toolchain::Rust),
        ("requirements.txt", Toolchain::Python),
        ("package.json", Toolchain::JavaScript),
    ];
    let found = markers.into_iter().find(|(file, _)| dir.join(file).is_file());
    found.map(|(_, toolchain)| toolchain).ok_or_else(|| {
        Failure::new(format!("{} has no Cargo.toml, requirements.txt or package.json", dir.display()))
            .fix("build a component in another language with its own tools, then run `orbweave deploy -f`")
    })
}

fn is_source_name(name: &str) -> bool {
    !name.starts_with(['.', '#']) && !name.ends_with('~') && !GENERATED_DIRS.contains(&name)
}
