//! Shares a limit on concurrent requests or connections between namespaces, workloads and senders.
//!
//! A holder may take a permit while it has fewer than a multiple of the free ones (dynamic thresholds, as in the
//! buffers of switches). A holder that is alone thus gets most permits, and every holder leaves some for the others.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::{BuildHasher, DefaultHasher, Hash, Hasher, RandomState};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The multiple of the free permits that a namespace, a workload and one sender of a workload may hold.
const SHARE_FACTORS: [usize; 3] = [8, 4, 2];

/// The hashes of a namespace, a workload in it, and a sender of that workload.
type Holders = [Option<u64>; 3];

/// A request extension with the client's address.
#[derive(Clone, Copy)]
pub struct ClientAddress(pub IpAddr);

impl ClientAddress {
    /// Returns the address by which the client's share is counted. An IPv6 client can use a whole /64.
    pub fn network(self) -> IpAddr {
        match self.0.to_canonical() {
            IpAddr::V6(address) => IpAddr::V6((address.to_bits() >> 64 << 64).into()),
            address => address,
        }
    }
}

/// A limit on concurrent requests or connections.
pub struct FairPermits {
    capacity: usize,
    /// Has a random key, so that a client cannot choose an address that collides with another.
    hasher: DefaultHasher,
    held: Mutex<HeldPermits>,
}

#[derive(Default)]
struct HeldPermits {
    total: usize,
    by_holder: HashMap<u64, usize>,
}

/// A share of a [`FairPermits`], until it is dropped.
pub struct FairPermit {
    permits: Arc<FairPermits>,
    holders: Holders,
}

impl FairPermits {
    /// Creates a limit at which one sender can have `sender_max` requests. Half as many again remain for others.
    pub fn new(sender_max: usize) -> Arc<Self> {
        Self::with_capacity(sender_max + sender_max / SHARE_FACTORS[2])
    }

    /// Creates a limit of `capacity` permits in total.
    pub fn with_capacity(capacity: usize) -> Arc<Self> {
        Arc::new(Self { capacity, hasher: RandomState::new().build_hasher(), held: Mutex::default() })
    }

    /// Takes a permit for a connection. One client can have eight ninths of them.
    pub fn try_acquire_for_client(self: &Arc<Self>, address: IpAddr) -> Option<FairPermit> {
        let mut hasher = self.hasher.clone();
        ClientAddress(address).network().hash(&mut hasher);
        self.try_acquire_for([Some(hasher.finish()), None, None])
    }

    /// Takes a permit for a request.
    pub fn try_acquire(
        self: &Arc<Self>,
        namespace: &str,
        workload: &str,
        sender: impl Hash,
    ) -> Option<FairPermit> {
        let mut hasher = self.hasher.clone();
        let [namespace, workload] = [namespace, workload].map(|name| {
            name.hash(&mut hasher);
            hasher.finish()
        });
        sender.hash(&mut hasher);
        self.try_acquire_for([namespace, workload, hasher.finish()].map(Some))
    }

    fn try_acquire_for(self: &Arc<Self>, holders: Holders) -> Option<FairPermit> {
        let mut held = self.lock();
        let free = self.capacity - held.total;
        let is_within_share = |(holder, factor)| held.by_holder.get(holder).unwrap_or(&0) < &(factor * free);
        if !holders.iter().flatten().zip(SHARE_FACTORS).all(is_within_share) {
            return None;
        }
        held.total += 1;
        holders.iter().flatten().for_each(|holder| *held.by_holder.entry(*holder).or_default() += 1);
        Some(FairPermit { permits: Arc::clone(self), holders })
    }

    #[cfg(test)]
    pub(crate) fn available_permits(&self) -> usize {
        self.capacity - self.lock().total
    }

    fn lock(&self) -> MutexGuard<'_, HeldPermits> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for FairPermit {
    fn drop(&mut self) {
        let mut held = self.permits.lock();
        held.total -= 1;
        for holder in self.holders.into_iter().flatten() {
            match held.by_holder.entry(holder) {
                Entry::Occupied(count) if *count.get() == 1 => drop(count.remove()),
                count => drop(count.and_modify(|count| *count -= 1)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_sender_workload_or_namespace_takes_all_permits() {
        let permits = FairPermits::new(1_024);
        let mut held = Vec::new();
        let mut take_all = |namespace: &str, workload: &str, sender: u32| {
            let before = held.len();
            held.extend(std::iter::from_fn(|| permits.try_acquire(namespace, workload, sender)));
            held.len() - before
        };
        assert_eq!(take_all("shop", "web", 0), 1_024);
        assert!(take_all("shop", "web", 1) > 200);
        (2..100).for_each(|sender| assert_eq!(take_all("shop", "web", sender), 0));
        assert!(take_all("shop", "api", 0) > 100);
        (0..100).for_each(|n| assert_eq!(take_all("shop", &format!("other-{n}"), 0), 0));
        assert!(take_all("lab", "web", 0) > 100);
        (0..1_000).for_each(|n| _ = take_all(&format!("other-{n}"), "web", 0));
        assert_eq!(held.len(), 1_536);
        held.clear();
        assert_eq!((permits.available_permits(), permits.lock().by_holder.len()), (1_536, 0));
    }
}
