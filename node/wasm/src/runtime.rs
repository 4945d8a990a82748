//! The runtime, which compiles verified components and starts them as services.

use crate::cache::CacheDirs;
use crate::compile::loaded::{CodeInUse, Loaded, deserialize_component};
use crate::compile::loader::{CodeLoader, LoadRequest, Unit, run_blocking};
use crate::compile::project::ProjectLoader;
use crate::compile::split::library_name;
use crate::component::exports::ExportTable;
use crate::component::outline::ComponentSummary;
use crate::component::{imports, release_candidate};
use crate::config::{InstanceLimits, RuntimeConfig};
use crate::cpu::fair::FairThreadPool;
use crate::cpu::ticker::EpochTicker;
use crate::error::{LoadError, RuntimeError, StartError};
use crate::files::PackedAssets;
use crate::host::bindings::{HostBindings, Surroundings};
use crate::host::engines::{EngineWithLinker, WasmtimeEngines};
use crate::host::{linker, links, stubs};
use crate::instance::memory::NodeMemory;
use crate::instance::shared::RuntimeResources;
use crate::instance::sockets;
use crate::limit;
use crate::service::{Service, ServiceInputs};
use crate::stdio::log::LogSink;
use orbweave_model::Hash;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use wasmtime::ResourcesRequired;

/// Domain separation string that distinguishes cache keys from all other BLAKE3 hashes.
const CACHE_KEY_CONTEXT: &str = "orbweave 2026 compiled component cache key v1";
/// Interval at which `Runtime::finish` checks whether all guests have exited.
const GUEST_EXIT_POLL_INTERVAL: Duration = Duration::from_millis(10);
const WASM_PAGE_BYTES: u64 = 64 * 1024;

/// The WebAssembly runtime of a node, which loads components and starts them as services. It may be created
/// inside or outside a tokio runtime, but calls to guests require a tokio runtime.
pub struct Runtime {
    engines: WasmtimeEngines,
    loader: CodeLoader,
    /// The directory of the project, if this is the temporary node of `orbweave dev`.
    project: OnceLock<PathBuf>,
    code_in_use: CodeInUse,
    concurrent_instances_max: u32,
    resources: Arc<RuntimeResources>,
}

impl Runtime {
    /// Creates a runtime and starts its threads: one for the epoch ticker, and one per core for CPU-heavy
    /// guests.
    pub fn new(config: RuntimeConfig) -> Result<Arc<Self>, RuntimeError> {
        let store = CacheDirs::with_private_dir_only(&config)
            .map_err(|source| RuntimeError::Cache { path: config.cache_dir.clone(), source })?;
        Self::with_cache_dirs(config, store)
    }

    /// Like [`Runtime::new`], but caches compiled components in the shared directory `dir`. All of a user's
    /// nodes on one machine share this directory, so each component is compiled once.
    ///
    /// If `dir` is `None`, unusable or writable by other users, the runtime falls back to its own
    /// `cache_dir`. If `cache_dir` cannot be created either, nothing is cached. The reason is logged.
    pub fn with_shared_cache(config: RuntimeConfig, dir: Option<PathBuf>) -> Result<Arc<Self>, RuntimeError> {
        let store = CacheDirs::with_shared_dir(&config, dir);
        Self::with_cache_dirs(config, store)
    }

    fn with_cache_dirs(config: RuntimeConfig, cache_dirs: CacheDirs) -> Result<Arc<Self>, RuntimeError> {
        let engine_error = |e: wasmtime::Error| RuntimeError::Engine(format!("{e:#}"));
        let hosts = WasmtimeEngines::new(config.instances_max).map_err(engine_error)?;
        let instances = hosts.non_concurrent_engine().pool_size.instance_count;
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Ok(Arc::new(Self {
            loader: CodeLoader::new(config, cache_dirs),
            project: OnceLock::new(),
            code_in_use: CodeInUse::default(),
            concurrent_instances_max: instances,
            resources: Arc::new(RuntimeResources {
                instance_permits: Semaphore::new(instances as usize),
                instance_pools: Default::default(),
                memory: Arc::new(NodeMemory::unlimited()),
                socket_permits: sockets::new_socket_semaphore(),
                guest_thread_pool: FairThreadPool::start(cores).map_err(RuntimeError::Thread)?,
                epoch_ticker: EpochTicker::start(&hosts.non_concurrent_engine().engine)
                    .map_err(RuntimeError::Thread)?,
            }),
            engines: hosts,
        }))
    }

    /// Limits the memory of all guests together. Each service can still use its own limit.
    #[doc(hidden)]
    pub fn limit_memory(&self, bytes: u64) {
        self.resources.memory.set_limit(bytes);
    }

    /// Treats components as builds of the project in `dir`, and compiles only their changed parts. Only the first
    /// call has an effect.
    #[doc(hidden)]
    pub fn compile_for_project(&self, dir: PathBuf) {
        self.project.get_or_init(|| dir);
    }

    /// Returns how often calls have had to wait for memory, or have failed for lack of it.
    #[doc(hidden)]
    pub fn memory_shortage_count(&self) -> u64 {
        self.resources.memory.shortage_count()
    }

    /// Loads a verified component from the cache, or compiles it in a child process.
    pub async fn load(&self, component: &orbweave_trust::Component) -> Result<Loaded, LoadError> {
        let start = Instant::now();
        let statement = component.release().statement();
        let hash = statement.blake3;
        let outline = ComponentSummary::parse(component.bytes())
            .map_err(|e| LoadError::Invalid { component: hash, why: e.to_string() })?;
        let host = self
            .engines
            .get_or_create(outline.needs_concurrency, &self.resources.epoch_ticker)
            .map_err(|why| LoadError::Compiler { component: hash, why })?;
        let assets = outline.assets.clone().map(|location| PackedAssets::new(component, location));
        // The code is compiled without the trailing assets, and is cached under the hash of that part alone.
        let mut code = hash;
        if let Some(packed) = assets.clone() {
            code = run_blocking(hash, move || Hash::of(packed.bytes_without_assets())).await?;
        }
        let mut wasm = assets.as_ref().map_or(component.bytes(), PackedAssets::bytes_without_assets);
        let renamed;
        if !outline.release_candidate_hyphens.is_empty() {
            let bytes = release_candidate::rename(wasm, &outline.release_candidate_hyphens);
            (code, renamed) = run_blocking(hash, move || (Hash::of(&bytes), bytes)).await?;
            wasm = &renamed;
        }
        let project = self.project.get().map(|dir| {
            let engine = (&host.engine, host.compatibility_hash, outline.needs_concurrency);
            ProjectLoader::new(&self.loader, engine, dir, &statement.name)
        });
        let cache_key =
            project.as_ref().map_or_else(|| code_cache_key(&code, host), |of| of.cache_key(&code));
        self.loader.cache_dirs().record_cache_key(hash, cache_key);
        let (code, from_cache) = match self.code_in_use.get(&cache_key) {
            Some(code) => (code, true),
            None => {
                let request = LoadRequest { cache_key, component_hash: hash, wasm, unit: Unit::Component };
                let engine = host.engine.clone();
                let (code, from_cache) = match project {
                    Some(project) => Box::pin(project.load(request)).await?,
                    None => {
                        self.loader.load(request, move |code| deserialize_component(&engine, code)).await?
                    }
                };
                (self.code_in_use.share(cache_key, code), from_cache)
            }
        };
        let (name, compile_time, outline) = (statement.name.clone(), start.elapsed(), Arc::new(outline));
        Ok(Loaded {
            code,
            release_name: name,
            component_summary: outline,
            assets,
            hash,
            from_cache,
            compile_time,
        })
    }

    /// Waits until no guest is running, and releases idle instances. This method polls, because acquiring all
    /// instance permits would block calls that are still waiting for a permit.
    pub async fn finish(&self) {
        loop {
            self.resources.instance_pools.evict_all();
            if self.resources.instance_permits.available_permits() >= self.concurrent_instances_max as usize {
                return;
            }
            tokio::time::sleep(GUEST_EXIT_POLL_INTERVAL).await;
        }
    }

    /// Marks the cached machine code of the `live` components as used, and removes cached code that no node
    /// has used for `unused_for`. Blocks on file I/O.
    #[doc(hidden)]
    pub fn prune_code_cache(&self, live: &BTreeSet<Hash>, unused_for: Duration) {
        self.code_in_use.forget_unused();
        self.loader.cache_dirs().remove_unused_entries(live, unused_for);
    }

    /// Starts a loaded component as a service, by linking it to the interfaces that this host grants.
    /// Instances are created per call.
    pub fn start(
        self: &Arc<Self>,
        loaded: &Loaded,
        limits: InstanceLimits,
        env: Vec<(String, String)>,
        logs: LogSink,
    ) -> Result<Service, StartError> {
        self.start_in(loaded, limits, env, logs, Surroundings::default())
    }

    /// Starts a component like [`Runtime::start`], and also gives it the links to other workloads and the
    /// slot store in `surroundings`.
    pub fn start_in(
        self: &Arc<Self>,
        loaded: &Loaded,
        limits: InstanceLimits,
        env: Vec<(String, String)>,
        logs: LogSink,
        surroundings: Surroundings<'_>,
    ) -> Result<Service, StartError> {
        self.start_with(loaded, limits, env, logs, surroundings.into())
    }

    /// Starts a component like [`Runtime::start`], and also gives it the links, slot store, message transport
    /// and providers in `bindings`.
    pub fn start_with(
        self: &Arc<Self>,
        loaded: &Loaded,
        limits: InstanceLimits,
        env: Vec<(String, String)>,
        logs: LogSink,
        bindings: HostBindings<'_>,
    ) -> Result<Service, StartError> {
        let component = loaded.release_name.clone();
        let missing = linker::describe_missing_imports(&loaded.component_summary.imports, &bindings);
        let stubbed = linker::stubbed_imports(&loaded.component_summary.imports, &bindings);
        let sql_imports = linker::sql_imports_to_stub(&loaded.component_summary.imports, &bindings);
        let HostBindings { links, data, messaging, providers, .. } = bindings;
        if !missing.is_empty() {
            return Err(StartError::MissingImports {
                component,
                missing,
                granted: imports::format_provided_packages(),
            });
        }
        check_component_fits_limits(loaded.code.needs.as_ref(), &limits)
            .map_err(|why| StartError::Limits { component: component.clone(), why })?;
        let link =
            |e: wasmtime::Error| StartError::Link { component: component.clone(), why: format!("{e:#}") };
        let host = self
            .engines
            .get_or_create(loaded.component_summary.needs_concurrency, &self.resources.epoch_ticker)
            .map_err(|e| link(wasmtime::Error::msg(e)))?;
        let mut linker = Cow::Borrowed(&host.linker);
        for (index, library) in loaded.code.libraries.iter().enumerate() {
            linker.to_mut().root().module(&library_name(index), library).map_err(link)?;
        }
        if crate::host::keyvalue::imports_spin_get_many(&loaded.code.component, &host.engine) {
            crate::host::keyvalue::link_spin_get_many(linker.to_mut()).map_err(link)?;
        }
        let component_code = &loaded.code.component;
        let link_with = |stubbed: &BTreeSet<String>| {
            let mut linker = Cow::Borrowed(&*linker);
            if !stubbed.is_empty() {
                stubs::link_stubs(linker.to_mut(), component_code, &host.engine, stubbed)?;
            }
            if !links.is_empty() {
                let linked = links::linker_with_linked_imports(&linker, component_code, &host.engine, links)?;
                linker = Cow::Owned(linked);
            }
            linker.instantiate_pre(component_code)
        };
        let pre = match link_with(&stubbed) {
            Err(_) if !sql_imports.is_empty() => link_with(&(&stubbed | &sql_imports)),
            linked => linked,
        };
        let pre = pre.map_err(link)?;
        let table = ExportTable::from_component(&loaded.code.component, &host.engine);
        let assets = loaded.assets.clone();
        let memories = loaded.code.needs.as_ref().map_or(1, |needs| needs.num_memories);
        let permits_per_instance = host.pool_size.permits_for(memories).min(self.concurrent_instances_max);
        let inputs = ServiceInputs {
            permits_per_instance,
            env,
            log_sink: logs,
            slot_store: data,
            messaging,
            providers,
            assets,
        };
        Service::new(Arc::clone(&self.resources), loaded, pre, table, limits, inputs).map_err(link)
    }
}

/// Returns the cache key of a component's machine code for the given engine.
fn code_cache_key(component: &Hash, engine: &EngineWithLinker) -> Hash {
    let mut key = blake3::Hasher::new_derive_key(CACHE_KEY_CONTEXT);
    key.update(component.as_bytes()).update(&engine.compatibility_hash);
    Hash(*key.finalize().as_bytes())
}

/// Checks a component's resource needs against `limits`, so that a component that would fail on every call is
/// rejected at start-up.
fn check_component_fits_limits(
    needs: Option<&ResourcesRequired>,
    limits: &InstanceLimits,
) -> Result<(), String> {
    if limits.concurrent == 0 {
        return Err("the limit on concurrent calls is zero".into());
    }
    let Some(needs) = needs else {
        return Err(
            "the node cannot determine how much memory the component needs, because the component imports \
             core modules: build the component with those modules embedded"
                .into(),
        );
    };
    if needs.num_memories > limit::MEMORIES_PER_COMPONENT_MAX {
        let max = limit::MEMORIES_PER_COMPONENT_MAX;
        return Err(format!("the component has {} memories, but the limit is {max}", needs.num_memories));
    }
    if needs.num_tables > limit::TABLES_PER_COMPONENT_MAX {
        return Err(format!(
            "the component has {} tables, but the limit is {}",
            needs.num_tables,
            limit::TABLES_PER_COMPONENT_MAX
        ));
    }
    let initial_memory = needs.max_initial_memory_size.unwrap_or(0).saturating_mul(WASM_PAGE_BYTES);
    if initial_memory > limits.memory_bytes {
        return Err(format!(
            "the component's initial memory of {} KiB exceeds the memory limit of {} KiB",
            initial_memory >> 10,
            limits.memory_bytes >> 10
        ));
    }
    Ok(())
}
