//! The ticket ledger: convergence, use limits, removal, revocation and proofs.

use crate::fixture::{DAY, Fixture, HOUR, NOW, key, node};
use orbweave_golden::pinned;
use orbweave_model::{Hash, NodeId, Wall};
use orbweave_trust::ledger::{
    Admitter, EXPIRED_TICKET_RETENTION, LEDGER_ENTRIES_MAX, LedgerUpdateError, TicketCredential,
    TicketLedger, TicketProof, TicketRefusal, is_authorised_update,
};
use orbweave_trust::{Roles, Strict, TICKETS_MAX, TicketBook, TicketError};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use std::collections::BTreeSet;

const TOKEN: [u8; 32] = [5; 32];
const ADMITTERS: usize = 3;

fn admitter(world: &Fixture, index: usize) -> Admitter<'_> {
    Admitter { node: NodeId([index as u8; 32]), key: &world.admission, authority: &world.authority, now: NOW }
}

fn exchange(from: (&mut TicketLedger, &Admitter<'_>), to: (&mut TicketLedger, &Admitter<'_>)) {
    let offer = from.0.encode_offer(from.1, [0; 32]);
    let reply = to.0.merge_offer(to.1, &offer).unwrap();
    assert_eq!(from.0.merge_reply(from.1, Hash::of(&offer), &reply), Ok(to.1.node));
}

fn exchange_between(world: &Fixture, ledgers: &mut [TicketLedger], from: usize, to: usize) {
    if let Ok([first, second]) = ledgers.get_disjoint_mut([from, to]) {
        exchange((first, &admitter(world, from)), (second, &admitter(world, to)));
    }
}

fn converge(world: &Fixture, ledgers: &mut [TicketLedger]) {
    for to in (1..ADMITTERS).chain(1..ADMITTERS) {
        exchange_between(world, ledgers, 0, to);
    }
}

/// Returns the ledgers of all admitting nodes, which know one ticket.
fn ledgers_with_ticket(world: &Fixture, uses: u32) -> Vec<TicketLedger> {
    let mut ledgers = vec![TicketLedger::default(); ADMITTERS];
    ledgers[0].issue(&admitter(world, 0), &TOKEN, uses, NOW + HOUR).unwrap();
    converge(world, &mut ledgers);
    ledgers
}

fn reserve(ledger: &mut TicketLedger, me: &Admitter<'_>, joiner: u8) -> Result<(), TicketRefusal> {
    ledger.reserve_use(me, TicketCredential::Token(&TOKEN), NodeId([joiner; 32]))
}

/// A join in progress at one admitting node. Each step handles one message.
struct Join {
    at: usize,
    joiner: u8,
    offer: Option<Vec<u8>>,
    unsent: Vec<usize>,
    replies: Vec<Vec<u8>>,
}

impl Join {
    /// Returns whether the node was admitted, once that is decided.
    fn step(&mut self, world: &Fixture, ledgers: &mut [TicketLedger]) -> Option<bool> {
        let me = admitter(world, self.at);
        let Some(offer) = &self.offer else {
            let is_refused = reserve(&mut ledgers[self.at], &me, self.joiner).is_err();
            self.offer = Some(ledgers[self.at].encode_offer(&me, [self.joiner; 32]));
            return is_refused.then_some(false);
        };
        if let Some(to) = self.unsent.pop() {
            self.replies.push(ledgers[to].merge_offer(&admitter(world, to), offer).unwrap());
        } else if let Some(reply) = self.replies.pop() {
            ledgers[self.at].merge_reply(&me, Hash::of(offer), &reply).unwrap();
        } else {
            return Some(
                ledgers[self.at].confirm_use(&me, &Hash::of(&TOKEN), NodeId([self.joiner; 32])).is_ok(),
            );
        }
        None
    }
}

#[derive(Debug, Clone)]
enum Action {
    Issue(u8),
    Remove(u8),
    Reserve(u8, u8),
    Exchange(usize),
    Replay(prop::sample::Index),
    Restart,
}

fn any_action() -> impl Strategy<Value = Action> {
    prop_oneof![
        (0..2u8).prop_map(Action::Issue),
        (0..6u8).prop_map(Action::Remove),
        (0..6u8, 0..5u8).prop_map(|(ticket, joiner)| Action::Reserve(ticket, joiner)),
        (0..ADMITTERS).prop_map(Action::Exchange),
        any::<prop::sample::Index>().prop_map(Action::Replay),
        Just(Action::Restart),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(41), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn each_side_of_a_partition_admits_exactly_up_to_the_limit_in_any_interleaving(
        uses in 1..4u32,
        sides in prop::array::uniform3(prop::bool::weighted(0.2)),
        requests in prop::collection::vec((0..ADMITTERS, 10..16u8), 1..7),
        schedule in prop::collection::vec(any::<prop::sample::Index>(), 42),
    ) {
        let world = Fixture::new();
        let mut ledgers = ledgers_with_ticket(&world, uses);
        let start = |&(at, joiner): &(usize, u8)| {
            let unsent = (0..ADMITTERS).filter(|to| *to != at && sides[*to] == sides[at]).collect();
            Join { at, joiner, offer: None, unsent, replies: Vec::new() }
        };
        let mut joins: Vec<Join> = requests.iter().map(start).collect();
        let mut admitted = BTreeSet::new();
        for choice in schedule {
            if joins.is_empty() {
                break;
            }
            let index = choice.index(joins.len());
            if let Some(is_admitted) = joins[index].step(&world, &mut ledgers) {
                let join = joins.remove(index);
                admitted.extend(is_admitted.then_some((sides[join.at], join.joiner)));
            }
        }
        prop_assert!(joins.is_empty());
        for side in [false, true] {
            let applicants: BTreeSet<u8> = requests.iter().filter(|r| sides[r.0] == side).map(|r| r.1).collect();
            let count = admitted.iter().filter(|(at, _)| *at == side).count();
            prop_assert_eq!(count, applicants.len().min(uses as usize));
        }
    }

    #[test]
    fn ledgers_converge_and_no_replay_or_restart_undoes_a_removal(
        actions in prop::collection::vec((0..ADMITTERS, any_action()), 1..30),
    ) {
        let world = Fixture::new();
        let mut ledgers = vec![TicketLedger::default(); ADMITTERS];
        let removed = |ledger: &TicketLedger| -> BTreeSet<Hash> {
            let tickets = ledger.tickets(&admitter(&world, 0)).into_iter();
            tickets.filter(|t| t.refusal == Some(TicketRefusal::Removed)).map(|t| t.id).collect()
        };
        let (mut offers, mut all_removed) = (Vec::new(), BTreeSet::new());
        for (at, action) in actions {
            let (me, before) = (admitter(&world, at), removed(&ledgers[at]));
            offers.push(ledgers[at].encode_offer(&me, [0; 32]));
            match action {
                Action::Issue(n) => drop(ledgers[at].issue(&me, &[2 * at as u8 + n; 32], 2, NOW + HOUR)),
                Action::Remove(ticket) => ledgers[at].remove(&Hash::of(&[ticket; 32])),
                Action::Reserve(ticket, joiner) => {
                    let _ = ledgers[at].reserve_use(&me, TicketCredential::Token(&[ticket; 32]), NodeId([joiner; 32]));
                }
                Action::Exchange(to) => exchange_between(&world, &mut ledgers, at, to),
                Action::Replay(offer) => drop(ledgers[at].merge_offer(&me, &offers[offer.index(offers.len())]).unwrap()),
                Action::Restart => {
                    prop_assert_eq!(&TicketLedger::decode(&me, &ledgers[at].encode()).unwrap(), &ledgers[at]);
                }
            }
            prop_assert!(removed(&ledgers[at]).is_superset(&before));
            prop_assert!(ledgers[at].tickets(&me).iter().all(|t| t.joined_nodes.len() <= 2));
            all_removed.extend(removed(&ledgers[at]));
        }
        converge(&world, &mut ledgers);
        prop_assert!(ledgers.iter().all(|ledger| *ledger == ledgers[0]));
        prop_assert_eq!(removed(&ledgers[0]), all_removed);
    }

    #[test]
    fn an_altered_offer_changes_nothing(position in any::<prop::sample::Index>(), bits in 1..=255u8) {
        let world = Fixture::new();
        let (me, mut ledger) = (admitter(&world, 0), TicketLedger::default());
        ledger.issue(&me, &TOKEN, 1, NOW + HOUR).unwrap();
        let mut offer = ledger.encode_offer(&me, [0; 32]);
        *position.get_mut(&mut offer) ^= bits;
        let mut other = TicketLedger::default();
        prop_assert!(other.merge_offer(&admitter(&world, 1), &offer).is_err());
        prop_assert_eq!(other, TicketLedger::default());
    }
}

#[test]
fn a_node_that_missed_the_uses_of_a_ticket_cannot_displace_them() {
    let (world, id) = (Fixture::new(), Hash::of(&TOKEN));
    let (present, absent) = (admitter(&world, 0), admitter(&world, 1));
    let mut ledgers = ledgers_with_ticket(&world, 2);
    for joiner in [8, 9] {
        reserve(&mut ledgers[0], &present, joiner).unwrap();
        ledgers[0].confirm_use(&present, &id, NodeId([joiner; 32])).unwrap();
    }
    // The lowest ID wins among equal timestamps.
    reserve(&mut ledgers[1], &absent, 7).unwrap();
    exchange_between(&world, &mut ledgers, 1, 0);
    assert_eq!(ledgers[1].confirm_use(&absent, &id, NodeId([7; 32])), Err(TicketRefusal::UsedUp(2)));
}

#[test]
fn a_node_that_fetches_a_ticket_is_known_as_its_holder_without_another_exchange() {
    let world = Fixture::new();
    let (hub, leaf) = (admitter(&world, 0), admitter(&world, 1));
    let mut ledgers = vec![TicketLedger::default(); 2];
    ledgers[0].issue(&hub, &TOKEN, 1, NOW + HOUR).unwrap();
    exchange_between(&world, &mut ledgers, 1, 0);
    assert_eq!(ledgers[0].tickets(&hub)[0].storing_nodes, [hub.node, leaf.node]);
    assert!(!ledgers[0].has_unlisted_holders(&Hash::of(&TOKEN)));
    for index in 2..70 {
        exchange((&mut TicketLedger::default(), &admitter(&world, index)), (&mut ledgers[0], &hub));
    }
    assert!(ledgers[0].has_unlisted_holders(&Hash::of(&TOKEN)));
}

#[test]
fn a_probe_is_small_and_only_an_equal_ledger_acknowledges_it() {
    let world = Fixture::new();
    let (me, other) = (admitter(&world, 0), admitter(&world, 1));
    let mut ledgers = ledgers_with_ticket(&world, 100);
    (0..100).for_each(|joiner| reserve(&mut ledgers[0], &me, joiner).unwrap());
    for expected in [Err(LedgerUpdateError::LedgersDiffer), Ok(other.node)] {
        let probe = ledgers[0].encode_probe(&me, [0; 32]);
        let reply = ledgers[1].merge_offer(&other, &probe).unwrap();
        assert!(probe.len() < 256 && reply.len() < 256);
        assert_eq!(ledgers[0].merge_reply(&me, Hash::of(&probe), &reply), expected);
        converge(&world, &mut ledgers);
    }
}

#[test]
fn a_key_that_may_not_admit_cannot_add_a_ticket_or_acknowledge_an_offer() {
    let world = Fixture::new();
    let (me, mut ledger) = (admitter(&world, 0), TicketLedger::default());
    let member = Admitter { key: &world.operator, ..admitter(&world, 1) };
    let mut forged = TicketLedger::default();
    forged.issue(&member, &TOKEN, 1, NOW + HOUR).unwrap();
    assert_eq!(
        ledger.merge_offer(&me, &forged.encode_offer(&member, [0; 32])),
        Err(LedgerUpdateError::Unauthorised)
    );
    assert!(!is_authorised_update(&world.authority, NOW, &forged.encode_offer(&member, [0; 32])));
    assert!(is_authorised_update(&world.authority, NOW, &ledger.encode_offer(&me, [0; 32])));
    // A valid signature on the offer does not validate the tickets in it.
    ledger.merge_offer(&me, &forged.encode_offer(&admitter(&world, 1), [0; 32])).unwrap();
    assert_eq!(ledger, TicketLedger::default());

    let offer = ledger.encode_offer(&me, [1; 32]);
    let reply = TicketLedger::default().merge_offer(&member, &offer).unwrap();
    assert_eq!(ledger.merge_reply(&me, Hash::of(&offer), &reply), Err(LedgerUpdateError::Unauthorised));
    let reply = TicketLedger::default().merge_offer(&admitter(&world, 1), &offer).unwrap();
    let later = Hash::of(&ledger.encode_offer(&me, [2; 32]));
    assert_eq!(ledger.merge_reply(&me, later, &reply), Err(LedgerUpdateError::ReplyToOtherOffer));
}

#[test]
fn a_proof_admits_only_its_node_under_its_name_and_the_id_admits_nobody() {
    let world = Fixture::new();
    let (me, mut ledger) = (admitter(&world, 1), ledgers_with_ticket(&world, 2).remove(1));
    let proof = TicketProof::new(&TOKEN, world.mesh(), node(1), "a");
    let mut renamed = proof.clone();
    renamed.node_name = "b".to_owned();
    let mut from_id = TicketProof::new(&proof.ticket_id.0, world.mesh(), node(1), "a");
    from_id.ticket_id = proof.ticket_id;
    for (claim, joiner) in [
        (TicketCredential::Proof(&proof), node(2)),
        (TicketCredential::Proof(&renamed), node(1)),
        (TicketCredential::Proof(&from_id), node(1)),
        (TicketCredential::Token(&proof.ticket_id.0), node(1)),
    ] {
        assert_eq!(ledger.reserve_use(&me, claim, joiner), Err(TicketRefusal::Unknown));
    }
    assert_eq!(ledger.reserve_use(&me, TicketCredential::Proof(&proof), node(1)), Ok(()));
    for bytes in [proof.encode(), ledger.encode(), ledger.encode_offer(&me, [0; 32])] {
        assert!(!bytes.windows(TOKEN.len()).any(|window| window == TOKEN));
    }
}

#[test]
fn a_ticket_ends_with_its_lifetime_its_issuer_and_its_issuers_key() {
    let (mut world, delegate) = (Fixture::new(), key(40));
    let delegation = world.delegate(delegate.public(), Roles::ADMIT, NOW + HOUR);
    world.authority.apply(&delegation, &Strict).unwrap();
    let issuer = Admitter { key: &delegate, ..admitter(&world, 0) };
    let (mut original, mut copy) = (TicketLedger::default(), TicketLedger::default());
    original.issue(&issuer, &TOKEN, 1, NOW + DAY).unwrap();
    exchange((&mut original, &issuer), (&mut copy, &admitter(&world, 1)));

    let at = |now| Admitter { now, ..admitter(&world, 1) };
    assert_eq!(reserve(&mut copy.clone(), &at(NOW), 9), Ok(()));
    assert_eq!(reserve(&mut copy, &at(NOW + 2 * HOUR), 9), Err(TicketRefusal::IssuerUntrusted));
    assert_eq!(reserve(&mut copy, &at(NOW + DAY), 9), Err(TicketRefusal::Expired));
    let late = at(NOW + DAY + EXPIRED_TICKET_RETENTION);
    assert_eq!(TicketLedger::decode(&late, &copy.encode()), Ok(TicketLedger::default()));

    for revoked in [delegate.public(), issuer.node.into()] {
        let mut authority = world.authority.clone();
        authority.apply(&world.revoke(revoked), &Strict).unwrap();
        let (me, mut copy) = (Admitter { authority: &authority, ..at(NOW) }, copy.clone());
        assert_eq!(reserve(&mut copy, &me, 9), Err(TicketRefusal::IssuerUntrusted));
        assert_eq!(
            copy.merge_offer(&me, &original.encode_offer(&issuer, [0; 32])),
            Err(LedgerUpdateError::Unauthorised)
        );
    }
}

#[test]
fn a_full_ledger_stays_bounded_and_does_not_revive_a_dropped_removal() {
    let world = Fixture::new();
    let (me, mut ledgers) = (admitter(&world, 0), ledgers_with_ticket(&world, 1));
    let outdated = ledgers[1].encode_offer(&admitter(&world, 1), [0; 32]);
    ledgers[0].remove(&Hash::of(&TOKEN));
    for side in 0..2 {
        let mut full = TicketLedger::default();
        let mut issue =
            |n: usize| full.issue(&me, &Hash::of(format!("{side} {n}").as_bytes()).0, 1, NOW + DAY);
        (0..TICKETS_MAX).for_each(|n| issue(n).unwrap());
        assert_eq!(issue(TICKETS_MAX), Err(TicketError::TooMany));
        ledgers[0].merge_offer(&me, &full.encode_offer(&me, [0; 32])).unwrap();
    }
    ledgers[0].merge_offer(&me, &outdated).unwrap();
    assert_eq!(ledgers[0].tickets(&me).len(), LEDGER_ENTRIES_MAX);
    assert_eq!(reserve(&mut ledgers[0], &me, 9), Err(TicketRefusal::Unknown));
}

#[test]
fn a_ticket_book_opens_with_its_uses() {
    let world = Fixture::new();
    let (me, mut book) = (admitter(&world, 0), TicketBook::new());
    book.issue(TOKEN, 2, NOW + HOUR).unwrap();
    book.redeem(&TOKEN, NodeId([7; 32]), Wall(0)).unwrap();
    let mut ledger = TicketLedger::decode(&me, &book.encode()).unwrap();
    let proof = TicketProof::new(&TOKEN, world.mesh(), node(1), "a");
    assert_eq!(
        ledger.reserve_use(&me, TicketCredential::Proof(&proof), node(1)),
        Err(TicketRefusal::NeedsToken)
    );
    let outcomes = [8, 9, 7].map(|joiner| reserve(&mut ledger, &me, joiner));
    assert_eq!(outcomes, [Ok(()), Err(TicketRefusal::UsedUp(2)), Ok(())]);
}

#[test]
fn ledger_encodings_are_stable() {
    let world = Fixture::new();
    let (me, mut ledger) = (admitter(&world, 0), ledgers_with_ticket(&world, 2).remove(0));
    reserve(&mut ledger, &me, 9).unwrap();
    ledger.confirm_use(&me, &Hash::of(&TOKEN), NodeId([9; 32])).unwrap();
    assert_eq!(TicketLedger::decode(&me, &pinned!("ticket-ledger", &ledger.encode())).as_ref(), Ok(&ledger));
    pinned!("ticket-offer", &ledger.encode_offer(&me, [1; 32]));
    pinned!("ticket-probe", &ledger.encode_probe(&me, [1; 32]));
    let proof = TicketProof::new(&TOKEN, world.mesh(), node(1), "a");
    assert_eq!(TicketProof::decode(&pinned!("ticket-proof", &proof.encode())), Ok(proof));
}
