//! From a component to its machine code: found in the cache, awaited from whoever is
//! compiling it on this machine, or compiled.

use super::parent::compile;
use crate::cache::{Begun, Cache, Store, Turn, Waited};
use crate::config::RuntimeConfig;
use crate::error::LoadError;
use crate::limit;
use orbweave_model::Hash;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// Finds or makes the machine code of one runtime.
pub(crate) struct Loader {
    config: RuntimeConfig,
    store: Arc<Store>,
    compiles: Semaphore,
}

/// What is to be loaded.
#[derive(Clone, Copy)]
pub(crate) struct Wanted<'a> {
    /// Under which its machine code is kept: the component, and all that the code depends on.
    pub key: Hash,
    pub component: Hash,
    pub wasm: &'a [u8],
}

impl Loader {
    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    pub(crate) fn new(config: RuntimeConfig, store: Store) -> Self {
        Self { config, store: Arc::new(store), compiles: Semaphore::new(limit::COMPILES_MAX) }
    }

    /// What `open` makes of the machine code, and whether that had been compiled before.
    pub(crate) async fn load<T: Send + 'static>(
        &self,
        wanted: Wanted<'_>,
        open: impl Fn(&[u8]) -> wasmtime::Result<T> + Clone + Send + 'static,
    ) -> Result<(T, bool), LoadError> {
        let Wanted { key, component, .. } = wanted;
        self.store.note_key(component, key);
        let store = Arc::clone(&self.store);
        let cache = blocking(component, move || store.open()).await?;
        let failed = |why: String| LoadError::Compiler { component, why };
        let mut waits = true;
        loop {
            if let Some(found) = cached(cache.as_ref(), wanted, &open).await? {
                return Ok((found, true));
            }
            // First a place among those that compile here, then the turn: who holds the turn works.
            let place = self.compiles.acquire().await.map_err(|e| failed(e.to_string()))?;
            let begun = cache.as_ref().filter(|_| waits).map(|cache| cache.begin(&key));
            let turn = match begun {
                Some(Ok(Begun::Mine(turn))) => turn,
                Some(Ok(Begun::Other(other))) => {
                    drop(place);
                    match other.ended().await {
                        Waited::Over(note) => match noted(&note, component, &self.config) {
                            Some(error) => return Err(error),
                            None => continue,
                        },
                        Waited::Frozen => {
                            waits = false;
                            continue;
                        }
                    }
                }
                // Where nothing can be written there are no turns.
                Some(Err(_)) | None => Turn::alone(),
            };
            // It may have been made between the look and the turn.
            if let Some(found) = cached(cache.as_ref(), wanted, &open).await? {
                return Ok((found, true));
            }
            let made = turn.work(self.make(cache, wanted, open)).await;
            if let Some(note) = made.as_ref().err().and_then(note) {
                turn.fail(&note);
            }
            return made.map(|made| (made, false));
        }
    }

    async fn make<T: Send + 'static>(
        &self,
        cache: Option<Cache>,
        wanted: Wanted<'_>,
        open: impl Fn(&[u8]) -> wasmtime::Result<T> + Send + 'static,
    ) -> Result<T, LoadError> {
        let Wanted { key, component, wasm } = wanted;
        let code = compile(&self.config, component, wasm).await?;
        let made = blocking(component, move || {
            if let Some(Err(error)) = cache.map(|cache| cache.put(&key, &code)) {
                tracing::warn!(%error, "a compiled component cannot be kept and will be compiled again");
            }
            open(&code)
        });
        let why = |e| format!("its code cannot be loaded: {e:#}");
        made.await?.map_err(|e| LoadError::Compiler { component, why: why(e) })
    }
}

async fn cached<T: Send + 'static>(
    cache: Option<&Cache>,
    wanted: Wanted<'_>,
    open: &(impl Fn(&[u8]) -> wasmtime::Result<T> + Clone + Send + 'static),
) -> Result<Option<T>, LoadError> {
    let Some(cache) = cache.cloned() else { return Ok(None) };
    let (key, open) = (wanted.key, open.clone());
    blocking(wanted.component, move || {
        open(&cache.get(&key)?)
            .inspect_err(|error| tracing::warn!(%error, "a cached compilation is not for this engine"))
            .ok()
    })
    .await
}

/// What others who wait for the same component are told: that it fails for them too.
fn note(error: &LoadError) -> Option<String> {
    match error {
        LoadError::Invalid { why, .. } => Some(format!("invalid {why}")),
        LoadError::TooSlow { limit, .. } => Some(format!("time {}", limit.as_millis())),
        LoadError::TooMuchMemory { limit_bytes, .. } => Some(format!("memory {limit_bytes}")),
        LoadError::TooLarge { .. } => Some("large".to_owned()),
        LoadError::Compiler { .. } => None,
    }
}

/// The error that a note stands for, unless this runtime gives the compiler more.
fn noted(note: &str, component: Hash, config: &RuntimeConfig) -> Option<LoadError> {
    let (kind, value) = note.split_once(' ').unwrap_or((note, ""));
    match kind {
        "invalid" => Some(LoadError::Invalid { component, why: value.to_owned() }),
        "time" => {
            let limit = Duration::from_millis(value.parse().ok()?);
            (limit >= config.compile_time).then_some(LoadError::TooSlow { component, limit })
        }
        "memory" => {
            let limit_bytes = value.parse().ok()?;
            let is_more = limit_bytes >= config.compile_memory_bytes;
            is_more.then_some(LoadError::TooMuchMemory { component, limit_bytes })
        }
        "large" => Some(LoadError::TooLarge { component }),
        _ => None,
    }
}

/// Works on a thread that nobody else waits for.
pub(crate) async fn blocking<T: Send + 'static>(
    component: Hash,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, LoadError> {
    tokio::task::spawn_blocking(work).await.map_err(|e| LoadError::Compiler { component, why: e.to_string() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_passed_on_to_those_who_give_the_compiler_no_more() {
        let component = Hash([1; 32]);
        let config = RuntimeConfig {
            cache_dir: "cache".into(),
            mac_key: [0; 32],
            compiler: "compiler".into(),
            compile_memory_bytes: 100,
            compile_time: Duration::from_secs(10),
            instances_max: 1,
        };
        for error in [
            LoadError::Invalid { component, why: "no magic\nat 0".into() },
            LoadError::TooLarge { component },
            LoadError::TooSlow { component, limit: Duration::from_secs(10) },
            LoadError::TooMuchMemory { component, limit_bytes: 200 },
        ] {
            assert_eq!(noted(&note(&error).unwrap(), component, &config), Some(error));
        }
        for less in ["time 9999", "memory 99", "time", "", "what"] {
            assert_eq!(noted(less, component, &config), None, "{less}");
        }
    }
}
