//! The keys of a store: what most voters list together. A key that comes or goes meanwhile may be missed.

use super::proposing::NO_VOTERS;
use super::view::{View, Voters};
use super::{RETRY_AFTER, Registers};
use crate::common::Quorum;
use crate::context::Context;
use crate::durability::StoreError::Refused;
use crate::io::CommandId;
use crate::register::{Ballot, Place, RegisterBody, StoreOutcome};
use orbweave_model::{Mono, NodeId, WorkloadName};
use rand::Rng;
use std::collections::BTreeMap;

type Page = (Vec<(String, Ballot, bool)>, bool);

#[derive(Debug)]
pub(super) struct Listing {
    command: CommandId,
    place: Place,
    voters: Voters,
    pages: BTreeMap<NodeId, Page>,
    again: Mono,
}

impl Listing {
    pub fn due(&self) -> Mono {
        self.again
    }
}

impl Registers {
    pub(super) fn list(
        &mut self,
        ctx: &mut Context,
        view: &View<'_>,
        command: CommandId,
        (workload, store, after): (WorkloadName, String, String),
    ) {
        let Some(voters) = view.others.voters(&workload) else {
            return self.commands.answer(command, Err(Refused(NO_VOTERS.to_owned())));
        };
        let place = Place { workload, change: voters.change, store, key: after };
        let (number, again) = (ctx.rng.next_u64(), ctx.now.mono);
        self.listings.insert(number, Listing { command, place, voters, pages: BTreeMap::new(), again });
        self.advance_listings(ctx);
    }

    /// Asks voters that said nothing yet.
    pub(super) fn advance_listings(&mut self, ctx: &Context) {
        let (now, commands) = (ctx.now.mono, &self.commands);
        self.listings.retain(|_, listing| commands.is_open(listing.command));
        for (number, listing) in self.listings.iter_mut().filter(|(_, listing)| listing.again <= now) {
            listing.again = now + RETRY_AFTER;
            for node in listing.voters.nodes.iter().filter(|node| !listing.pages.contains_key(node)) {
                let to = (*node != ctx.me).then_some(*node);
                self.post.send(to, *number, RegisterBody::List(listing.place.clone()));
            }
        }
    }

    pub(super) fn on_listed(
        &mut self,
        from: NodeId,
        number: u64,
        keys: Vec<(String, Ballot, bool)>,
        is_more: bool,
    ) {
        let Some(listing) = self.listings.get_mut(&number) else { return };
        listing.pages.insert(from, (keys, is_more));
        if Quorum(&listing.voters.nodes).is_most(|node| listing.pages.contains_key(node))
            && let Some(Listing { command, pages, .. }) = self.listings.remove(&number)
        {
            let (keys, next) = merged(pages.into_values());
            self.commands.answer(command, Ok(StoreOutcome::Keys(keys, next)));
        }
    }
}

/// The keys that are there by the newest that any voter says, up to where all pages reach; and the last one
/// that was looked at, where there are more.
fn merged(pages: impl Iterator<Item = Page>) -> (Vec<String>, Option<String>) {
    let (mut newest, mut end) = (BTreeMap::<String, (Ballot, bool)>::new(), None::<String>);
    for (keys, is_more) in pages {
        if is_more && let Some((last, ..)) = keys.last() {
            end = Some(end.map_or(last.clone(), |end| end.min(last.clone())));
        }
        for (key, ballot, is_there) in keys {
            let known = newest.entry(key).or_default();
            *known = (*known).max((ballot, is_there));
        }
    }
    let reached = |key: &String| end.as_ref().is_none_or(|end| key <= end);
    let there = newest.into_iter().filter(|(key, (_, is_there))| *is_there && reached(key));
    (there.map(|(key, _)| key).collect(), end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_word_of_most_voters_tells_which_keys_there_are() {
        let page = |keys: &[(&str, u64, bool)], is_more| {
            let key = |(key, ballot, is_there): &(&str, u64, bool)| {
                ((*key).to_owned(), Ballot(*ballot, 0), *is_there)
            };
            (keys.iter().map(key).collect(), is_more)
        };
        let one = page(&[("a", 1, true), ("b", 5, false), ("d", 1, true)], true);
        let other = page(&[("b", 4, true), ("c", 2, true), ("e", 2, true)], true);
        let (keys, next) = merged([one.clone(), other].into_iter());
        assert_eq!(
            (keys, next),
            (vec!["a".to_owned(), "c".to_owned(), "d".to_owned()], Some("d".to_owned()))
        );
        let (keys, next) = merged([one, page(&[], false)].into_iter());
        assert_eq!((keys.len(), next.as_deref()), (2, Some("d")));
    }
}
