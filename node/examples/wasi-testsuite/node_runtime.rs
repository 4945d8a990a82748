//! Runs a program the way a node runs a job: with the same runtime, and with the adapter that `job run`
//! applies.

use crate::RUN_TIME_MAX;
use crate::suite::{ProgramResult, TestCase, files_in};
use orbweave_model::{Hash, Wall};
use orbweave_node::component::{self, registry::PlainHttp};
use orbweave_trust::{
    Authority, Component, Genesis, Grant, Release, ReleaseStatement, Roles, RollbackGuard, SecretKey, Strict,
};
use orbweave_wasm::{
    FileSpace, Files, HostBindings, InstanceLimits, Mounts, Program, Runtime, RuntimeConfig, pack_files,
};
use sha2::{Digest, Sha256};
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

const NOW: Wall = Wall(1_800_000_000_000);
const OUTPUT_BYTES_MAX: usize = 16 << 20;
const LIMITS: InstanceLimits =
    InstanceLimits { memory_bytes: 128 << 20, call_time: RUN_TIME_MAX, concurrent: 1 };

const SCRATCH_BYTES_MAX: u64 = 1 << 30;

/// The runtime that a node uses, set up to run test cases.
pub struct NodeRuntime {
    runtime: Arc<Runtime>,
    files: Arc<FileSpace>,
    // Declared last, so that the directory is removed after the runtime is dropped.
    _cache: tempfile::TempDir,
}

impl NodeRuntime {
    pub fn new() -> Result<Self, Box<dyn Error>> {
        let cache = tempfile::tempdir()?;
        let runtime = Runtime::new(RuntimeConfig {
            cache_dir: cache.path().to_owned(),
            mac_key: [7; 32],
            compiler: std::env::current_exe()?,
            compile_memory_bytes: 2 << 30,
            compile_time: Duration::from_secs(300),
            instances_max: 4,
        })?;
        let files = Arc::new(FileSpace::new(cache.path().join("files"), SCRATCH_BYTES_MAX));
        Ok(Self { runtime, files, _cache: cache })
    }

    pub async fn run(&self, case: &TestCase) -> Result<ProgramResult, String> {
        let read = component::Component::read(&case.wasm, &PlainHttp::default()).await;
        let mut bytes = read.map_err(|e| e.to_string())?.bytes.to_vec();
        let mut bindings = HostBindings::default();
        if let Some(root) = &case.root {
            let files = files_in(root).map_err(|e| e.to_string())?;
            bytes = pack_files(&bytes, files).map_err(|e| e.to_string())?;
            bindings.providers.files = Some(Arc::new(ScratchRoot::new(&self.files)));
        }
        let loaded = self.runtime.load(&verified_component(bytes)).await.map_err(|e| e.to_string())?;
        let service = self.runtime.start_with(&loaded, LIMITS, Vec::new(), Arc::new(|_| {}), bindings);
        let name = case.wasm.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let program = Program {
            args: [name].into_iter().chain(case.args.iter().cloned()).collect(),
            env: case.env.clone().into_iter().collect(),
            stdin: case.stdin.clone().into(),
            output_max: OUTPUT_BYTES_MAX,
        };
        let result = service.map_err(|e| e.to_string())?.run(program, RUN_TIME_MAX).await;
        let result = result.map_err(|e| e.to_string())?;
        Ok(ProgramResult {
            status: result.status,
            stdout: result.stdout.into(),
            stderr: result.stderr.into(),
        })
    }
}

/// A scratch directory mounted at `/`, initialized with the files packed into the program.
struct ScratchRoot(Arc<Mounts>, Arc<FileSpace>);

impl ScratchRoot {
    fn new(space: &Arc<FileSpace>) -> Self {
        let mut mounts = Mounts::default();
        (mounts.scratch, mounts.assets) = (vec!["/".to_owned()], vec!["/".to_owned()]);
        mounts.scratch_bytes_max = SCRATCH_BYTES_MAX;
        Self(Arc::new(mounts), Arc::clone(space))
    }
}

impl Files for ScratchRoot {
    fn mounts(&self) -> Arc<Mounts> {
        Arc::clone(&self.0)
    }

    fn space(&self) -> Arc<FileSpace> {
        Arc::clone(&self.1)
    }
}

/// Wraps `wasm` in a signed and verified release, because the runtime loads only verified components.
fn verified_component(wasm: Vec<u8>) -> Component {
    let (root, publisher) = (SecretKey::from_bytes([1; 32]), SecretKey::from_bytes([2; 32]));
    let genesis = Genesis {
        name: "wasi-testsuite".into(),
        roots: vec![root.public()],
        threshold: 1,
        grants: vec![Grant { key: publisher.public(), roles: Roles::PUBLISH }],
        partition_max_ms: 3_600_000,
        created: NOW,
        salt: [3; 16],
    };
    let (mesh, genesis) = Genesis::verify(&genesis.sign(&[&root]), None, &Strict).expect("a mesh");
    let statement = ReleaseStatement {
        name: "program".into(),
        version: "1.0.0".into(),
        blake3: Hash::of(&wasm),
        sha256: Sha256::digest(&wasm).into(),
        size: wasm.len() as u64,
        imports: Vec::new(),
        exports: Vec::new(),
        publisher: publisher.public(),
        not_before: NOW,
        expires: NOW + Duration::from_secs(3600),
        sequence: 1,
        mesh: None,
    };
    let (authority, guard) = (Authority::new(mesh, genesis), RollbackGuard::new());
    let release = Release::verify(&statement.sign(&publisher), &authority, &guard, NOW, &Strict);
    release.expect("a release").check_component(wasm).expect("its component")
}
