//! Tracks which external providers are failing, with the start time and cause of each outage.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant, SystemTime};

/// Minimum time that an outage lasts after its last failure, so that a partly failing provider does not flap.
const QUIET_PERIOD: Duration = Duration::from_secs(3);
/// Time after which an outage caused by a refused read or write can end without a success of the same kind.
/// Until then, only such a success counts as a recovery.
const REFUSAL_TTL: Duration = Duration::from_secs(300);
/// Maximum length of a recorded error message. Servers' messages can be arbitrarily long.
const REASON_CHARS_MAX: usize = 400;

/// The kind of a request. Only reads may be retried after they have reached the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
}

/// An ongoing failure of an external provider on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outage {
    /// The workload that uses the provider.
    pub workload: String,
    /// The provider's name: `keyvalue.NAME` or `blobstore.NAME`.
    pub name: String,
    /// The provider's URL, without credentials.
    pub url: String,
    /// The time of the first failure.
    pub since: SystemTime,
    /// The most recent error message.
    pub reason: String,
}

/// The [`Health`] of each provider that one workload has open.
#[derive(Default)]
pub(crate) struct HealthRegistry(Mutex<Vec<Weak<Health>>>);

impl HealthRegistry {
    fn entries(&self) -> MutexGuard<'_, Vec<Weak<Health>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The health of one external provider of one workload.
pub(crate) struct Health {
    name: String,
    url: String,
    /// Whether `failing` is set. Lets successful requests check this without taking the lock.
    has_failed: AtomicBool,
    failing: Mutex<Option<OutageState>>,
}

struct OutageState {
    since: SystemTime,
    last_failure: Instant,
    reason: String,
    /// Whether a request has succeeded since the last failure.
    has_recovered: bool,
    /// The kind of request that the server refused and has not accepted since.
    refused: Option<Access>,
}

impl OutageState {
    fn has_ended(&self) -> bool {
        self.has_recovered
            && self.last_failure.elapsed() >= self.refused.map_or(QUIET_PERIOD, |_| REFUSAL_TTL)
    }
}

impl Health {
    /// Returns the health tracker of a provider, creating it if needed. All connections to the provider share
    /// it.
    pub fn get_or_create(registry: &HealthRegistry, name: String, url: &str) -> Arc<Self> {
        Self::find(registry, &name, url).unwrap_or_else(|| {
            let (has_failed, failing) = Default::default();
            let health = Arc::new(Self { name, url: url.to_owned(), has_failed, failing });
            registry.entries().push(Arc::downgrade(&health));
            health
        })
    }

    pub fn find(registry: &HealthRegistry, name: &str, url: &str) -> Option<Arc<Self>> {
        let mut all = registry.entries();
        all.retain(|health| health.strong_count() > 0);
        all.iter()
            .filter_map(|health| health.upgrade())
            .find(|health| health.name == name && health.url == url)
    }

    /// Records a response from the server. `accepted` is the kind of request that it accepted, if any.
    pub fn record_response(&self, accepted: Option<Access>) {
        if self.has_failed.load(Relaxed)
            && let Some(failing) = self.failing().as_mut()
        {
            failing.has_recovered = true;
            failing.refused.take_if(|refused| Some(*refused) == accepted);
        }
    }

    /// Records a failed request. `refused` is the request's kind, if the server may still accept the other
    /// kind.
    pub fn record_failure(&self, reason: &str, refused: Option<Access>) {
        let mut failing = self.failing();
        let since = failing.as_ref().map_or_else(SystemTime::now, |failing| failing.since);
        let reason = reason.chars().filter(|c| !c.is_control()).take(REASON_CHARS_MAX).collect();
        *failing =
            Some(OutageState { since, last_failure: Instant::now(), reason, has_recovered: false, refused });
        self.has_failed.store(true, Relaxed);
    }

    pub fn outage(&self, workload: &str) -> Option<Outage> {
        let failing = self.failing();
        let OutageState { since, reason, .. } = failing.as_ref()?;
        let (name, url) = (self.name.clone(), self.url.clone());
        Some(Outage { workload: workload.to_owned(), name, url, since: *since, reason: reason.clone() })
    }

    fn failing(&self) -> MutexGuard<'_, Option<OutageState>> {
        let mut failing = self.failing.lock().unwrap_or_else(PoisonError::into_inner);
        if failing.take_if(|failing| failing.has_ended()).is_some() {
            self.has_failed.store(false, Relaxed);
        }
        failing
    }
}
