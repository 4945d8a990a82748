//! Tracks which external providers fail, since when and why.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant, SystemTime};

/// An outage lasts at least so long after its last failure, so that a provider that fails in part does not flap.
const QUIET_FOR: Duration = Duration::from_secs(3);
/// If the server refuses one kind of request, only a success of that kind shows a recovery. Without either, the
/// outage ends after this.
const REFUSAL_LASTS: Duration = Duration::from_secs(300);
/// A server's error message may be of any length.
const REASON_CHARS_MAX: usize = 400;

/// The kind of a request. A read may be repeated after it has reached the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
}

/// A provider that fails on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outage {
    /// The workload that uses it.
    pub workload: String,
    /// `keyvalue.NAME` or `blobstore.NAME`.
    pub name: String,
    /// Its address, which has no login.
    pub url: String,
    /// The time of the first failure.
    pub since: SystemTime,
    /// The last error.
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

/// The state of one provider of one workload.
pub(crate) struct Health {
    name: String,
    url: String,
    /// Whether `failing` is set, for requests that succeed to check without a lock.
    has_failed: AtomicBool,
    failing: Mutex<Option<Failing>>,
}

struct Failing {
    since: SystemTime,
    last: Instant,
    reason: String,
    /// A request has succeeded since the last failure.
    has_recovered: bool,
    /// The kind of request that the server has refused, and not accepted since.
    refused: Option<Access>,
}

impl Failing {
    fn is_over(&self) -> bool {
        self.has_recovered && self.last.elapsed() >= self.refused.map_or(QUIET_FOR, |_| REFUSAL_LASTS)
    }
}

impl Health {
    /// The state of a provider. All connections to it share one.
    pub fn of(registry: &HealthRegistry, name: String, url: &str) -> Arc<Self> {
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

    /// The server has responded, and has accepted this kind of request if one is given.
    pub fn responded(&self, accepted: Option<Access>) {
        if self.has_failed.load(Relaxed)
            && let Some(failing) = self.failing().as_mut()
        {
            failing.has_recovered = true;
            failing.refused.take_if(|refused| Some(*refused) == accepted);
        }
    }

    /// A request has failed. `refused` is its kind if the server may still accept the other kind.
    pub fn failed(&self, reason: &str, refused: Option<Access>) {
        let mut failing = self.failing();
        let since = failing.as_ref().map_or_else(SystemTime::now, |failing| failing.since);
        let reason = reason.chars().filter(|c| !c.is_control()).take(REASON_CHARS_MAX).collect();
        *failing = Some(Failing { since, last: Instant::now(), reason, has_recovered: false, refused });
        self.has_failed.store(true, Relaxed);
    }

    pub fn outage(&self, workload: &str) -> Option<Outage> {
        let failing = self.failing();
        let Failing { since, reason, .. } = failing.as_ref()?;
        let (name, url) = (self.name.clone(), self.url.clone());
        Some(Outage { workload: workload.to_owned(), name, url, since: *since, reason: reason.clone() })
    }

    fn failing(&self) -> MutexGuard<'_, Option<Failing>> {
        let mut failing = self.failing.lock().unwrap_or_else(PoisonError::into_inner);
        if failing.take_if(|failing| failing.is_over()).is_some() {
            self.has_failed.store(false, Relaxed);
        }
        failing
    }
}
