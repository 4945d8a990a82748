//! Reads the suite from disk. Each program may have a file next to it that specifies its inputs and expected
//! results. The format is described in the suite's `doc/specification.md`.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::error::Error;
use std::path::{Path, PathBuf};

/// The only proposal that works without a network, provided that no request is sent.
const HTTP: &str = "http";

/// All programs of the suite.
pub struct TestSuite {
    pub cases: Vec<TestCase>,
    pub skipped: Vec<SkippedProgram>,
}

/// A program that is skipped because it needs a capability that jobs lack.
#[derive(Serialize)]
pub struct SkippedProgram {
    pub name: String,
    pub wants: &'static str,
}

/// A program with its inputs and expected result.
pub struct TestCase {
    pub name: String,
    pub wasm: PathBuf,
    pub args: Vec<String>,
    pub env: BTreeMap<String, String>,
    pub stdin: String,
    pub proposals: Vec<String>,
    /// Directory that the program sees as `/` and may modify.
    pub root: Option<PathBuf>,
    pub expected: ProgramResult,
}

/// Magic number and version of a core module. A component has a different version.
const CORE_MODULE_HEADER: &[u8] = b"\0asm\x01\0\0\0";

impl TestCase {
    /// Returns the program's bytes, and whether they are a core module (a WASI preview 1 program).
    pub fn read(&self) -> Result<(Vec<u8>, bool), String> {
        let bytes = std::fs::read(&self.wasm).map_err(|e| e.to_string())?;
        let is_module = bytes.starts_with(CORE_MODULE_HEADER);
        Ok((bytes, is_module))
    }
}

/// Exit status and output of a program. When used as an expectation, the outputs are prefixes.
#[derive(Default)]
pub struct ProgramResult {
    pub status: i32,
    pub stdout: Vec<u8>,
    pub stderr: Vec<u8>,
}

impl ProgramResult {
    /// Describes the first difference between `actual` and this expected result, if there is one.
    pub fn find_mismatch(&self, actual: &Self) -> Option<String> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if actual.status != self.status {
            let stderr = text(&actual.stderr);
            return Some(format!(
                "exited with status {}, expected {}: {}",
                actual.status,
                self.status,
                stderr.trim()
            ));
        }
        let outputs = [(&self.stdout, &actual.stdout, "output"), (&self.stderr, &actual.stderr, "error")];
        let (expected, got, name) =
            outputs.into_iter().find(|(expected, got, _)| !got.starts_with(expected))?;
        Some(format!("standard {name} is {:?}, expected {:?}", text(got), text(expected)))
    }
}

/// A program's specification file, in either of the suite's two formats.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Specification {
    args: Vec<String>,
    env: BTreeMap<String, String>,
    root: Option<String>,
    stdout: String,
    stderr: String,
    exit_code: i32,
    proposals: Vec<String>,
    operations: Vec<Operation>,
}

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Operation {
    Run {
        #[serde(default)]
        args: Vec<String>,
        #[serde(default)]
        env: BTreeMap<String, String>,
        #[serde(default)]
        root: Option<String>,
    },
    Write {
        payload: String,
    },
    Read {
        #[serde(default)]
        id: Stream,
        payload: String,
    },
    Wait {
        #[serde(default)]
        exit_code: i32,
    },
    /// Any other operation: network requests and connections.
    #[serde(other)]
    Network,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Stream {
    #[default]
    Stdout,
    Stderr,
}

/// Returns the contents of all files under `dir`, by relative path. An empty directory maps to `None`.
pub fn files_in(dir: &Path) -> std::io::Result<BTreeMap<String, Option<Vec<u8>>>> {
    let mut files = BTreeMap::new();
    for entry in std::fs::read_dir(dir)? {
        let (entry, mut is_empty) = (entry?, true);
        let name = entry.file_name().to_string_lossy().into_owned();
        if !entry.file_type()?.is_dir() {
            files.insert(name, Some(std::fs::read(entry.path())?));
            continue;
        }
        for (inner, bytes) in files_in(&entry.path())? {
            files.insert(format!("{name}/{inner}"), bytes);
            is_empty = false;
        }
        if is_empty {
            files.insert(name, None);
        }
    }
    Ok(files)
}

/// Finds all programs under `dir` and reads their specifications.
pub fn read(dir: &Path) -> Result<TestSuite, Box<dyn Error>> {
    let mut files = Vec::new();
    collect_wasm_files(dir, &mut files).map_err(|e| format!("cannot read {}: {e}", dir.display()))?;
    files.sort();
    let mut suite = TestSuite { cases: Vec::new(), skipped: Vec::new() };
    for wasm in files {
        let path = wasm.with_extension("json");
        let specification = match std::fs::read(&path) {
            Ok(text) => serde_json::from_slice(&text).map_err(|e| format!("{}: {e}", path.display()))?,
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => Specification::default(),
            Err(e) => return Err(format!("cannot read {}: {e}", path.display()).into()),
        };
        let name = wasm.strip_prefix(dir).unwrap_or(&wasm).with_extension("").display().to_string();
        match specification.missing_capability() {
            Some(wants) => suite.skipped.push(SkippedProgram { name, wants }),
            None => suite.cases.push(specification.into_case(name, wasm)),
        }
    }
    if suite.cases.is_empty() {
        let hint = "specify a checkout of the suite's branch prod/testsuite-base, which contains the built \
             programs";
        return Err(format!("no programs found in {}: {hint}", dir.display()).into());
    }
    Ok(suite)
}

fn collect_wasm_files(dir: &Path, files: &mut Vec<PathBuf>) -> std::io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            collect_wasm_files(&entry.path(), files)?;
        } else if entry.path().extension().is_some_and(|extension| extension == "wasm") {
            files.push(entry.path());
        }
    }
    Ok(())
}

impl Specification {
    /// Returns the capability that the program needs and a job lacks, if any.
    fn missing_capability(&self) -> Option<&'static str> {
        let connects = self.operations.iter().any(|operation| matches!(operation, Operation::Network));
        (connects || self.proposals.iter().any(|proposal| proposal != HTTP)).then_some("a network")
    }

    fn into_case(self, name: String, wasm: PathBuf) -> TestCase {
        let dir = wasm.parent().map(Path::to_owned).unwrap_or_default();
        let mut case = TestCase {
            name,
            wasm,
            root: self.root.map(|root| dir.join(root)),
            args: self.args,
            env: self.env,
            stdin: String::new(),
            proposals: self.proposals,
            expected: ProgramResult {
                status: self.exit_code,
                stdout: self.stdout.into_bytes(),
                stderr: self.stderr.into_bytes(),
            },
        };
        for operation in self.operations {
            match operation {
                Operation::Run { args, env, root } => {
                    (case.args, case.env) = (args, env);
                    case.root = root.map(|root| dir.join(root));
                }
                // All input can be supplied up front, because the program reads it only when it needs it.
                Operation::Write { payload } => case.stdin += &payload,
                Operation::Read { id: Stream::Stdout, payload } => {
                    case.expected.stdout.extend(payload.bytes())
                }
                Operation::Read { id: Stream::Stderr, payload } => {
                    case.expected.stderr.extend(payload.bytes())
                }
                Operation::Wait { exit_code } => case.expected.status = exit_code,
                Operation::Network => {}
            }
        }
        case
    }
}
