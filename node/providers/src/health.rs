//! Tracks which external providers are failing, with the start time and cause of each outage.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant, SystemTime};

/// Minimum time without failures before a provider's outage ends. It keeps the status of a partly failing
/// provider from flapping.
const FAILURE_FREE_TIME_TO_END_OUTAGE: Duration = Duration::from_secs(3);
/// Time for which a provider's refusal of reads or writes is remembered. During this time, only a successful
/// request of the refused kind ends the outage. Afterwards, any successful request does.
const ACCESS_REFUSAL_TTL: Duration = Duration::from_secs(300);
/// Maximum length of a recorded error message. Servers' messages can be arbitrarily long.
const OUTAGE_REASON_CHARS_MAX: usize = 400;

/// The kind of a request to a provider: read or write. Only reads may be retried after they have reached the
/// server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AccessKind {
    Read,
    Write,
}

/// An ongoing failure of an external provider on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outage {
    /// The workload that uses the provider.
    pub workload_name: String,
    /// The provider's name: `keyvalue.NAME`, `blobstore.NAME` or `mqtt`.
    pub provider_name: String,
    /// The provider's URL, without credentials.
    pub provider_url: String,
    /// The time of the first failure.
    pub started_at: SystemTime,
    /// The most recent error message.
    pub reason: String,
}

/// The [`ProviderHealth`] of each provider that one workload has open.
#[derive(Default)]
pub(crate) struct HealthRegistry(Mutex<Vec<Weak<ProviderHealth>>>);

impl HealthRegistry {
    fn lock_entries(&self) -> MutexGuard<'_, Vec<Weak<ProviderHealth>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The health of one external provider of one workload.
pub(crate) struct ProviderHealth {
    provider_name: String,
    provider_url: String,
    /// Whether `outage_state` is set. Successful requests read this flag so that they need not take the lock.
    has_outage: AtomicBool,
    outage_state: Mutex<Option<OutageState>>,
}

struct OutageState {
    started_at: SystemTime,
    last_failure_at: Instant,
    reason: String,
    /// Whether a request has succeeded since the last failure.
    has_succeeded_since_failure: bool,
    /// The kind of request (read or write) that the server last refused. Cleared when a request of that kind
    /// succeeds.
    refused_access_kind: Option<AccessKind>,
}

impl OutageState {
    fn has_ended(&self) -> bool {
        self.has_succeeded_since_failure
            && self.last_failure_at.elapsed()
                >= self.refused_access_kind.map_or(FAILURE_FREE_TIME_TO_END_OUTAGE, |_| ACCESS_REFUSAL_TTL)
    }
}

impl ProviderHealth {
    /// Returns the health tracker of a provider, creating it if needed. All connections to the provider share
    /// it.
    pub fn get_or_create(registry: &HealthRegistry, name: String, url: &str) -> Arc<Self> {
        Self::find(registry, &name, url).unwrap_or_else(|| {
            let (has_failed, failing) = Default::default();
            let health = Arc::new(Self {
                provider_name: name,
                provider_url: url.to_owned(),
                has_outage: has_failed,
                outage_state: failing,
            });
            registry.lock_entries().push(Arc::downgrade(&health));
            health
        })
    }

    pub fn find(registry: &HealthRegistry, name: &str, url: &str) -> Option<Arc<Self>> {
        let mut all = registry.lock_entries();
        all.retain(|health| health.strong_count() > 0);
        all.iter()
            .filter_map(|health| health.upgrade())
            .find(|health| health.provider_name == name && health.provider_url == url)
    }

    /// Records a response from the server. `accepted` is the kind of request that it accepted, if any.
    pub fn record_response(&self, accepted: Option<AccessKind>) {
        if self.has_outage.load(Relaxed)
            && let Some(failing) = self.lock_outage_state().as_mut()
        {
            failing.has_succeeded_since_failure = true;
            failing.refused_access_kind.take_if(|refused| Some(*refused) == accepted);
        }
    }

    /// Records a failed request. If the server refused only one kind of request (reads or writes), `refused`
    /// specifies that kind.
    pub fn record_failure(&self, reason: &str, refused: Option<AccessKind>) {
        let mut failing = self.lock_outage_state();
        let since = failing.as_ref().map_or_else(SystemTime::now, |failing| failing.started_at);
        let reason = reason.chars().filter(|c| !c.is_control()).take(OUTAGE_REASON_CHARS_MAX).collect();
        *failing = Some(OutageState {
            started_at: since,
            last_failure_at: Instant::now(),
            reason,
            has_succeeded_since_failure: false,
            refused_access_kind: refused,
        });
        self.has_outage.store(true, Relaxed);
    }

    pub fn current_outage(&self, workload: &str) -> Option<Outage> {
        let failing = self.lock_outage_state();
        let OutageState { started_at: since, reason, .. } = failing.as_ref()?;
        let (name, url) = (self.provider_name.clone(), self.provider_url.clone());
        Some(Outage {
            workload_name: workload.to_owned(),
            provider_name: name,
            provider_url: url,
            started_at: *since,
            reason: reason.clone(),
        })
    }

    fn lock_outage_state(&self) -> MutexGuard<'_, Option<OutageState>> {
        let mut failing = self.outage_state.lock().unwrap_or_else(PoisonError::into_inner);
        if failing.take_if(|failing| failing.has_ended()).is_some() {
            self.has_outage.store(false, Relaxed);
        }
        failing
    }
}
