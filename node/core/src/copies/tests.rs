use super::*;
use crate::context::Context;
use crate::interface::Output;
use crate::peer_message::PeerMessage;
use crate::protocol::spares::{Item, SpareMessage};
use crate::testing::TestMesh;
use orbweave_model::{Hash, WorkloadName};
use orbweave_state::record::Record;
use std::time::Duration;

const COMPONENT: Hash = Hash([9; 32]);

struct Sources {
    is_retiring: bool,
}

impl SpareSources for Sources {
    fn is_retiring(&self) -> bool {
        self.is_retiring
    }

    fn has_finished_job(&self, _: &WorkloadName, _: Hash) -> bool {
        false
    }

    fn finished_job(&self, _: &Context, _: &WorkloadName, _: Hash) -> Option<FinishedJob> {
        None
    }

    fn is_authorised(&self, _: &Record) -> bool {
        true
    }
}

/// Completes all fetches, and returns the messages that were sent.
fn settle(spares: &mut Spares, ctx: &mut Context, is_stored: bool) -> Vec<SpareMessage> {
    let mut sent = Vec::new();
    while let Some(output) = ctx.poll_output() {
        match output {
            Output::FetchSpare(fetch) => spares.on_fetched(ctx, fetch, is_stored, false),
            Output::Message { bytes, .. } => {
                let Ok(PeerMessage::Spares(message)) = PeerMessage::decode(&bytes) else {
                    panic!("another message")
                };
                sent.push(message);
            }
            other => panic!("{other:?}"),
        }
    }
    sent
}

#[test]
fn a_holder_offers_until_the_copy_is_confirmed_and_again_after_the_link_has_changed() {
    let (mut ctx, mut spares, peer) = (TestMesh::new().context(1), Spares::default(), NodeId([2; 32]));
    let duty = Duty { name: "shop".into(), other_holders: vec![peer], search: Some((1, [].into())) };
    let items = vec![Item::Component(COMPONENT)];
    spares.set_plan(ctx.now.mono, vec![(items[0].clone(), duty)], [(COMPONENT, 1)].into());
    let after = |spares: &mut Spares, ctx: &mut Context, seconds| {
        ctx.now.mono = ctx.now.mono + Duration::from_secs(seconds);
        spares.tick(ctx);
        let offers = settle(spares, ctx, true).len();
        let report = spares.reports(ctx.now.mono).next().unwrap();
        (offers, report.held, report.is_overdue)
    };
    assert_eq!(after(&mut spares, &mut ctx, 0), (0, 1, false), "the disk is checked first");
    assert_eq!(after(&mut spares, &mut ctx, 1), (1, 1, false));
    assert_eq!(after(&mut spares, &mut ctx, 200), (1, 1, true));
    spares.handle_message(&mut ctx, &Sources { is_retiring: false }, peer, SpareMessage::Held(items));
    assert_eq!(after(&mut spares, &mut ctx, 200), (0, 2, false));
    spares.on_link_changed(peer);
    assert_eq!(after(&mut spares, &mut ctx, 1), (1, 1, false));
}

#[test]
fn a_complete_item_is_offered_to_a_holder_that_a_new_plan_adds() {
    let (mut ctx, mut spares) = (TestMesh::new().context(1), Spares::default());
    let item = Item::Ledger(Ledger::Audit, 1);
    let mut offers_for = |other_holders: Vec<NodeId>| {
        let duty = Duty { name: String::new(), other_holders, search: None };
        spares.set_plan(ctx.now.mono, vec![(item.clone(), duty)], [].into());
        spares.tick(&mut ctx);
        settle(&mut spares, &mut ctx, true)
    };
    assert_eq!(offers_for(Vec::new()), []);
    assert_eq!(offers_for(vec![NodeId([2; 32])]), [SpareMessage::Offer(vec![item.clone()])]);
}

#[test]
fn a_missing_component_that_arrives_is_offered_before_its_next_search() {
    let (mut ctx, mut spares) = (TestMesh::new().context(1), Spares::default());
    let duty =
        Duty { name: "shop".into(), other_holders: vec![NodeId([2; 32])], search: Some((1, [].into())) };
    let offer = || SpareMessage::Offer(vec![Item::Component(COMPONENT)]);
    spares.set_plan(ctx.now.mono, vec![(Item::Component(COMPONENT), duty)], [(COMPONENT, 1)].into());
    for _ in 0..2 {
        spares.tick(&mut ctx);
        assert_eq!(settle(&mut spares, &mut ctx, false), []);
    }
    spares.handle_message(&mut ctx, &Sources { is_retiring: false }, NodeId([3; 32]), offer());
    settle(&mut spares, &mut ctx, true);
    spares.tick(&mut ctx);
    assert_eq!(settle(&mut spares, &mut ctx, true), [offer()]);
}

#[test]
fn an_offer_that_is_confirmed_whole_is_followed_by_the_next_at_once() {
    let (mut ctx, mut spares, peer) = (TestMesh::new().context(1), Spares::default(), NodeId([2; 32]));
    let hashes = (0..200).map(|n| Hash([n; 32]));
    let duty = || Duty { name: "shop".into(), other_holders: vec![peer], search: Some((1, [].into())) };
    let duties = hashes.clone().map(|hash| (Item::Component(hash), duty())).collect();
    spares.set_plan(ctx.now.mono, duties, hashes.map(|hash| (hash, 1)).collect());
    spares.tick(&mut ctx);
    assert_eq!(settle(&mut spares, &mut ctx, true), [], "the disk is checked first");
    spares.tick(&mut ctx);
    let mut sizes = Vec::new();
    while let Some(SpareMessage::Offer(items)) = settle(&mut spares, &mut ctx, true).pop() {
        sizes.push(items.len());
        spares.handle_message(&mut ctx, &Sources { is_retiring: false }, peer, SpareMessage::Held(items));
    }
    assert_eq!(sizes, [64, 64, 64, 8]);
    assert_eq!(spares.reports(ctx.now.mono).filter(|report| report.held == 2).count(), 200);
}

#[test]
fn a_costly_plan_waits_over_30_seconds_only_without_changes_jobs_and_schedules() {
    let seconds_until_plan = |pause, is_changed, has_jobs| {
        let (mut ctx, mut spares) = (TestMesh::new().context(1), Spares::default());
        spares.set_plan(ctx.now.mono, Vec::new(), [].into());
        if is_changed {
            spares.invalidate_plan();
        }
        (1..1000).find(|_| {
            ctx.now.mono = ctx.now.mono + Duration::from_secs(1);
            spares.needs_plan(&ctx, false, Duration::from_secs(pause), has_jobs)
        })
    };
    assert_eq!(seconds_until_plan(1, true, false), Some(1));
    assert_eq!(seconds_until_plan(1, false, false), Some(30));
    assert_eq!(seconds_until_plan(100, true, false), Some(30));
    assert_eq!(seconds_until_plan(100, false, true), Some(30));
    assert_eq!(seconds_until_plan(100, false, false), Some(100));
}

#[test]
fn only_a_stored_copy_on_a_node_that_stays_is_confirmed() {
    let confirms = |item: Item, is_retiring, is_stored| {
        let (mut ctx, mut spares) = (TestMesh::new().context(1), Spares::default());
        spares.set_plan(ctx.now.mono, Vec::new(), [(COMPONENT, 1)].into());
        spares.handle_message(
            &mut ctx,
            &Sources { is_retiring },
            NodeId([2; 32]),
            SpareMessage::Offer(vec![item.clone()]),
        );
        settle(&mut spares, &mut ctx, is_stored) == [SpareMessage::Held(vec![item])]
    };
    for item in [Item::Component(COMPONENT), Item::Ledger(Ledger::Audit, 1)] {
        assert!(confirms(item.clone(), false, true));
        assert!(!confirms(item.clone(), true, true) && !confirms(item, false, false));
    }
    assert!(!confirms(Item::Component(Hash([1; 32])), false, true), "no workload has that component");
}
