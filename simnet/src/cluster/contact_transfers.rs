//! Carries out the resumable transfers with which jobs cross contacts.
//!
//! A transfer starts one round trip after its request, and then advances in short steps. Each step reserves
//! its sending time on a channel, so concurrent transfers share the channel's rate. A host on scheduled links
//! has one channel per direction, however many stations it is linked to. The bytes of a step count only if
//! the link still works at its end. Like other blob traffic, they do not pass the traffic meter.

use super::Cluster;
use super::event::{ActiveTransfer, HostEvent};
use orbweave_core::contacts::{LinkCapacity, Transfer, TransferOutcome};
use orbweave_core::interface::Input;
use orbweave_model::{Hash, Mono};
use std::collections::BTreeMap;
use std::time::Duration;

/// Number of steps per second of sending time.
const STEPS_PER_S: u64 = 10;
/// Minimum size of a step: the unit in which the production blob store verifies data.
const STEP_BYTES_MIN: u64 = 16 << 10;
/// Interval at which a transfer that cannot advance checks again.
const STALL_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The shared state of all transfers.
#[derive(Debug, Default)]
pub(crate) struct ContactTransfers {
    /// The time until which each channel is reserved.
    busy_until: BTreeMap<Channel, Mono>,
    /// The bytes that have arrived, by sender and receiver.
    bytes_by_pair: BTreeMap<(usize, usize), u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Channel {
    Into(usize),
    OutOf(usize),
}

impl Cluster {
    /// Returns the number of bytes that resumable transfers have carried from one host to another.
    #[doc(hidden)]
    pub fn transferred_bytes(&self, from: usize, to: usize) -> u64 {
        self.contact_transfers.bytes_by_pair.get(&(from, to)).copied().unwrap_or(0)
    }

    pub(crate) fn start_contact_transfer(&mut self, i: usize, request: Transfer) {
        if !self.hosts[i].transferring_blobs.insert(request.hash) {
            let why = format!("requested a second concurrent transfer of {}", request.hash);
            return self.report_violation(Some(i), "transfers", why);
        }
        let is_local =
            request.bytes_max == 0 || self.stored_bytes(i, request.hash, request.size) == request.size;
        let peer = self.resolve_peer(i, &request.from).filter(|_| !is_local);
        let sender = peer.and_then(|peer| Some((peer, *self.hosts[i].links.get(&(peer as u32))?)));
        let wait = match sender {
            Some((peer, _)) => self.links.round_trip(self.time, i as u32, peer as u32),
            None => self.faults.executor.start.0,
        };
        let transfer =
            ActiveTransfer { request, sender, received_bytes: 0, step_bytes: 0, advanced_at: self.time };
        self.schedule_host_event(i, wait, HostEvent::TransferStep(Box::new(transfer)));
    }

    /// Ends the current step of a transfer to host `i`, and starts the next or reports the outcome.
    pub(crate) fn advance_contact_transfer(&mut self, i: usize, mut transfer: Box<ActiveTransfer>) {
        let next = if self.hosts[i].frozen {
            transfer.step_bytes = 0;
            Ok(Some(STALL_POLL_INTERVAL))
        } else {
            self.take_transfer_step(i, &mut transfer)
        };
        if let Ok(Some(wait)) = next {
            return self.schedule_host_event(i, wait, HostEvent::TransferStep(transfer));
        }
        let Transfer { hash, size, .. } = transfer.request;
        let outcome = TransferOutcome {
            received_bytes: transfer.received_bytes,
            missing_bytes: size - self.stored_bytes(i, hash, size),
            error: next.err().map(str::to_owned),
        };
        let host = &mut self.hosts[i];
        host.transferring_blobs.remove(&hash);
        self.pass_input(i, Input::TransferEnded { hash, outcome });
        self.drain_outputs(i);
    }

    /// Returns the time until the next step, or `None` if the transfer is complete.
    fn take_transfer_step(
        &mut self,
        i: usize,
        transfer: &mut ActiveTransfer,
    ) -> Result<Option<Duration>, &'static str> {
        let Transfer { hash, size, bytes_max, .. } = transfer.request;
        let step_bytes = std::mem::take(&mut transfer.step_bytes);
        let mut stored = self.stored_bytes(i, hash, size);
        if bytes_max == 0 || stored == size {
            return Ok(None);
        }
        let (peer, incarnation) = transfer.sender.ok_or("there is no link to the peer")?;
        if self.hosts[i].links.get(&(peer as u32)) != Some(&incarnation) {
            return Err("the link to the peer closed");
        }
        if self.hosts[peer].life != incarnation || !self.is_reachable(i, peer) {
            let is_timed_out = self.time.since(transfer.advanced_at) >= self.faults.notice_after;
            return if is_timed_out {
                Err("the peer stopped responding")
            } else {
                Ok(Some(STALL_POLL_INTERVAL))
            };
        }
        if step_bytes > 0 {
            stored = stored.saturating_add(step_bytes).min(size);
            transfer.received_bytes += step_bytes;
            *self.contact_transfers.bytes_by_pair.entry((peer, i)).or_default() += step_bytes;
            let host = &mut self.hosts[i];
            if stored == size {
                host.partial_blobs.remove(&hash);
                host.stored_blobs.insert(hash);
            } else {
                host.partial_blobs.insert(hash, stored);
            }
        } else if transfer.received_bytes == 0 && !self.hosts[peer].shared_job_blobs.contains(&hash) {
            return Err("the peer does not share the blob");
        }
        transfer.advanced_at = self.time;
        let wanted = (size - stored).min(bytes_max - transfer.received_bytes);
        if wanted == 0 {
            return Ok(None);
        }
        let available = self.stored_bytes(peer, hash, size).saturating_sub(stored);
        if available == 0 {
            return Err("the peer does not have the requested bytes");
        }
        let (channel, rate) = self.channel_and_rate(peer, i);
        transfer.step_bytes = wanted.min(available).min((rate / STEPS_PER_S).max(STEP_BYTES_MIN));
        let sending_time =
            Duration::from_micros(transfer.step_bytes.saturating_mul(1_000_000).div_ceil(rate));
        let busy_until = self.contact_transfers.busy_until.entry(channel).or_default();
        *busy_until = (*busy_until).max(self.time) + sending_time;
        Ok(Some(busy_until.since(self.time)))
    }

    /// Returns the length of the prefix of a blob that a host has.
    fn stored_bytes(&self, i: usize, hash: Hash, size: u64) -> u64 {
        let host = &self.hosts[i];
        if host.stored_blobs.contains(&hash) {
            return size;
        }
        host.partial_blobs.get(&hash).map_or(0, |bytes| size.min(*bytes))
    }

    /// Returns the channel of a transfer and its rate in bytes per second. A contact has the lowest of the
    /// rates of its link model and of the capacities of its two ends.
    fn channel_and_rate(&self, from: usize, to: usize) -> (Channel, u64) {
        let stated = |rate: fn(&LinkCapacity) -> Option<u64>| {
            [from, to]
                .into_iter()
                .filter_map(|end| self.hosts[end].link_capacity.as_ref().and_then(rate))
                .min()
        };
        let (channel, limit) = if self.is_satellite(to) {
            (Channel::Into(to), stated(|capacity| capacity.uplink_bytes_per_s))
        } else if self.is_satellite(from) {
            (Channel::OutOf(from), stated(|capacity| capacity.downlink_bytes_per_s))
        } else {
            (Channel::Into(to), None)
        };
        let link = self.links.route(from as u32, to as u32).model.bits_per_s.unwrap_or(u64::MAX);
        let rate = link.min(self.faults.executor.downlink_bits_per_s) / 8;
        (channel, rate.min(limit.unwrap_or(u64::MAX)).max(1))
    }
}
