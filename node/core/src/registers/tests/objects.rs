//! Tests of container objects: the changes that their registers allow, and that bytes are never deleted while
//! the index may still refer to them.

use super::cluster::TestCluster;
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

/// Changes an object and waits for the response.
fn change(cluster: &mut TestCluster, name: &str, change: ObjectChange) -> Result<StoreOutcome, String> {
    let operation = StoreOperation::Change(vec![(name.to_owned(), change)]);
    let command = cluster.request(0, &object::index_of("images"), operation);
    cluster.advance_ms(200);
    cluster.responses.remove(&command).flatten().expect("a response").map_err(|error| error.to_string())
}

fn list_objects(cluster: &mut TestCluster) -> Vec<String> {
    let command = cluster.request(1, &object::index_of("images"), StoreOperation::Keys(None));
    cluster.advance_ms(100);
    match cluster.responses.remove(&command).flatten() {
        Some(Ok(StoreOutcome::Keys(names, None))) => names,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_container_lists_only_committed_objects_and_enforces_its_size_limit() {
    let mut cluster = TestCluster::new(3, 3, 1);
    cluster.limits.total_bytes_max = 10 * MIB;
    let free_bytes = |outcome| match outcome {
        Ok(StoreOutcome::Number(free_bytes)) => free_bytes as u64,
        other => panic!("{other:?}"),
    };
    assert_eq!(free_bytes(change(&mut cluster, "a", ObjectChange::Begin(id(1)))), 10 * MIB);
    assert_eq!(list_objects(&mut cluster), [""; 0], "an unfinished upload is not listed");
    assert_eq!(change(&mut cluster, "a", ObjectChange::Finish(id(1), 6 * MIB, HASH)), Ok(StoreOutcome::Done));
    assert_eq!(list_objects(&mut cluster), ["a"]);
    let remaining = free_bytes(change(&mut cluster, "b", ObjectChange::Begin(id(2))));
    assert!((3 * MIB..4 * MIB).contains(&remaining), "{remaining}");
    let full = change(&mut cluster, "b", ObjectChange::Finish(id(2), 4 * MIB, HASH)).unwrap_err();
    assert!(full.contains("limits it to 10 MiB"), "{full}");
    // A replacement can reuse the space of the object that it replaces.
    assert!(free_bytes(change(&mut cluster, "a", ObjectChange::Begin(id(3)))) > 9 * MIB);
    change(&mut cluster, "a", ObjectChange::Finish(id(3), 9 * MIB, HASH)).unwrap();
    change(&mut cluster, "a", ObjectChange::Delete).unwrap();
    assert_eq!(list_objects(&mut cluster), [""; 0]);
    assert!(free_bytes(change(&mut cluster, "b", ObjectChange::Begin(id(4)))) > 9 * MIB);
    change(&mut cluster, "b", ObjectChange::Finish(id(2), 4 * MIB, HASH)).unwrap();
    assert_eq!(list_objects(&mut cluster), ["b"]);
}

/// The current step of an upload.
enum UploadStage {
    Starting(CommandId),
    /// Sending the bytes to voters one at a time. Contains the voters that have them.
    Sending(Vec<usize>),
    Committing(CommandId),
}

struct Uploader {
    node: usize,
    name: &'static str,
    id: UploadId,
    stage: UploadStage,
}

/// The current step of a voter's garbage collection of an upload's bytes.
enum CollectStage {
    /// Reading the index. Contains the uploads whose bytes had been deleted on some voter when the read
    /// started.
    Reading(CommandId, BTreeSet<UploadId>),
    Deleting,
}

/// A garbage collection in progress: the voter, the object name, the upload and the current step.
type Collector = (usize, &'static str, UploadId, CollectStage);

/// Runs uploads and garbage collectors that pause at any step for any time, on nodes that crash. A collector
/// sometimes treats an upload in progress as timed out, as it would with a wrong clock.
fn run_with_faults(seed: u64) -> (usize, usize) {
    let (mut cluster, store) = (TestCluster::new(5, 3, seed), object::index_of("images"));
    (cluster.loss_percent, cluster.delay_max_ms) = ([0, 2, 20][seed as usize % 3], 2_000);
    cluster.limits.total_bytes_max = 1_000 * MIB;
    let (mut uploads, mut collectors): (Vec<Uploader>, Vec<Collector>) = Default::default();
    let mut held: Vec<BTreeMap<UploadId, &'static str>> = vec![BTreeMap::new(); 3];
    let (mut deleted, mut finished, mut count) = (BTreeSet::new(), 0, 0);
    let change = |name: &str, change| StoreOperation::Change(vec![(name.to_owned(), change)]);
    for _ in 0..600 {
        let ms = cluster.rng.random_range(1..40);
        cluster.advance_ms(ms);
        let (node, name) = (cluster.rng.random_range(0..5), ["a", "b"][cluster.rng.random_range(0..2)]);
        match cluster.rng.random_range(0..40) {
            0 if !cluster.members[node].is_down => cluster.kill(node),
            1..5 if cluster.members[node].is_down => cluster.start(node, false),
            5 => drop(cluster.request(node, &store, change(name, ObjectChange::Delete))),
            6..12 if uploads.len() < 6 && !cluster.members[node].is_down => {
                count += 1;
                let begins = UploadStage::Starting(cluster.request(
                    node,
                    &store,
                    change(name, ObjectChange::Begin(id(count))),
                ));
                uploads.push(Uploader { node, name, id: id(count), stage: begins });
            }
            12..20 => {
                let voter = cluster.rng.random_range(0..3);
                let at = cluster.rng.random_range(0..held[voter].len().max(1));
                if let Some((upload, name)) = held[voter].iter().nth(at) {
                    let (upload, name) = (*upload, *name);
                    let get = StoreOperation::Get(vec![name.to_owned()]);
                    collectors.push((
                        voter,
                        name,
                        upload,
                        CollectStage::Reading(cluster.request(voter, &store, get), deleted.clone()),
                    ));
                }
            }
            _ => {}
        }
        // Advance one upload, while the others stay paused.
        if !uploads.is_empty() {
            let at = cluster.rng.random_range(0..uploads.len());
            let Uploader { node, name, id, stage } = uploads.swap_remove(at);
            let next = match stage {
                _ if cluster.members[node].is_down => None,
                UploadStage::Starting(command) => match &cluster.responses[&command] {
                    None => Some(UploadStage::Starting(command)),
                    Some(Ok(_)) => Some(UploadStage::Sending(Vec::new())),
                    Some(Err(_)) => None,
                },
                UploadStage::Sending(mut sent) if sent.len() < 2 => {
                    let voter = cluster.rng.random_range(0..3);
                    if !cluster.members[voter].is_down && !sent.contains(&voter) {
                        held[voter].insert(id, name);
                        sent.push(voter);
                    }
                    Some(UploadStage::Sending(sent))
                }
                UploadStage::Sending(_) => {
                    let finish = change(name, ObjectChange::Finish(id, MIB, HASH));
                    Some(UploadStage::Committing(cluster.request(node, &store, finish)))
                }
                UploadStage::Committing(command) => match &cluster.responses[&command] {
                    None => Some(UploadStage::Committing(command)),
                    Some(answer) => {
                        finished += usize::from(answer.is_ok());
                        None
                    }
                },
            };
            uploads.extend(next.map(|stage| Uploader { node, name, id, stage }));
        }
        if !collectors.is_empty() {
            let at = cluster.rng.random_range(0..collectors.len());
            let (voter, name, upload, collect_stage) = collectors.swap_remove(at);
            match collect_stage {
                _ if cluster.members[voter].is_down => {}
                CollectStage::Reading(command, gone) => match cluster.responses[&command].clone() {
                    None => collectors.push((voter, name, upload, CollectStage::Reading(command, gone))),
                    Some(Ok(StoreOutcome::Values(values))) => {
                        let entry = ObjectEntry::decode(values[0].as_deref()).unwrap();
                        let current = entry.current.map(|version| version.upload);
                        assert!(
                            current.is_none_or(|current| !gone.contains(&current)),
                            "seed {seed}: the bytes of the current object were deleted"
                        );
                        let now = crate::testing::START_TIME.wall;
                        match entry.verdict(upload, now) {
                            Verdict::Unnamed => {
                                collectors.push((voter, name, upload, CollectStage::Deleting))
                            }
                            Verdict::UnderWay if cluster.rng.random_range(0..3) == 0 => {
                                cluster.request(voter, &store, change(name, ObjectChange::Abandon(upload)));
                            }
                            _ => {}
                        }
                    }
                    Some(_) => {}
                },
                CollectStage::Deleting => {
                    held[voter].remove(&upload);
                    deleted.insert(upload);
                }
            }
        }
    }
    (0..5)
        .filter(|i| cluster.members[*i].is_down)
        .collect::<Vec<_>>()
        .into_iter()
        .for_each(|i| cluster.start(i, false));
    cluster.advance_ms(6_000);
    for name in ["a", "b"] {
        let command = cluster.request(4, &store, StoreOperation::Get(vec![name.to_owned()]));
        cluster.advance_ms(4_000);
        let Some(Some(Ok(StoreOutcome::Values(values)))) = cluster.responses.remove(&command) else {
            panic!("seed {seed}: no response to the read of {name}")
        };
        if let Some(current) = ObjectEntry::decode(values[0].as_deref()).unwrap().current {
            let holders = held.iter().filter(|held| held.contains_key(&current.upload)).count();
            assert!(holders >= 2, "seed {seed}: only {holders} voters have {name}");
        }
    }
    (finished, deleted.len())
}

#[test]
fn two_of_three_voters_have_each_object_despite_pauses_and_garbage_collection() {
    let (mut finished, mut deleted) = (0, 0);
    for seed in 0..40 {
        let ended = run_with_faults(seed);
        (finished, deleted) = (finished + ended.0, deleted + ended.1);
    }
    println!("{finished} objects were written, and the bytes of {deleted} uploads deleted");
    assert!(finished > 800 && deleted > 700, "{finished} {deleted}");
}
