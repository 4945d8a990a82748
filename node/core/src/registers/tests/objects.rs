//! Objects of a container: what their registers allow, and that no bytes go that somebody may still name.

use super::bench::Bench;
use crate::io::CommandId;
use crate::object::{self, ObjectChange, ObjectEntry, Verdict};
use crate::register::{StoreOperation, StoreOutcome};
use orbweave_model::{Hash, UploadId};
use rand::RngExt;
use std::collections::{BTreeMap, BTreeSet};

const MIB: u64 = 1 << 20;
const HASH: Hash = Hash([9; 32]);

fn id(n: u64) -> UploadId {
    UploadId(u128::from(n).to_be_bytes())
}

/// Changes an object, and waits for the answer.
fn change(bench: &mut Bench, name: &str, change: ObjectChange) -> Result<StoreOutcome, String> {
    let operation = StoreOperation::Change(vec![(name.to_owned(), change)]);
    let command = bench.request(0, &object::index_of("images"), operation);
    bench.pass(200);
    bench.answers.remove(&command).flatten().expect("an answer").map_err(|error| error.to_string())
}

fn names(bench: &mut Bench) -> Vec<String> {
    let command = bench.request(1, &object::index_of("images"), StoreOperation::Keys(None));
    bench.pass(100);
    match bench.answers.remove(&command).flatten() {
        Some(Ok(StoreOutcome::Keys(names, None))) => names,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_container_lists_what_is_complete_and_takes_no_more_than_it_may() {
    let mut bench = Bench::new(3, 3, 1);
    bench.terms.bytes_max = 10 * MIB;
    let room = |outcome| match outcome {
        Ok(StoreOutcome::Number(room)) => room as u64,
        other => panic!("{other:?}"),
    };
    assert_eq!(room(change(&mut bench, "a", ObjectChange::Begin(id(1)))), 10 * MIB);
    assert_eq!(names(&mut bench), [""; 0], "it is no object yet");
    assert_eq!(change(&mut bench, "a", ObjectChange::Finish(id(1), 6 * MIB, HASH)), Ok(StoreOutcome::Done));
    assert_eq!(names(&mut bench), ["a"]);
    let left = room(change(&mut bench, "b", ObjectChange::Begin(id(2))));
    assert!((3 * MIB..4 * MIB).contains(&left), "{left}");
    let full = change(&mut bench, "b", ObjectChange::Finish(id(2), 4 * MIB, HASH)).unwrap_err();
    assert!(full.contains("grants it 10 MiB"), "{full}");
    // What takes its place may have its size too.
    assert!(room(change(&mut bench, "a", ObjectChange::Begin(id(3)))) > 9 * MIB);
    change(&mut bench, "a", ObjectChange::Finish(id(3), 9 * MIB, HASH)).unwrap();
    change(&mut bench, "a", ObjectChange::Delete).unwrap();
    assert_eq!(names(&mut bench), [""; 0]);
    assert!(room(change(&mut bench, "b", ObjectChange::Begin(id(4)))) > 9 * MIB);
    change(&mut bench, "b", ObjectChange::Finish(id(2), 4 * MIB, HASH)).unwrap();
    assert_eq!(names(&mut bench), ["b"]);
}

/// What an upload waits for.
enum Stage {
    Begins(CommandId),
    /// It sends its bytes to these voters, one after the other.
    Sends(Vec<usize>),
    Finishes(CommandId),
}

struct Uploader {
    node: usize,
    name: &'static str,
    id: UploadId,
    stage: Stage,
}

/// A voter that looks at the bytes of an upload.
enum Look {
    /// It asked when the bytes of these were deleted somewhere.
    Asks(CommandId, BTreeSet<UploadId>),
    Deletes,
}

/// A node that looks at an upload: which, of which object, and what it read.
type Looker = (usize, &'static str, UploadId, Look);

/// Uploads and collectors that stop for any time at any place, on nodes that crash. Whoever collects takes any upload
/// that is under way for a late one at times, as with a wrong clock.
fn storm(seed: u64) -> (usize, usize) {
    let (mut bench, store) = (Bench::new(5, 3, seed), object::index_of("images"));
    (bench.lost, bench.slow) = ([0, 2, 20][seed as usize % 3], 2_000);
    bench.terms.bytes_max = 1_000 * MIB;
    let (mut uploads, mut looks): (Vec<Uploader>, Vec<Looker>) = Default::default();
    let mut held: Vec<BTreeMap<UploadId, &'static str>> = vec![BTreeMap::new(); 3];
    let (mut deleted, mut finished, mut count) = (BTreeSet::new(), 0, 0);
    let change = |name: &str, change| StoreOperation::Change(vec![(name.to_owned(), change)]);
    for _ in 0..600 {
        let ms = bench.dice.random_range(1..40);
        bench.pass(ms);
        let (node, name) = (bench.dice.random_range(0..5), ["a", "b"][bench.dice.random_range(0..2)]);
        match bench.dice.random_range(0..40) {
            0 if !bench.members[node].is_down => bench.kill(node),
            1..5 if bench.members[node].is_down => bench.start(node, false),
            5 => drop(bench.request(node, &store, change(name, ObjectChange::Delete))),
            6..12 if uploads.len() < 6 && !bench.members[node].is_down => {
                count += 1;
                let begins =
                    Stage::Begins(bench.request(node, &store, change(name, ObjectChange::Begin(id(count)))));
                uploads.push(Uploader { node, name, id: id(count), stage: begins });
            }
            12..20 => {
                let voter = bench.dice.random_range(0..3);
                let at = bench.dice.random_range(0..held[voter].len().max(1));
                if let Some((upload, name)) = held[voter].iter().nth(at) {
                    let (upload, name) = (*upload, *name);
                    let get = StoreOperation::Get(vec![name.to_owned()]);
                    looks.push((
                        voter,
                        name,
                        upload,
                        Look::Asks(bench.request(voter, &store, get), deleted.clone()),
                    ));
                }
            }
            _ => {}
        }
        // One of them goes on; the others stand still.
        if !uploads.is_empty() {
            let at = bench.dice.random_range(0..uploads.len());
            let Uploader { node, name, id, stage } = uploads.swap_remove(at);
            let next = match stage {
                _ if bench.members[node].is_down => None,
                Stage::Begins(command) => match &bench.answers[&command] {
                    None => Some(Stage::Begins(command)),
                    Some(Ok(_)) => Some(Stage::Sends(Vec::new())),
                    Some(Err(_)) => None,
                },
                Stage::Sends(mut sent) if sent.len() < 2 => {
                    let voter = bench.dice.random_range(0..3);
                    if !bench.members[voter].is_down && !sent.contains(&voter) {
                        held[voter].insert(id, name);
                        sent.push(voter);
                    }
                    Some(Stage::Sends(sent))
                }
                Stage::Sends(_) => {
                    let finish = change(name, ObjectChange::Finish(id, MIB, HASH));
                    Some(Stage::Finishes(bench.request(node, &store, finish)))
                }
                Stage::Finishes(command) => match &bench.answers[&command] {
                    None => Some(Stage::Finishes(command)),
                    Some(answer) => {
                        finished += usize::from(answer.is_ok());
                        None
                    }
                },
            };
            uploads.extend(next.map(|stage| Uploader { node, name, id, stage }));
        }
        if !looks.is_empty() {
            let at = bench.dice.random_range(0..looks.len());
            let (voter, name, upload, look) = looks.swap_remove(at);
            match look {
                _ if bench.members[voter].is_down => {}
                Look::Asks(command, gone) => match bench.answers[&command].clone() {
                    None => looks.push((voter, name, upload, Look::Asks(command, gone))),
                    Some(Ok(StoreOutcome::Values(values))) => {
                        let entry = ObjectEntry::decode(values[0].as_deref()).unwrap();
                        let current = entry.current.map(|version| version.upload);
                        assert!(
                            current.is_none_or(|current| !gone.contains(&current)),
                            "seed {seed}: it is gone"
                        );
                        let now = crate::testing::BEGIN.wall;
                        match entry.verdict(upload, now) {
                            Verdict::Unnamed => looks.push((voter, name, upload, Look::Deletes)),
                            Verdict::UnderWay if bench.dice.random_range(0..3) == 0 => {
                                bench.request(voter, &store, change(name, ObjectChange::Abandon(upload)));
                            }
                            _ => {}
                        }
                    }
                    Some(_) => {}
                },
                Look::Deletes => {
                    held[voter].remove(&upload);
                    deleted.insert(upload);
                }
            }
        }
    }
    (0..5)
        .filter(|i| bench.members[*i].is_down)
        .collect::<Vec<_>>()
        .into_iter()
        .for_each(|i| bench.start(i, false));
    bench.pass(6_000);
    for name in ["a", "b"] {
        let command = bench.request(4, &store, StoreOperation::Get(vec![name.to_owned()]));
        bench.pass(4_000);
        let Some(Some(Ok(StoreOutcome::Values(values)))) = bench.answers.remove(&command) else {
            panic!("seed {seed}: {name} has no answer")
        };
        if let Some(current) = ObjectEntry::decode(values[0].as_deref()).unwrap().current {
            let holders = held.iter().filter(|held| held.contains_key(&current.upload)).count();
            assert!(holders >= 2, "seed {seed}: {holders} have {name}");
        }
    }
    (finished, deleted.len())
}

#[test]
fn two_of_three_nodes_have_each_object_whoever_stands_still_or_collects() {
    let (mut finished, mut deleted) = (0, 0);
    for seed in 0..40 {
        let ended = storm(seed);
        (finished, deleted) = (finished + ended.0, deleted + ended.1);
    }
    println!("{finished} objects were written, and the bytes of {deleted} uploads deleted");
    assert!(finished > 800 && deleted > 700, "{finished} {deleted}");
}
