//! Tracks which external providers fail, since when and why.

use crate::connect::Exit;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

/// An outage lasts at least so long after its last failure, so that a provider that fails in part does not flap.
const QUIET_FOR: Duration = Duration::from_secs(3);
/// A server's error message may be of any length.
const REASON_CHARS_MAX: usize = 400;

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
}

impl Failing {
    fn is_over(&self) -> bool {
        self.has_recovered && self.last.elapsed() >= QUIET_FOR
    }
}

impl Health {
    /// The state of a provider. All connections to it share one.
    pub fn of(exit: &Exit, name: String, url: &str) -> Arc<Self> {
        Self::find(exit, &name, url).unwrap_or_else(|| {
            let (has_failed, failing) = Default::default();
            let health = Arc::new(Self { name, url: url.to_owned(), has_failed, failing });
            exit.providers().push(Arc::downgrade(&health));
            health
        })
    }

    pub fn find(exit: &Exit, name: &str, url: &str) -> Option<Arc<Self>> {
        let mut all = exit.providers();
        all.retain(|health| health.strong_count() > 0);
        all.iter()
            .filter_map(|health| health.upgrade())
            .find(|health| health.name == name && health.url == url)
    }

    pub fn succeeded(&self) {
        if self.has_failed.load(Relaxed) {
            self.failing().iter_mut().for_each(|failing| failing.has_recovered = true);
        }
    }

    pub fn failed(&self, reason: &str) {
        let mut failing = self.failing();
        let since = failing.as_ref().map_or_else(SystemTime::now, |failing| failing.since);
        let reason = reason.chars().filter(|c| !c.is_control()).take(REASON_CHARS_MAX).collect();
        *failing = Some(Failing { since, last: Instant::now(), reason, has_recovered: false });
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
