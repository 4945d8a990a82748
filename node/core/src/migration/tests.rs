use super::*;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

const STEP: Duration = Duration::from_millis(10);

fn participant(number: u8, incarnation: u64) -> Participant {
    let (node, name) = (NodeId([number; 32]), format!("n{number}"));
    Participant::new(Member { node, life: incarnation, name, zone: "north".into(), is_ready: false })
}

/// Returns the local state of a node that has finished all its work, in a migration with `nodes` writers.
fn ready_state(nodes: u8) -> Local {
    let nodes = (0..nodes).map(|n| (NodeId([n; 32]), format!("n{n}"))).collect();
    let writers = Writers { nodes, zones: ["north".to_owned()].into() };
    Local { writers, is_prepared: true, has_copied_all: true, is_drained: true, ..Local::default() }
}

/// Runs a migration to its end, and returns the final ledger and the longest freeze.
fn run(locals: &[Local]) -> (Ledger, Duration) {
    let mut nodes: Vec<_> = (0..).zip(locals).map(|(n, local)| (participant(n, 0), local)).collect();
    let (mut ledger, mut now) = (Ledger::default(), Mono(0));
    let (mut frozen, mut longest) = (Duration::ZERO, Duration::ZERO);
    while !ledger.phase.is_final() {
        for (node, local) in &mut nodes {
            ledger = node.propose(now, &ledger, local).unwrap_or(ledger);
        }
        frozen = if ledger.phase == Phase::Frozen { frozen + STEP } else { Duration::ZERO };
        (now, longest) = (now + STEP, longest.max(frozen));
        assert!(now < Mono(0) + 2 * MIGRATION_STALL_TIMEOUT, "{ledger:?}");
    }
    (ledger, longest)
}

#[test]
fn a_store_moves_only_with_all_its_writers_and_no_freeze_lasts_a_second() {
    assert_eq!(run(&[ready_state(2), ready_state(2)]).0.phase, Phase::Moved);
    let mut two_zones = ready_state(1);
    two_zones.writers.zones.insert("south".into());
    for (locals, why) in [
        (vec![ready_state(3), ready_state(3)], "n2 did not take part in the migration"),
        (vec![two_zones], "the zone south did not take part in the migration"),
        (
            vec![ready_state(2), Local { is_prepared: false, ..ready_state(2) }],
            "n1 did not take part in the migration",
        ),
        (
            vec![Local { has_copied_all: false, ..ready_state(2) }, ready_state(2)],
            "n0 stopped copying the keys",
        ),
        (
            vec![ready_state(2), Local { is_drained: false, ..ready_state(2) }],
            "n1 did not copy the last writes in time",
        ),
        (vec![ready_state(2), Local { failure: Some("it is full".into()), ..ready_state(2) }], "it is full"),
    ] {
        let (ledger, frozen) = run(&locals);
        assert_eq!((ledger.phase, ledger.why.as_deref()), (Phase::Cancelled, Some(why)));
        assert!(frozen < Duration::from_millis(900), "{why}: {frozen:?}");
    }
}

#[test]
fn untracked_writes_cancel_the_migration() {
    let mut first = participant(0, 0);
    let joined = first.propose(Mono(0), &Ledger::default(), &ready_state(1)).unwrap();
    let copying = Ledger { phase: Phase::Copying, ..joined };
    let after = |node: &mut Participant, ledger, local| node.propose(Mono(0), ledger, &local).unwrap().phase;
    assert_eq!(after(&mut participant(1, 0), &copying, ready_state(1)), Phase::Copying);
    assert_eq!(
        after(&mut participant(1, 0), &copying, Local { wrote_before: true, ..ready_state(1) }),
        Phase::Cancelled
    );
    assert_eq!(after(&mut participant(0, 1), &copying, ready_state(1)), Phase::Cancelled, "restarted");
    assert_eq!(after(&mut first, &copying, ready_state(1)), Phase::Frozen);
    assert_eq!(
        after(&mut first, &Ledger::default(), ready_state(1)),
        Phase::Cancelled,
        "the store was emptied"
    );
}

/// Randomized test in which nodes pause and restart, and their compare-and-swaps are delayed or lost.
#[test]
fn after_a_migration_no_node_uses_the_old_store_or_has_uncopied_writes() {
    let mut moved = 0;
    for seed in 0..500 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut nodes: Vec<_> = (0..3).map(|n| (participant(n, 0), Gate::Joining, 0_u32)).collect();
        let (mut ledger, mut now, mut swaps, mut forgotten) = (Ledger::default(), Mono(0), Vec::new(), 0);
        while !ledger.phase.is_final() {
            now = now + STEP * if rng.random_ratio(1, 40) { 90 } else { 1 };
            let n = rng.random_range(0..3_u8);
            let (node, gate, tracked) = &mut nodes[usize::from(n)];
            match rng.random_range(0..600) {
                0 => {
                    forgotten += std::mem::take(tracked);
                    (*node, *gate) = (participant(n, now.0), Gate::Joining);
                }
                1..100 => *tracked += u32::from(*gate == Gate::Old),
                100..200 => *tracked = 0,
                200..400 => {
                    *gate = node.gate(&ledger);
                    let local =
                        Local { is_drained: *gate == Gate::Frozen && *tracked == 0, ..ready_state(3) };
                    swaps.extend(node.propose(now, &ledger, &local).map(|next| (ledger.clone(), next)));
                }
                _ if swaps.is_empty() => {}
                _ => {
                    let (was, next) = swaps.swap_remove(rng.random_range(0..swaps.len()));
                    if was == ledger && rng.random_ratio(9, 10) {
                        ledger = next;
                    }
                }
            }
        }
        if ledger.phase == Phase::Moved {
            moved += 1;
            let is_done = nodes.iter().all(|(_, gate, tracked)| *gate != Gate::Old && *tracked == 0);
            assert!(is_done && forgotten == 0, "seed {seed}: {nodes:?}");
        }
    }
    assert!((100..500).contains(&moved), "{moved}");
}
