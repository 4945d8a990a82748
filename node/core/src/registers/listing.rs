//! Lists the keys of a store by merging the listings of a quorum of voters. A key that is added or deleted
//! concurrently may be missed.

use super::proposing::NO_VOTERS_MESSAGE;
use super::transfers::TransferWaits;
use super::view::{RegistersView, VoterSet};
use super::{REQUEST_RESEND_DELAY, Registers};
use crate::common::Quorum;
use crate::context::Context;
use crate::durability::StoreError::Refused;
use crate::interface::Direction;
use crate::io::CommandId;
use crate::register::{Ballot, Place, RegisterBody, StoreOutcome};
use orbweave_model::{Mono, NodeId, WorkloadName};
use rand::Rng;
use std::collections::BTreeMap;

type KeyPage = (Vec<(String, Ballot, bool)>, bool);

#[derive(Debug)]
pub(super) struct KeyListing {
    operation_id: CommandId,
    start_after: Place,
    voters: VoterSet,
    needed_page_count: usize,
    pages_by_voter: BTreeMap<NodeId, KeyPage>,
    retry_at: Mono,
    /// `None` until the first request has been sent.
    transfer_waits: Option<TransferWaits>,
}

impl KeyListing {
    pub fn next_due(&self) -> Mono {
        self.retry_at
    }
}

impl Registers {
    pub(super) fn start_listing(
        &mut self,
        ctx: &mut Context,
        view: &RegistersView<'_>,
        command: CommandId,
        (workload, store, after): (WorkloadName, String, String),
    ) {
        let Some(voters) = view.store_lookup.voters(&workload) else {
            return self.pending_operations.respond(command, Err(Refused(NO_VOTERS_MESSAGE.to_owned())));
        };
        let place = Place { workload, change: voters.id, store, key: after };
        self.list_keys_on(ctx, command, place, (Quorum(&voters.nodes).majority_size(), voters));
    }

    /// Lists the keys after `place`, from the pages of the given number of voters.
    pub(super) fn list_keys_on(
        &mut self,
        ctx: &mut Context,
        command: CommandId,
        place: Place,
        (needed_page_count, voters): (usize, VoterSet),
    ) {
        let (number, retry_at) = (ctx.rng.next_u64(), ctx.now.mono);
        self.key_listings_by_round.insert(
            number,
            KeyListing {
                operation_id: command,
                start_after: place,
                voters,
                needed_page_count,
                pages_by_voter: BTreeMap::new(),
                retry_at,
                transfer_waits: None,
            },
        );
        self.advance_listings(ctx);
    }

    /// Sends list requests that are due to the voters that have not responded.
    pub(super) fn advance_listings(&mut self, ctx: &Context) {
        let (now, commands) = (ctx.now.mono, &self.pending_operations);
        self.key_listings_by_round.retain(|_, listing| commands.is_pending(listing.operation_id));
        for (number, listing) in
            self.key_listings_by_round.iter_mut().filter(|(_, listing)| listing.retry_at <= now)
        {
            listing.retry_at = now + REQUEST_RESEND_DELAY;
            for node in listing.voters.nodes.iter().filter(|node| !listing.pages_by_voter.contains_key(node))
            {
                let (waits, link) = (listing.transfer_waits.as_mut(), (*node, Direction::Incoming));
                if !waits.is_some_and(|waits| waits.should_wait(&self.slow_transfers, now, link)) {
                    let to = (*node != ctx.me).then_some(*node);
                    self.outbox.send(to, *number, RegisterBody::List(listing.start_after.clone()));
                }
            }
            listing.transfer_waits.get_or_insert_with(|| TransferWaits::new(now));
        }
    }

    pub(super) fn on_list_response(
        &mut self,
        from: NodeId,
        number: u64,
        keys: Vec<(String, Ballot, bool)>,
        has_more: bool,
    ) {
        let Some(listing) = self.key_listings_by_round.get_mut(&number) else { return };
        if listing.voters.nodes.contains(&from) {
            listing.pages_by_voter.insert(from, (keys, has_more));
        }
        if listing.pages_by_voter.len() >= listing.needed_page_count
            && let Some(KeyListing { operation_id: command, pages_by_voter: pages, .. }) =
                self.key_listings_by_round.remove(&number)
        {
            let (keys, next) = merge_pages(pages.into_values());
            self.pending_operations.respond(command, Ok(StoreOutcome::Keys(keys, next)));
        }
    }
}

/// Merges the pages of keys that the voters returned. The result lists the keys that currently have a value,
/// within the key range covered by all pages. If more keys follow, it also includes the last key of that
/// range, from which to continue.
fn merge_pages(pages: impl Iterator<Item = KeyPage>) -> (Vec<String>, Option<String>) {
    let (mut newest, mut end) = (BTreeMap::<String, (Ballot, bool)>::new(), None::<String>);
    for (keys, has_more) in pages {
        if has_more && let Some((last, ..)) = keys.last() {
            end = Some(end.map_or(last.clone(), |end| end.min(last.clone())));
        }
        for (key, ballot, has_value) in keys {
            let known = newest.entry(key).or_default();
            *known = (*known).max((ballot, has_value));
        }
    }
    let is_covered = |key: &String| end.as_ref().is_none_or(|end| key <= end);
    let present = newest.into_iter().filter(|(key, (_, has_value))| *has_value && is_covered(key));
    (present.map(|(key, _)| key).collect(), end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_ballot_in_a_quorum_determines_which_keys_exist() {
        let page = |keys: &[(&str, u64, bool)], has_more| {
            let key = |(key, ballot, has_value): &(&str, u64, bool)| {
                ((*key).to_owned(), Ballot(*ballot, 0), *has_value)
            };
            (keys.iter().map(key).collect(), has_more)
        };
        let one = page(&[("a", 1, true), ("b", 5, false), ("d", 1, true)], true);
        let other = page(&[("b", 4, true), ("c", 2, true), ("e", 2, true)], true);
        let (keys, next) = merge_pages([one.clone(), other].into_iter());
        assert_eq!(
            (keys, next),
            (vec!["a".to_owned(), "c".to_owned(), "d".to_owned()], Some("d".to_owned()))
        );
        let (keys, next) = merge_pages([one, page(&[], false)].into_iter());
        assert_eq!((keys.len(), next.as_deref()), (2, Some("d")));
    }
}
