//! From verified bytes to a service.

use crate::cache::Store;
use crate::compile::loaded::Loaded;
use crate::compile::loader::{Loader, Wanted, blocking};
use crate::component::exports::Table;
use crate::component::imports;
use crate::component::outline::Outline;
use crate::config::{InstanceLimits, RuntimeConfig};
use crate::cpu::fair::FairPool;
use crate::cpu::ticker::Ticker;
use crate::error::{LoadError, RuntimeError, StartError};
use crate::files::Packed;
use crate::host::bindings::{HostBindings, Surroundings};
use crate::host::engines::{Host, Hosts};
use crate::host::{linker, links};
use crate::instance::shared::RuntimeResources;
use crate::instance::sockets;
use crate::limit;
use crate::service::{Given, Service};
use crate::stdio::log::LogSink;
use orbweave_model::Hash;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use wasmtime::Engine;
use wasmtime::component::Component;

/// The purpose that distinguishes keys of the cache from every other BLAKE3 hash.
const CACHE_KEY_CONTEXT: &str = "orbweave 2026 compiled component cache key v1";
/// How often it is looked whether the last guest has ended.
const LOOKS_FOR_THE_LAST: Duration = Duration::from_millis(10);
const PAGE_BYTES: u64 = 64 * 1024;

/// Everything that the services of one node share. Make it within a tokio runtime or
/// before one; its calls need one.
pub struct Runtime {
    hosts: Hosts,
    loader: Loader,
    instances_max: u32,
    resources: Arc<RuntimeResources>,
}

impl Runtime {
    /// A runtime with its threads: one for the epoch, one a core for guests that compute long.
    pub fn new(config: RuntimeConfig) -> Result<Arc<Self>, RuntimeError> {
        let store = Store::own(&config)
            .map_err(|source| RuntimeError::Cache { path: config.cache_dir.clone(), source })?;
        Self::with_store(config, store)
    }

    /// The same, with compiled components in a directory that all nodes of this user on this
    /// machine share: what one has compiled no other compiles again. Where there is none, or it
    /// cannot be used, or others than this user could change what is in it, the runtime uses its
    /// own `cache_dir`, and where that cannot be made it keeps none; the log says why.
    pub fn with_shared_cache(config: RuntimeConfig, dir: Option<PathBuf>) -> Result<Arc<Self>, RuntimeError> {
        let store = Store::shared(&config, dir);
        Self::with_store(config, store)
    }

    fn with_store(config: RuntimeConfig, store: Store) -> Result<Arc<Self>, RuntimeError> {
        let of_engine = |e: wasmtime::Error| RuntimeError::Engine(format!("{e:#}"));
        let instances = config.instances_max.clamp(1, limit::INSTANCES_MAX);
        let hosts = Hosts::new(instances).map_err(of_engine)?;
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Ok(Arc::new(Self {
            loader: Loader::new(config, store),
            instances_max: instances,
            resources: Arc::new(RuntimeResources {
                instances: Semaphore::new(instances as usize),
                sockets: sockets::files(),
                fair: FairPool::start(cores).map_err(RuntimeError::Thread)?,
                ticker: Ticker::start(&hosts.plain().engine).map_err(RuntimeError::Thread)?,
            }),
            hosts,
        }))
    }

    /// Makes a verified component ready: from the cache, or by compiling it in a child.
    pub async fn load(&self, component: &orbweave_trust::Component) -> Result<Loaded, LoadError> {
        let begun = Instant::now();
        let statement = component.release().statement();
        let hash = statement.blake3;
        let outline = Outline::of(component.bytes())
            .map_err(|e| LoadError::Invalid { component: hash, why: e.to_string() })?;
        let host = self
            .hosts
            .of(outline.concurrent, &self.resources.ticker)
            .map_err(|why| LoadError::Compiler { component: hash, why })?;
        let assets = outline.assets.clone().map(|at| Packed::new(component, at));
        // The code compiles without the files behind it, and is known by what compiles.
        let mut code = hash;
        if let Some(packed) = assets.clone() {
            code = blocking(hash, move || Hash::of(packed.code())).await?;
        }
        let wasm = assets.as_ref().map_or(component.bytes(), Packed::code);
        let wanted = Wanted { key: cache_key(&code, host), component: hash, wasm };
        let engine = host.engine.clone();
        let ((component, bytes), from_cache) =
            self.loader.load(wanted, move |code| deserialize(&engine, code)).await?;
        let (name, compile, outline) = (statement.name.clone(), begun.elapsed(), Arc::new(outline));
        Ok(Loaded { component, name, outline, assets, hash, from_cache, compile, bytes })
    }

    /// Waits until no guest runs. Calls that wait for their turn have it first: who takes all
    /// places at once would stand before them.
    pub async fn finish(&self) {
        while self.resources.instances.available_permits() < self.instances_max as usize {
            tokio::time::sleep(LOOKS_FOR_THE_LAST).await;
        }
    }

    /// Marks the compiled forms of `live` components as used, and removes from the cache those that no node has
    /// used for `unused_for`. Blocks on file I/O.
    #[doc(hidden)]
    pub fn reclaim_cache(&self, live: &BTreeSet<Hash>, unused_for: Duration) {
        self.loader.store().reclaim(live, unused_for);
    }

    /// Links a component to what this host grants. Its instances begin with its calls.
    pub fn start(
        self: &Arc<Self>,
        loaded: &Loaded,
        limits: InstanceLimits,
        env: Vec<(String, String)>,
        logs: LogSink,
    ) -> Result<Service, StartError> {
        self.start_in(loaded, limits, env, logs, Surroundings::default())
    }

    /// The same, with others who answer some of its imports, or with data of its own.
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

    /// The same with all that a host may answer.
    pub fn start_with(
        self: &Arc<Self>,
        loaded: &Loaded,
        limits: InstanceLimits,
        env: Vec<(String, String)>,
        logs: LogSink,
        bindings: HostBindings<'_>,
    ) -> Result<Service, StartError> {
        let component = loaded.name.clone();
        let missing = linker::missing(&loaded.outline.imports, &bindings);
        let HostBindings { links, data, messaging, providers } = bindings;
        if !missing.is_empty() {
            return Err(StartError::MissingImports {
                component,
                missing,
                granted: imports::answered_packages(),
            });
        }
        within_limits(&loaded.component, &limits)
            .map_err(|why| StartError::Limits { component: component.clone(), why })?;
        let link =
            |e: wasmtime::Error| StartError::Link { component: component.clone(), why: format!("{e:#}") };
        let host = self
            .hosts
            .of(loaded.outline.concurrent, &self.resources.ticker)
            .map_err(|e| link(wasmtime::Error::msg(e)))?;
        let mut linker = Cow::Borrowed(&host.linker);
        if crate::host::keyvalue::imports_spin_get_many(&loaded.component, &host.engine) {
            crate::host::keyvalue::link_spin_get_many(linker.to_mut()).map_err(link)?;
        }
        if !links.is_empty() {
            linker =
                Cow::Owned(links::linker(&linker, &loaded.component, &host.engine, links).map_err(link)?);
        }
        let pre = linker.instantiate_pre(&loaded.component).map_err(link)?;
        let table = Table::of(&loaded.component, &host.engine);
        let assets = loaded.assets.clone();
        let given = Given { env, logs, data, messaging, providers, assets };
        Service::new(Arc::clone(&self.resources), loaded, pre, table, limits, given).map_err(link)
    }
}

/// The name of a compilation: the component, and the engine that it is for.
fn cache_key(component: &Hash, host: &Host) -> Hash {
    let mut key = blake3::Hasher::new_derive_key(CACHE_KEY_CONTEXT);
    key.update(component.as_bytes()).update(&host.compatibility);
    Hash(*key.finalize().as_bytes())
}

/// Refuses at the start what would fail at every call.
fn within_limits(component: &Component, limits: &InstanceLimits) -> Result<(), String> {
    if limits.concurrent == 0 {
        return Err("it may have no instance at all".into());
    }
    let Some(needs) = component.resources_required() else {
        return Err("it imports core modules".into());
    };
    if needs.num_memories > limit::MEMORIES_PER_COMPONENT_MAX {
        let most = limit::MEMORIES_PER_COMPONENT_MAX;
        return Err(format!("it has {} memories, more than {most}", needs.num_memories));
    }
    if needs.num_tables > limit::TABLES_PER_COMPONENT_MAX {
        return Err(format!(
            "it has {} tables, more than {}",
            needs.num_tables,
            limit::TABLES_PER_COMPONENT_MAX
        ));
    }
    let first_memory = needs.max_initial_memory_size.unwrap_or(0).saturating_mul(PAGE_BYTES);
    if first_memory > limits.memory_bytes {
        return Err(format!(
            "it begins with {} KiB of memory, more than its {} KiB",
            first_memory >> 10,
            limits.memory_bytes >> 10
        ));
    }
    Ok(())
}

/// Turns code that our own compile child made into a component.
#[allow(unsafe_code)]
fn deserialize(engine: &Engine, code: &[u8]) -> wasmtime::Result<(Component, u64)> {
    // SAFETY: the bytes must come unchanged from `precompile_component`. They come
    // over a pipe from the child that this process started, or from a file whose every
    // byte was just checked against a MAC that only this user can make, over bytes
    // that came from such a child. They lie in memory: nobody changes them after the check.
    let component = unsafe { Component::deserialize(engine, code)? };
    Ok((component, code.len() as u64))
}
