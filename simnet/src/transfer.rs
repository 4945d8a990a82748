//! Simulates blob transfers that share their hosts' bandwidth.
//!
//! The model is processor sharing: a transfer runs at the lower of an equal share of its sender's uplink and
//! an equal share of its receiver's downlink. Unlike in max-min fairness, an unused share is not
//! redistributed, so a change on one host affects only that host's transfers.

use orbweave_model::{Hash, Mono};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A host's maximum send and receive rates, in bits per second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HostBandwidth {
    pub uplink_bits_per_s: u64,
    pub downlink_bits_per_s: u64,
}

/// A timer for the expected completion of a transfer. It becomes stale if the transfer is rescheduled to
/// finish earlier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TransferCompletionTimer {
    /// The receiving host.
    pub receiver_host: u32,
    transfer_id: u64,
    timer_generation: u64,
}

/// A blob transfer in progress.
#[derive(Debug, Clone)]
pub(crate) struct Transfer {
    pub sender_host: u32,
    pub receiver_host: u32,
    pub blob_hash: Hash,
    bandwidth: HostBandwidth,
    /// Amount of data left to send as of `updated_at`, in units of 10⁻⁹ bits.
    remaining_nanobits: u128,
    updated_at: Mono,
    rate_bits_per_s: u64,
    expected_end: Mono,
    /// Time of the pending completion timer, which is never later than `expected_end`.
    timer_at: Mono,
    timer_generation: u64,
}

/// The blob transfers in progress in a run.
#[derive(Debug, Default)]
pub(crate) struct Transfers {
    active_transfers: BTreeMap<u64, Transfer>,
    ids_by_sender: BTreeMap<u32, BTreeSet<u64>>,
    ids_by_receiver: BTreeMap<u32, BTreeSet<u64>>,
    last_transfer_id: u64,
    last_timer_generation: u64,
}

const NANOS_PER_SECOND: u128 = 1_000_000_000;

impl Transfers {
    /// Starts a transfer. Returns the completion timers to schedule for the affected transfers.
    pub fn start(
        &mut self,
        now: Mono,
        bandwidth: HostBandwidth,
        from: u32,
        to: u32,
        bytes: u64,
        hash: Hash,
    ) -> Vec<(Mono, TransferCompletionTimer)> {
        self.last_transfer_id += 1;
        let remaining = u128::from(bytes) * 8 * NANOS_PER_SECOND;
        let transfer = Transfer {
            sender_host: from,
            receiver_host: to,
            blob_hash: hash,
            bandwidth,
            remaining_nanobits: remaining,
            updated_at: now,
            rate_bits_per_s: 0,
            expected_end: now,
            timer_at: Mono(u64::MAX),
            timer_generation: 0,
        };
        self.active_transfers.insert(self.last_transfer_id, transfer);
        self.ids_by_sender.entry(from).or_default().insert(self.last_transfer_id);
        self.ids_by_receiver.entry(to).or_default().insert(self.last_transfer_id);
        self.recompute_rates(now, from, to)
    }

    /// Returns whether a transfer of a blob to a host is in progress.
    pub fn is_receiving(&self, host: u32, hash: Hash) -> bool {
        let ids = self.ids_by_receiver.get(&host).into_iter().flatten();
        ids.filter_map(|id| self.active_transfers.get(id)).any(|transfer| transfer.blob_hash == hash)
    }

    /// Handles a transfer's completion timer. Returns the finished transfer and the timers to schedule next.
    /// No transfer is returned if the timer is stale or the transfer has slowed down.
    pub fn handle_completion_timer(
        &mut self,
        now: Mono,
        timer: TransferCompletionTimer,
    ) -> (Option<Transfer>, Vec<(Mono, TransferCompletionTimer)>) {
        let current = self
            .active_transfers
            .get_mut(&timer.transfer_id)
            .filter(|transfer| transfer.timer_generation == timer.timer_generation);
        let Some(transfer) = current else { return (None, Vec::new()) };
        if transfer.expected_end > now {
            transfer.timer_at = transfer.expected_end;
            return (None, vec![(transfer.expected_end, timer)]);
        }
        let Some(done) = self.remove(timer.transfer_id) else { return (None, Vec::new()) };
        let due = self.recompute_rates(now, done.sender_host, done.receiver_host);
        (Some(done), due)
    }

    /// Aborts all transfers of a host. Returns them, and the timers to schedule for the remaining transfers.
    pub fn abort_host_transfers(
        &mut self,
        now: Mono,
        host: u32,
    ) -> (Vec<Transfer>, Vec<(Mono, TransferCompletionTimer)>) {
        let ids_of = |index: &BTreeMap<u32, BTreeSet<u64>>| index.get(&host).cloned().unwrap_or_default();
        let ids: Vec<u64> =
            ids_of(&self.ids_by_sender).into_iter().chain(ids_of(&self.ids_by_receiver)).collect();
        let lost: Vec<Transfer> = ids.into_iter().filter_map(|id| self.remove(id)).collect();
        let due =
            lost.iter().flat_map(|t| self.recompute_rates(now, t.sender_host, t.receiver_host)).collect();
        (lost, due)
    }

    fn remove(&mut self, id: u64) -> Option<Transfer> {
        let transfer = self.active_transfers.remove(&id)?;
        for (index, host) in [
            (&mut self.ids_by_sender, transfer.sender_host),
            (&mut self.ids_by_receiver, transfer.receiver_host),
        ] {
            if let Some(ids) = index.get_mut(&host) {
                ids.remove(&id);
                if ids.is_empty() {
                    index.remove(&host);
                }
            }
        }
        Some(transfer)
    }

    /// Recomputes the rates of all transfers whose sender is `from` or whose receiver is `to`. Returns the
    /// completion timers to schedule.
    fn recompute_rates(&mut self, now: Mono, from: u32, to: u32) -> Vec<(Mono, TransferCompletionTimer)> {
        let ids_of =
            |index: &BTreeMap<u32, BTreeSet<u64>>, host| index.get(&host).cloned().unwrap_or_default();
        let mut touched = ids_of(&self.ids_by_sender, from);
        touched.extend(ids_of(&self.ids_by_receiver, to));
        let mut due = Vec::new();
        for id in touched {
            let Some(transfer) = self.active_transfers.get_mut(&id) else { continue };
            let count =
                |index: &BTreeMap<u32, BTreeSet<u64>>, host| index.get(&host).map_or(1, BTreeSet::len) as u64;
            let up = transfer.bandwidth.uplink_bits_per_s
                / count(&self.ids_by_sender, transfer.sender_host).max(1);
            let down = transfer.bandwidth.downlink_bits_per_s
                / count(&self.ids_by_receiver, transfer.receiver_host).max(1);
            let elapsed_ns = now.since(transfer.updated_at).as_nanos();
            transfer.remaining_nanobits =
                transfer.remaining_nanobits.saturating_sub(elapsed_ns * u128::from(transfer.rate_bits_per_s));
            (transfer.updated_at, transfer.rate_bits_per_s) = (now, up.min(down).max(1));
            let nanos = transfer.remaining_nanobits.div_ceil(u128::from(transfer.rate_bits_per_s));
            let after = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
            transfer.expected_end = now + after;
            // A transfer that slowed down keeps its timer, and is rescheduled when that fires.
            if transfer.expected_end < transfer.timer_at {
                self.last_timer_generation += 1;
                (transfer.timer_at, transfer.timer_generation) =
                    (transfer.expected_end, self.last_timer_generation);
                due.push((
                    transfer.expected_end,
                    TransferCompletionTimer {
                        receiver_host: transfer.receiver_host,
                        transfer_id: id,
                        timer_generation: transfer.timer_generation,
                    },
                ));
            }
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BANDWIDTH: HostBandwidth =
        HostBandwidth { uplink_bits_per_s: 8_000_000, downlink_bits_per_s: 8_000_000 };

    fn at(ms: u64) -> Mono {
        Mono(ms * 1_000_000)
    }

    #[test]
    fn two_transfers_share_an_uplink_until_one_finishes() {
        let mut transfers = Transfers::default();
        let hash = Hash::of(b"blob");
        let alone = transfers.start(at(0), BANDWIDTH, 0, 1, 1_000_000, hash);
        assert_eq!(alone.iter().map(|(t, _)| *t).collect::<Vec<_>>(), [at(1_000)]);
        // The first transfer is half done when the second starts.
        let both = transfers.start(at(500), BANDWIDTH, 0, 2, 250_000, hash);
        assert_eq!(both.iter().map(|(t, _)| *t).collect::<Vec<_>>(), [at(1_000)]);
        let (done, later) = transfers.handle_completion_timer(at(1_000), alone[0].1);
        assert_eq!((done.is_none(), later[0].0), (true, at(1_500)), "the first transfer slowed down");
        let (done, rest) = transfers.handle_completion_timer(at(1_000), both[0].1);
        assert_eq!((done.map(|t| t.receiver_host), rest[0].0), (Some(2), at(1_250)));
        assert!(
            transfers.handle_completion_timer(at(1_500), later[0].1).0.is_none(),
            "the timer is stale, since the transfer sped up again"
        );
        let (done, rest) = transfers.handle_completion_timer(at(1_250), rest[0].1);
        assert_eq!((done.map(|t| t.receiver_host), rest.len()), (Some(1), 0));
    }

    #[test]
    fn aborting_a_hosts_transfers_frees_its_peers_bandwidth() {
        let mut transfers = Transfers::default();
        let hash = Hash::of(b"blob");
        let first = transfers.start(at(0), BANDWIDTH, 0, 1, 1_000_000, hash);
        transfers.start(at(0), BANDWIDTH, 2, 1, 1_000_000, hash);
        assert_eq!(transfers.abort_host_transfers(at(1_000), 2).0.len(), 1);
        let (done, later) = transfers.handle_completion_timer(at(1_000), first[0].1);
        assert_eq!((done.is_none(), later[0].0), (true, at(1_500)));
    }
}
