//! The progress of a copy from one voter: the current page of keys, and the request in flight.

use super::is_valid_content;
use super::plan::{CopyGoal, CopyPlan};
use crate::context::Context;
use crate::object;
use crate::protocol::store_copy::{CopyMessage, CopySourceVoterState, KeyListingPage};
use crate::register::{Ballot, KEY_BYTES_MAX, RegisterBody, RegisterEntry};
use crate::replica::outbox::RegisterOutbox;
use crate::replica::{RegisterKey, register_size};
use orbweave_model::{Backoff, Mono, NodeId, WorkloadName};
use rand::Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Interval at which a copy polls a source for recent writes. `FAST_POLL_INTERVAL` applies instead while
/// writes are paused for a change of voters.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(200);
pub(crate) const FAST_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Minimum and maximum request timeout. The timeout adapts to the observed response time.
const REQUEST_TIMEOUT_RANGE: Backoff =
    Backoff { initial_delay: Duration::from_millis(500), max_delay: Duration::from_secs(8) };
/// Maximum total size in bytes of the registers requested in one fetch. A fetch always requests at least one
/// register.
const FETCH_BYTES_MAX: u64 = 256 * 1024;

#[derive(Debug)]
pub(crate) struct CopySource {
    /// The bit that represents this source in the bitmasks that record which sources listed a register.
    pub mask_bit: u16,
    pub session_id: u64,
    /// The voter status of the source, if it runs an older release that cannot report this status itself.
    pub assumed_legacy_voter_status: Option<CopySourceVoterState>,
    pub total_bytes: u64,
    pub copied_bytes: u64,
    session_nonce: u64,
    next_page_number: u64,
    /// The last key that the source listed. A source that runs an older release continues after this key.
    last_listed_key: Option<RegisterKey>,
    /// The keys of the last page that have not been copied yet, with their ballots, sizes and checksums.
    keys_to_fetch: BTreeMap<RegisterKey, (Ballot, u64, Option<u32>)>,
    requested_keys: Vec<RegisterKey>,
    /// The voter status that the source reported with the final page of its key listing.
    /// `voter_status_when_fully_copied` is the most recent such status for which all listed keys have been
    /// copied.
    voter_status_at_listing_end: Option<CopySourceVoterState>,
    voter_status_when_fully_copied: Option<CopySourceVoterState>,
    /// Time at which the request in flight was sent.
    request_sent_at: Option<Mono>,
    /// Time at which the last response arrived.
    last_response_at: Mono,
    request_timeout: Duration,
    next_request_at: Mono,
}

impl CopySource {
    pub fn new(ctx: &mut Context, bit: u16, legacy: Option<CopySourceVoterState>) -> Self {
        Self {
            mask_bit: bit,
            session_id: ctx.rng.next_u64(),
            assumed_legacy_voter_status: legacy,
            total_bytes: 0,
            copied_bytes: 0,
            session_nonce: 0,
            next_page_number: 0,
            last_listed_key: None,
            keys_to_fetch: BTreeMap::new(),
            requested_keys: Vec::new(),
            voter_status_at_listing_end: None,
            voter_status_when_fully_copied: None,
            request_sent_at: None,
            last_response_at: Mono(0),
            request_timeout: REQUEST_TIMEOUT_RANGE.initial_delay,
            next_request_at: ctx.now.mono,
        }
    }

    /// Returns the source's voter status as of the last time that this node had copied all of the source's
    /// registers.
    pub fn voter_status_when_fully_copied(&self) -> Option<CopySourceVoterState> {
        self.voter_status_when_fully_copied
    }

    pub fn next_due(&self) -> Mono {
        self.next_request_at
    }

    /// Makes the next request due immediately, unless one is in flight. Called when writes are paused.
    pub fn expedite_next_request(&mut self, now: Mono) {
        if self.request_sent_at.is_none() {
            self.next_request_at = now;
        }
    }

    /// Returns the keys that were requested from this source and have not timed out.
    pub fn keys_in_flight(&self, now: Mono) -> &[RegisterKey] {
        if self.request_sent_at.is_some() && now < self.next_request_at { &self.requested_keys } else { &[] }
    }

    pub fn needs_entry(&self, entry: &RegisterEntry) -> bool {
        is_valid_content(&entry.content)
            && self.keys_to_fetch.contains_key(&(entry.store.clone(), entry.key.clone()))
    }

    /// Handles a page of keys. Returns whether it is the page that was requested.
    pub fn on_page(&mut self, now: Mono, page: KeyListingPage) -> bool {
        if page.page_number != self.next_page_number || !self.keys_to_fetch.is_empty() {
            return false;
        }
        let checksums = page.checksums.into_iter().flatten().map(Some).chain(std::iter::repeat(None));
        let keys = page.keys.into_iter().zip(checksums);
        let keys = keys
            .filter(|((_, key, ballot, _), _)| key.len() <= KEY_BYTES_MAX && *ballot != Ballot::default());
        self.keys_to_fetch = keys
            .map(|((store, key, ballot, bytes), checksum)| ((store, key), (ballot, bytes, checksum)))
            .collect();
        self.last_listed_key =
            self.keys_to_fetch.last_key_value().map(|(key, _)| key.clone()).or(self.last_listed_key.take());
        (self.session_nonce, self.next_page_number) = (page.nonce, page.page_number + 1);
        (self.voter_status_at_listing_end, self.total_bytes) =
            (page.source_state_if_last_page, page.total_bytes);
        self.on_response(now);
        true
    }

    /// Records the response to the request in flight, and adapts the timeout.
    pub fn on_response(&mut self, now: Mono) {
        if let Some(sent) = self.request_sent_at.take() {
            self.request_timeout = (4 * now.since(sent))
                .max(self.request_timeout / 2)
                .clamp(REQUEST_TIMEOUT_RANGE.initial_delay, REQUEST_TIMEOUT_RANGE.max_delay);
        }
        (self.next_request_at, self.last_response_at) = (now, now);
    }

    /// Converts the response of a source that runs an older release to a page of keys. Returns `None` if the
    /// response is a duplicate.
    pub fn page_from_legacy_response(
        &self,
        entries: &[RegisterEntry],
        has_more: bool,
    ) -> Option<KeyListingPage> {
        let key = |entry: &RegisterEntry| (entry.store.clone(), entry.key.clone());
        let is_duplicate = entries.first().is_some_and(|first| Some(key(first)) <= self.last_listed_key);
        let standing = self
            .assumed_legacy_voter_status
            .filter(|_| !is_duplicate && self.voter_status_at_listing_end.is_none())?;
        let listed = |entry: &RegisterEntry| {
            (entry.store.clone(), entry.key.clone(), entry.ballot, register_size(&key(entry), &entry.content))
        };
        let (keys, end) = (entries.iter().map(listed).collect(), (!has_more).then_some(standing));
        Some(KeyListingPage {
            page_number: self.next_page_number,
            keys,
            source_state_if_last_page: end,
            ..KeyListingPage::default()
        })
    }

    /// Removes the keys for which `is_copied` returns `true` from the needed keys.
    pub fn remove_copied_keys(
        &mut self,
        mut is_copied: impl FnMut(&RegisterKey, Ballot, Option<u32>) -> bool,
    ) {
        let mut copied = 0_u64;
        self.keys_to_fetch.retain(|key, (ballot, bytes, checksum)| {
            let is_copied = is_copied(key, *ballot, *checksum);
            if is_copied && object::container_of(&key.0).is_none() {
                copied = copied.saturating_add(*bytes);
            }
            !is_copied
        });
        self.copied_bytes = self.copied_bytes.saturating_add(copied);
        if self.keys_to_fetch.is_empty() {
            self.voter_status_when_fully_copied =
                self.voter_status_at_listing_end.or(self.voter_status_when_fully_copied);
        }
    }

    /// Sends the next request if it is due. `requested` holds the keys that are already being fetched from
    /// any source.
    pub fn send_next_request(
        &mut self,
        now: Mono,
        (node, workload, plan): (NodeId, &WorkloadName, &CopyPlan),
        requested: &mut BTreeSet<RegisterKey>,
        outbox: &mut RegisterOutbox,
    ) {
        if self.request_sent_at.is_some() && now < self.next_request_at {
            return;
        }
        if self.request_sent_at.take().is_some() {
            self.request_timeout = REQUEST_TIMEOUT_RANGE.next_delay(self.request_timeout);
        }
        let pause =
            if matches!(plan.goal, CopyGoal::JoinVoterSet(_)) { FAST_POLL_INTERVAL } else { POLL_INTERVAL };
        let is_idle = self.keys_to_fetch.is_empty() && self.voter_status_at_listing_end.is_some();
        self.requested_keys.clear();
        self.next_request_at = now + POLL_INTERVAL;
        if self.assumed_legacy_voter_status.is_some() {
            if self.voter_status_at_listing_end.is_some() {
                return;
            }
            outbox.send(
                Some(node),
                self.session_id,
                RegisterBody::Copy(workload.clone(), self.last_listed_key.clone()),
            );
        } else if is_idle && now < self.last_response_at + pause {
            self.next_request_at = self.last_response_at + pause;
            return;
        } else if self.keys_to_fetch.is_empty() {
            let scan = CopyMessage::RequestKeyPage {
                source_voter_set: plan.source_voter_set.0,
                nonce: self.session_nonce,
                page_number: self.next_page_number,
            };
            outbox.send_copy_message((node, workload.clone(), self.session_id), scan, None);
        } else {
            let mut bytes = 0_u64;
            for (key, (_, size, _)) in self.keys_to_fetch.iter().filter(|(key, _)| !requested.contains(*key))
            {
                bytes = bytes.saturating_add(*size);
                if bytes > FETCH_BYTES_MAX && !self.requested_keys.is_empty() {
                    break;
                }
                self.requested_keys.push(key.clone());
            }
            if self.requested_keys.is_empty() {
                return;
            }
            requested.extend(self.requested_keys.iter().cloned());
            let fetch = CopyMessage::FetchRegisters(self.requested_keys.clone());
            outbox.send_copy_message((node, workload.clone(), self.session_id), fetch, None);
        }
        (self.request_sent_at, self.next_request_at) = (Some(now), now + self.request_timeout);
    }
}
