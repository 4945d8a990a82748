//! Unit tests for voter selection and election.

mod home;

use super::VoterManager;
use super::election::ElectionProposer;
use super::history::VoterHistory;
use super::planning::{choose_initial_voters, choose_next_voters};
use super::publishing::CORRECTION_INTERVAL;
use super::view::{PublishedVoterRecords, Reachability, VoterGroup, VoterNodeLookup, VoterNodeStatus};
use crate::context::Context;
use crate::durability::roster::{ElectionBallot, Roster, VoterElectionState};
use crate::durability::{NodeStopRiskKind, VoterChangeObstacle, VoterChangeRequest};
use crate::exclusive::Exclusive;
use crate::leases::VoterStatus;
use crate::testing::TestMesh;
use orbweave_model::{Labels, Mono, NodeId, Selector, Wall, WorkloadName};
use orbweave_trust::Strict;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// A set of test nodes, indexed from 0.
struct Fleet {
    name: WorkloadName,
    contexts: Vec<Context>,
    zones: Vec<&'static str>,
    labels: Vec<Labels>,
    requires: Selector,
    dead: BTreeSet<usize>,
    drained: BTreeSet<usize>,
    legacy: BTreeSet<usize>,
}

impl Fleet {
    fn new(zones: &[&'static str]) -> Self {
        let papers = TestMesh::new();
        let context = |number: usize| {
            let mut ctx = papers.context(number as u8 + 1);
            ctx.signature_verifier = Arc::new(Strict);
            ctx
        };
        Self {
            name: "shop".parse().unwrap(),
            contexts: (0..zones.len()).map(context).collect(),
            zones: zones.to_vec(),
            labels: vec![Labels::default(); zones.len()],
            requires: Selector::default(),
            dead: BTreeSet::new(),
            drained: BTreeSet::new(),
            legacy: BTreeSet::new(),
        }
    }

    fn ids(&self, numbers: &[usize]) -> Vec<NodeId> {
        numbers.iter().map(|number| self.contexts[*number].me).collect()
    }

    fn number(&self, node: NodeId) -> usize {
        self.contexts.iter().position(|ctx| ctx.me == node).unwrap()
    }

    fn voters(&self, numbers: &[usize]) -> Exclusive {
        Exclusive { voters: self.ids(numbers), lease_ms: 2_000, next: None }
    }

    fn group<'a>(&'a self, voters: &'a Exclusive) -> VoterGroup<'a> {
        VoterGroup {
            workload: &self.name,
            voters,
            stores_created_at: Some(Wall(1)),
            is_data_deleted: false,
            manifest_requests_cross_zone_voters: false,
            requires: &self.requires,
            site: None,
            are_voters_known_to_legacy_nodes: true,
            rosters: BTreeMap::new(),
            votes: BTreeMap::new(),
            operator_voter_request: None,
            own_node_id: voters.lenders()[0],
            own_status: VoterStatus {
                is_active_voter: true,
                has_intact_state: true,
                ..VoterStatus::default()
            },
            nodes: self,
        }
    }

    /// Returns the sorted indexes of the next voters.
    fn plan(
        &self,
        group: &VoterGroup<'_>,
        is_overdue: bool,
    ) -> Result<Option<Vec<usize>>, VoterChangeObstacle> {
        let numbers =
            |next: Vec<NodeId>| next.into_iter().map(|node| self.number(node)).collect::<BTreeSet<_>>();
        let next =
            choose_next_voters(group, group.proposed_voters().collect(), |_, _| is_overdue, |_| false)?;
        Ok(next.map(|next| numbers(next).into_iter().collect()))
    }

    fn next(&self, voters: &[usize], is_overdue: bool) -> Result<Option<Vec<usize>>, VoterChangeObstacle> {
        self.plan(&self.group(&self.voters(voters)), is_overdue)
    }

    fn first_zones(&self, zone: &str, across_zones: bool) -> Vec<&str> {
        let first = choose_initial_voters(
            &self.name,
            self,
            (zone, across_zones, &self.requires),
            &self.voter_candidates(),
        );
        let mut zones: Vec<&str> = first.into_iter().map(|node| self.zones[self.number(node)]).collect();
        zones.sort_unstable();
        zones
    }
}

impl VoterNodeLookup for Fleet {
    fn node_status(&self, node: NodeId) -> VoterNodeStatus<'_> {
        let number = self.number(node);
        VoterNodeStatus {
            is_read_only: false,
            reachability: if self.dead.contains(&number) {
                Reachability::Unreachable
            } else {
                Reachability::Alive
            },
            is_only_reported_missing: false,
            zone: Some(self.zones[number]),
            labels: Some(&self.labels[number]),
            free_memory_bytes: None,
            runs_older_release: self.legacy.contains(&number),
            is_drained: self.drained.contains(&number),
            is_drained_keeping_data: false,
        }
    }

    fn voter_candidates(&self) -> Vec<NodeId> {
        let is_open =
            |n: &usize| ![&self.dead, &self.drained, &self.legacy].iter().any(|set| set.contains(n));
        self.ids(&(0..self.zones.len()).filter(is_open).collect::<Vec<_>>())
    }

    fn fits_all_store_copies(&self, zone: &str) -> bool {
        self.voter_candidates().iter().filter(|node| self.zones[self.number(**node)] == zone).count() >= 3
    }

    fn zones_by_match(&self, requires: &Selector) -> BTreeMap<&str, bool> {
        let mut matches = BTreeMap::new();
        for (zone, labels) in self.zones.iter().zip(&self.labels) {
            *matches.entry(*zone).or_default() |= requires.matches(labels);
        }
        matches
    }

    fn has_trusted_labels(&self, node: NodeId, requires: &Selector) -> bool {
        requires.matches_trusted(&self.labels[self.number(node)])
    }

    fn node_name(&self, node: NodeId) -> String {
        node.short()
    }
}

#[test]
fn one_voter_grows_to_three_but_not_to_two() {
    assert_eq!(Fleet::new(&["a", "a"]).next(&[0], false), Err(VoterChangeObstacle::NoSpareNode));
    assert_eq!(Fleet::new(&["a", "a", "a"]).next(&[0], false), Ok(Some(vec![0, 1, 2])));
    let mut two = Fleet::new(&["a", "a"]);
    two.drained.insert(0);
    assert_eq!(two.next(&[0], false), Ok(Some(vec![1])));
}

#[test]
fn a_drained_voter_is_replaced_immediately_and_a_dead_one_after_the_delay() {
    let mut fleet = Fleet::new(&["a"; 4]);
    assert_eq!(fleet.next(&[0, 1, 2], true), Ok(None));
    fleet.dead.insert(1);
    assert_eq!(fleet.next(&[0, 1, 2], false), Err(VoterChangeObstacle::WaitingForVoter));
    fleet.drained.insert(2);
    assert_eq!(fleet.next(&[0, 1, 2], false), Ok(Some(vec![0, 1, 3])));
    assert_eq!(fleet.next(&[0, 1, 2], true), Ok(Some(vec![0, 2, 3])), "the missing copy comes first");
    fleet.legacy.insert(2);
    assert_eq!(fleet.next(&[0, 1, 2], true), Err(VoterChangeObstacle::VotersTooOld));
    fleet.dead.insert(2);
    assert_eq!(fleet.next(&[0, 1, 2], true), Err(VoterChangeObstacle::NoQuorum));
}

#[test]
fn voters_stay_in_a_zone_that_has_three_nodes_unless_asked_to_spread() {
    let fleet = Fleet::new(&["a", "a", "a", "b", "c"]);
    assert_eq!(fleet.first_zones("a", false), ["a", "a", "a"]);
    assert_eq!(fleet.first_zones("b", false), ["a", "a", "a"]);
    assert_eq!(fleet.first_zones("a", true), ["a", "b", "c"]);
    assert_eq!(fleet.next(&[0, 1, 2], false), Ok(None));
    assert_eq!(fleet.next(&[0, 1, 3], false), Ok(Some(vec![0, 3, 4])), "the voters already span zones");
    let small = Fleet::new(&["a", "a", "b", "c"]);
    assert_eq!(small.first_zones("a", false), ["a", "b", "c"]);
    assert_eq!(small.next(&[0, 1, 2], false), Ok(Some(vec![0, 2, 3])));
}

#[test]
fn the_voters_of_exclusive_work_stay_in_their_zone() {
    let fleet = Fleet::new(&["a", "b", "c"]);
    let voters = fleet.voters(&[0]);
    let group = VoterGroup { stores_created_at: None, ..fleet.group(&voters) };
    assert_eq!(fleet.plan(&group, true), Err(VoterChangeObstacle::NoSpareNode));
}

#[test]
fn no_site_gets_two_of_three_voters() {
    let mut fleet = Fleet::new(&["a"; 6]);
    let sites = ["a", "a", "a", "b", "b", "c"];
    fleet.labels = sites.map(|site| [format!("site={site}").parse().unwrap()].into_iter().collect()).to_vec();
    for name in ["shop", "cart", "stock"] {
        let first = choose_initial_voters(
            &name.parse().unwrap(),
            &fleet,
            ("a", false, &fleet.requires),
            &fleet.voter_candidates(),
        );
        assert_eq!(first.iter().map(|node| sites[fleet.number(*node)]).collect::<BTreeSet<_>>().len(), 3);
    }
}

#[test]
fn an_order_for_one_voter_is_not_undone_by_growth() {
    let fleet = Fleet::new(&["a"; 3]);
    let three = fleet.voters(&[0, 1, 2]);
    let order = Some(VoterChangeRequest { replaced_voter_set: three.change(), voters: fleet.ids(&[2]) });
    assert_eq!(
        fleet.plan(&VoterGroup { operator_voter_request: order.clone(), ..fleet.group(&three) }, false),
        Ok(Some(vec![2]))
    );
    let small = fleet.voters(&[2]);
    let unchanged = VoterGroup { operator_voter_request: order.clone(), ..fleet.group(&small) };
    assert_eq!(
        fleet.plan(&unchanged, false),
        Ok(Some(vec![0, 1, 2])),
        "an order that changes nothing is ignored"
    );
    let one = three.followed_by(fleet.ids(&[2]));
    assert_eq!(
        fleet.plan(&VoterGroup { operator_voter_request: order, ..fleet.group(&one) }, false),
        Ok(None)
    );
}

/// Simulates an election among three voters, each with its own target and its own outdated view of the other
/// rosters. Returns every state that a voter published.
fn run_election(
    fleet: &Fleet,
    seed: u64,
    targets: [Option<[usize; 3]>; 3],
) -> Vec<(NodeId, VoterElectionState)> {
    let (papers, voters) = (TestMesh::new(), fleet.voters(&[0, 1, 2]));
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut contexts = [1, 2, 3].map(|number| papers.context(number));
    let mut campaigns = [(); 3].map(|()| ElectionProposer::default());
    let mut views = [(); 3].map(|()| BTreeMap::new());
    let mut states: [Option<VoterElectionState>; 3] = Default::default();
    let mut published = Vec::new();
    for _ in 0..120 {
        let (i, other) = (rng.random_range(0..3), rng.random_range(0..3));
        let roster = Roster { election: states[other].clone(), ..Roster::default() };
        views[i].insert(voters.voters[other], Arc::new(roster));
        let ctx = &mut contexts[i];
        ctx.now.mono = ctx.now.mono + Duration::from_millis(rng.random_range(0..600));
        let group = VoterGroup { rosters: views[i].clone(), ..fleet.group(&voters) };
        let target = targets[i].map(|target| fleet.ids(&target));
        let next = campaigns[i].advance_election(ctx, &group, states[i].clone(), target.as_deref());
        published.extend(next.clone().filter(|_| next != states[i]).map(|next| (ctx.me, next)));
        states[i] = next;
    }
    published
}

/// Returns the distinct voter sets that a node resolves as each state is published.
fn outcomes(fleet: &Fleet, published: Vec<(NodeId, VoterElectionState)>) -> BTreeSet<Vec<NodeId>> {
    let mut seen = PublishedVoterRecords::default();
    let outcome = |(node, election)| {
        seen.rosters.insert(node, Arc::new(Roster { election: Some(election), ..Roster::default() }));
        let found = VoterHistory::default().resolve_current_voters(
            &fleet.contexts[0],
            &fleet.name,
            &seen,
            fleet.voters(&[0, 1, 2]),
        );
        found.next.map(|next| next.voters)
    };
    published.into_iter().filter_map(outcome).collect()
}

#[test]
fn competing_proposers_never_decide_on_different_successors() {
    let fleet = Fleet::new(&["a"; 6]);
    let mut decided = 0;
    for seed in 0..40 {
        let outcomes =
            outcomes(&fleet, run_election(&fleet, seed, [[0, 1, 3], [0, 1, 4], [0, 2, 5]].map(Some)));
        assert!(outcomes.len() <= 1, "seed {seed}: {outcomes:?}");
        decided += outcomes.len();
    }
    assert!(decided >= 20, "{decided}");
}

#[test]
fn an_election_ends_although_each_write_takes_longer_than_the_first_timeout() {
    const WRITE_SECONDS: usize = 8;
    let fleet = Fleet::new(&["a"; 4]);
    let (papers, voters, next) = (TestMesh::new(), fleet.voters(&[0, 1, 2]), fleet.ids(&[0, 1, 3]));
    let mut contexts = [1, 2, 3].map(|number| papers.context(number));
    let mut proposers = [(); 3].map(|()| ElectionProposer::default());
    let mut states_by_second: Vec<[Option<VoterElectionState>; 3]> = vec![Default::default(); WRITE_SECONDS];
    for second in WRITE_SECONDS..120 {
        let durable = states_by_second[second - WRITE_SECONDS].clone();
        let rosters = durable.map(|election| Arc::new(Roster { election, ..Roster::default() }));
        let rosters = voters.voters.iter().copied().zip(rosters).collect();
        let group = VoterGroup { rosters, ..fleet.group(&voters) };
        let mut states = states_by_second[second - 1].clone();
        for (i, ctx) in contexts.iter_mut().enumerate() {
            ctx.now.mono = ctx.now.mono + Duration::from_secs(1);
            let target = (i == 0).then_some(&*next);
            states[i] = proposers[i].advance_election(ctx, &group, states[i].take(), target);
        }
        states_by_second.push(states);
    }
    let published = states_by_second.into_iter().flat_map(|states| voters.voters.iter().zip(states));
    let published = published.filter_map(|(node, state)| Some((*node, state?))).collect();
    assert_eq!(outcomes(&fleet, published), BTreeSet::from([next]));
}

#[test]
fn a_node_that_unreachable_voters_may_have_elected_is_not_safe_to_stop() {
    let mut fleet = Fleet::new(&["a"; 4]);
    let (voters, invited) = (fleet.voters(&[0, 1, 2]), fleet.contexts[3].me);
    let has_accepted = |(node, election): &(NodeId, VoterElectionState)| {
        *node == fleet.contexts[0].me && election.accepted_proposal.is_some()
    };
    let published = run_election(&fleet, 1, [Some([0, 1, 3]), None, None]);
    let (proposer, accepted) = published.into_iter().find(has_accepted).unwrap();
    let promised_ballot = ElectionBallot(accepted.promised_ballot.0 + 1, 1);
    let outbid = VoterElectionState { promised_ballot, accepted_proposal: None, ..accepted.clone() };
    let roster = |election: &VoterElectionState| {
        Arc::new(Roster {
            election: Some(election.clone()),
            has_data_of_joined_voter_set: true,
            ..Roster::default()
        })
    };
    let mut rosters = BTreeMap::from([(proposer, roster(&accepted))]);
    let risk = |fleet: &Fleet, rosters: &BTreeMap<NodeId, Arc<Roster>>| {
        let group = VoterGroup { rosters: rosters.clone(), ..fleet.group(&voters) };
        let risk = VoterManager::default().risk_of_stopping(Mono(0), &group, invited);
        risk.map(|risk| (risk.kind, risk.obstacle))
    };
    let pending = Some((NodeStopRiskKind::CopyBeingMoved, None));
    assert_eq!(risk(&fleet, &rosters), pending, "the other voters can still accept");
    rosters.extend(fleet.ids(&[1, 2]).into_iter().map(|voter| (voter, roster(&outbid))));
    assert_eq!(risk(&fleet, &rosters), None, "they have promised a higher ballot");
    fleet.dead.insert(1);
    assert_eq!(risk(&fleet, &rosters), pending);
    fleet.dead.insert(2);
    assert_eq!(
        risk(&fleet, &rosters),
        Some((NodeStopRiskKind::Unknown, Some(VoterChangeObstacle::NoQuorum)))
    );
}

#[test]
fn a_quorum_must_confirm_the_drain_of_a_node_that_it_could_have_elected() {
    let fleet = Fleet::new(&["a", "a", "a", "a", "b"]);
    let voters = fleet.voters(&[0, 1, 2]);
    let is_unconfirmed = |group: &VoterGroup<'_>, node: usize, confirming: &[usize]| {
        group.may_include_unknown_voter(fleet.contexts[node].me, |voter| {
            fleet.ids(confirming).contains(&voter)
        })
    };
    let stores = fleet.group(&voters);
    assert!(is_unconfirmed(&stores, 4, &[0, 3]) && !is_unconfirmed(&stores, 4, &[0, 2]));
    assert!(!is_unconfirmed(&stores, 1, &[]), "a known voter is assessed as one");
    let exclusive = VoterGroup { stores_created_at: None, ..fleet.group(&voters) };
    assert!(is_unconfirmed(&exclusive, 3, &[]) && !is_unconfirmed(&exclusive, 4, &[]));
}

#[test]
fn one_voter_cannot_replace_two_others() {
    let fleet = Fleet::new(&["a"; 6]);
    assert_eq!(outcomes(&fleet, run_election(&fleet, 1, [Some([0, 1, 3]), None, None])).len(), 1);
    assert_eq!(outcomes(&fleet, run_election(&fleet, 1, [Some([0, 3, 4]), None, None])).len(), 0);
}

#[test]
fn a_history_proves_the_voters_without_its_signers_and_cannot_be_altered() {
    let fleet = Fleet::new(&["a"; 5]);
    let (ctx, first) = (&fleet.contexts[0], fleet.voters(&[0, 1, 2]));
    let roster = |election| Arc::new(Roster { election: Some(election), ..Roster::default() });
    let published = run_election(&fleet, 1, [Some([0, 1, 3]), None, None]).into_iter();
    let seen = PublishedVoterRecords {
        rosters: published.map(|(node, e)| (node, roster(e))).collect(),
        votes: Vec::new(),
    };
    let mut history = VoterHistory::default();
    history.resolve_current_voters(ctx, &fleet.name, &seen, first.clone());
    let decision = history.decisions_to_publish(&[]).remove(0);
    let found = |name: &str, decision| {
        let roster = Arc::new(Roster { voter_change_history: vec![decision], ..Roster::default() });
        let seen = PublishedVoterRecords {
            rosters: BTreeMap::from([(fleet.contexts[4].me, roster)]),
            votes: Vec::new(),
        };
        VoterHistory::default()
            .resolve_current_voters(ctx, &name.parse().unwrap(), &seen, first.clone())
            .lenders()
            .to_vec()
    };
    assert_eq!(found("shop", decision.clone()), fleet.ids(&[0, 1, 3]));
    assert_eq!(found("cart", decision.clone()), first.voters, "the decision is for another workload");
    let mut other = decision.clone();
    other.voters = fleet.ids(&[0, 1, 4]);
    assert_eq!(found("shop", other), first.voters);
    let mut twice = decision;
    twice.signatures[1] = twice.signatures[0];
    assert_eq!(found("shop", twice), first.voters);
}

#[test]
fn roster_of_a_clone_is_superseded_at_most_once_per_interval() {
    let Fleet { name, mut contexts, .. } = Fleet::new(&["a"]);
    let (ctx, mut manager) = (&mut contexts[0], VoterManager::default());
    let own = Roster { zone: "a".to_owned(), ..Roster::default() };
    let publish = |manager: &mut VoterManager, ctx: &mut Context| {
        let state = manager.groups.get_mut(&name).unwrap();
        // The tick does not otherwise review the group of a replaced voter.
        state.is_replaced_as_voter = true;
        state.publish_roster(ctx, &name, own.clone(), (None, Vec::new()));
        ctx.next_record_draft().is_some()
    };
    manager.merge_own_roster(&name, own.clone());
    manager.merge_own_roster(&name, own.clone());
    assert!(publish(&mut manager, ctx), "the first correction is immediate");

    manager.merge_own_roster(&name, own.clone());
    manager.take_groups_to_review();
    assert!(!publish(&mut manager, ctx));

    ctx.now.mono = ctx.now.mono + CORRECTION_INTERVAL;
    manager.tick(ctx.now.mono);
    assert!(manager.take_groups_to_review().contains(&name));
    assert!(publish(&mut manager, ctx), "the delayed correction is not lost");
    manager.tick(ctx.now.mono);
    assert!(!manager.has_groups_to_review());
}
