//! Tests of blob storage and transfer between real stores.

use crate::common::{self, link, start};
use bytes::Bytes;
use futures::StreamExt;
use orbweave_model::Hash;
use orbweave_net::FetchError;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

const SIZE: usize = 8 * 1024 * 1024;

fn content(seed: u8) -> Bytes {
    let mut state = u32::from(seed).wrapping_add(1);
    let next = || {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        (state >> 24) as u8
    };
    std::iter::repeat_with(next).take(SIZE).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blob_of_8_mib_is_fetched_and_verified() {
    let (mut a, mut b) = (start(1).await, start(2).await);
    let bytes = content(1);
    let hash = b.net.add_blob(bytes.clone()).await.expect("added");
    assert_eq!(hash, Hash::of(&bytes));
    assert_eq!(a.net.blob(hash).await.expect("read"), None);
    link(&mut a, &mut b).await;
    a.net.fetch_blob(hash, SIZE as u64, &[b.id]).await.expect("fetched");
    assert!(a.net.blob(hash).await.expect("read").expect("complete") == bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blob_larger_than_expected_is_not_fetched() {
    let (mut a, mut b) = (start(1).await, start(2).await);
    let hash = b.net.add_blob(content(2)).await.expect("added");
    link(&mut a, &mut b).await;
    let before = a.net.counters().quinn_received_bytes;
    let error = a.net.fetch_blob(hash, SIZE as u64 - 1, &[b.id]).await.expect_err("too large");
    assert!(matches!(error, FetchError::TooLarge { size, .. } if size == SIZE as u64), "{error}");
    assert!(
        a.net.counters().quinn_received_bytes - before < 64 * 1024,
        "only the size proof was transferred"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn every_request_is_checked_by_the_gate_and_a_denied_fetch_tries_the_next_provider() {
    let (mut a, mut b, mut c) = (start(1).await, start(2).await, start(3).await);
    let bytes = content(3);
    let hash = b.net.add_blob(bytes.clone()).await.expect("added");
    link(&mut a, &mut b).await;
    b.gate.serves_blobs.store(false, Ordering::Relaxed);
    let error = a.net.fetch_blob(hash, SIZE as u64, &[b.id, c.id]).await.expect_err("denied");
    assert!(matches!(&error, FetchError::NoProvider { tried, .. } if tried.len() == 2), "{error}");
    assert_eq!(b.net.counters().blobs_denied, 1);

    link(&mut a, &mut c).await;
    c.net.add_blob(bytes).await.expect("added");
    a.net.fetch_blob(hash, SIZE as u64, &[b.id, c.id]).await.expect("fetched from the other");
    assert_eq!(b.net.counters().blobs_denied, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_provider_that_stopped_responding_is_tried_last_and_stalls_queued_fetches_once() {
    // `b` has a runtime of its own, and freezes when that is no longer driven.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let started = runtime.spawn(start(2));
    let (freeze, frozen) = tokio::sync::oneshot::channel::<()>();
    let (_running, ended) = std::sync::mpsc::sync_channel::<()>(0);
    std::thread::spawn(move || (runtime.block_on(frozen), ended.recv()));
    let (mut a, mut b, mut c) = (start(1).await, started.await.expect("started"), start(3).await);
    let hash = c.net.add_blob(Bytes::from_static(b"output")).await.expect("added");
    link(&mut a, &mut b).await;
    link(&mut a, &mut c).await;
    drop(freeze);
    common::wait_until("the path to b is lost", || {
        let _ = a.net.send_datagram(b.id, Bytes::from_static(b"heartbeat"));
        a.net.path_report().peer_paths.iter().any(|path| path.peer == b.id && path.rtt.is_none())
    })
    .await;
    let providers = [b.id, c.id];
    let fetch = a.net.fetch_blob(hash, SIZE as u64, &providers);
    let fetched = tokio::time::timeout(orbweave_net::limit::BLOB_STALL_MAX / 2, fetch).await;
    fetched.expect("no stall").expect("fetched");

    let queued = (0..40).map(|n| a.net.fetch_blob(orbweave_model::Hash::of(&[n]), 1, &providers[..1]));
    let ended =
        tokio::time::timeout(orbweave_net::limit::BLOB_STALL_MAX * 2, futures::future::join_all(queued))
            .await;
    assert!(ended.expect("one stall").iter().all(Result::is_err));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_fetch_resumes_from_a_second_provider() {
    let (mut a, mut b, mut c) = (start(1).await, start(2).await, start(3).await);
    let bytes = Bytes::from([content(4), content(5), content(6), content(7)].concat());
    let size = bytes.len() as u64;
    let hash = b.net.add_blob(bytes.clone()).await.expect("added");
    c.net.add_blob(bytes.clone()).await.expect("added");
    link(&mut a, &mut b).await;
    link(&mut a, &mut c).await;

    // Close the link to the first provider once part of the blob has arrived.
    let before = a.net.counters().quinn_received_bytes;
    let (net, from) = (a.net.clone(), b.id);
    let first = tokio::spawn(async move { net.fetch_blob(hash, size, &[from]).await });
    common::wait_until("part of the blob has arrived", || {
        a.net.counters().quinn_received_bytes - before > size / 4
    })
    .await;
    a.net.evict(b.id);
    let error = first.await.expect("joined").expect_err("interrupted");
    assert!(matches!(error, FetchError::NoProvider { .. }), "{error}");

    let before = a.net.counters().quinn_received_bytes;
    a.net.fetch_blob(hash, size, &[b.id, c.id]).await.expect("completed");
    let rest = a.net.counters().quinn_received_bytes - before;
    assert!(rest < size - size / 8, "only the remainder was transferred: {rest} of {size}");
    assert!(a.net.blob(hash).await.expect("read").expect("complete") == bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn blobs_survive_a_restart() {
    let a = start(1).await;
    let hash = a.net.add_blob(content(8)).await.expect("added");
    a.net.shutdown().await;
    let (restarted, _events) = common::start_net(1, &a.gate, "127.0.0.1:0", true, a.dir.path()).await;
    assert!(restarted.blob(hash).await.expect("read").is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blob_is_written_and_read_in_verified_chunks() {
    let node = start(1).await;
    let bytes = content(5);
    let chunks: Vec<_> = bytes.chunks(100_000).map(|chunk| Ok(Bytes::copy_from_slice(chunk))).collect();
    let hash = node.net.add_blob_in_pieces(futures::stream::iter(chunks)).await.expect("added");
    assert_eq!(hash, Hash::of(&bytes));
    assert!(node.net.has_blob(hash).await.expect("checked"));

    let read = async |range: std::ops::Range<u64>| {
        let chunks: Vec<_> = node.net.blob_in_pieces(hash, range).collect().await;
        chunks.into_iter().collect::<Result<Vec<Bytes>, _>>().map(|chunks| chunks.concat())
    };
    let size = SIZE as u64;
    for (start, end) in [(0, size), (5, 6), (1_000, 1_000), (16_383, 70_001), (size - 3, size)] {
        let part = &bytes[start as usize..end as usize];
        assert!(read(start..end).await.expect("read") == part, "{start} to {end}");
    }
    assert!(read(size - 3..size + 1).await.is_err(), "the range extends past the end of the blob");

    // Data corrupted on disk yields an error instead of wrong content.
    let file = node.dir.path().join("data").join(format!("{hash}.data"));
    let mut corrupted = std::fs::read(&file).expect("the blob's file");
    corrupted[SIZE / 2] ^= 1;
    std::fs::write(&file, corrupted).expect("written");
    assert!(read(0..size).await.is_err());
    assert!(read(0..1_000).await.is_ok(), "the undamaged part is still readable");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blob_is_deleted_only_after_it_was_neither_live_nor_used_for_the_grace_period() {
    let node = start(1).await;
    let grace = Duration::from_secs(1);
    let mut hashes = Vec::new();
    for (seed, size) in [(1, 100_000), (2, 100_000), (3, 100_000), (4, 100)] {
        hashes.push(node.net.add_blob(vec![seed; size].into()).await.expect("added"));
    }
    let file = |hash: Hash| node.dir.path().join(format!("data/{hash}.data"));
    let orphan = file(Hash([9; 32]));
    std::fs::write(&orphan, "not in the index").expect("written");
    let live = BTreeSet::from([hashes[0]]);
    assert_eq!(node.net.collect_unused_blobs(&BTreeSet::new(), 60 * grace).await.expect("collected"), 0);
    assert!(orphan.exists());

    tokio::time::sleep(grace).await;
    assert!(node.net.has_blob(hashes[1]).await.expect("checked"));
    assert_eq!(node.net.collect_unused_blobs(&live, grace).await.expect("collected"), 2);
    // The first blob was live in the previous call, so its grace period has not expired.
    assert_eq!(node.net.collect_unused_blobs(&BTreeSet::new(), grace).await.expect("collected"), 0);
    for (hash, is_kept) in hashes.iter().zip([true, true, false, false]) {
        assert_eq!(node.net.has_blob(*hash).await.expect("checked"), is_kept);
        assert_eq!(file(*hash).exists(), is_kept);
    }
    assert!(!orphan.exists());

    node.net.add_blob(vec![3; 100_000].into()).await.expect("added again");
    assert!(node.net.blob(hashes[2]).await.expect("read").is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_provider_notices_its_damaged_blob_and_can_fetch_it_again() {
    let (mut a, mut b) = (start(1).await, start(2).await);
    link(&mut a, &mut b).await;
    let damages: [fn(&Path, &Path); 4] = [
        |data, _| std::fs::write(data, vec![0; SIZE]).expect("overwritten"),
        |data, _| std::fs::write(data, "short").expect("truncated"),
        |data, _| std::fs::remove_file(data).expect("removed"),
        |_, tree| std::fs::remove_file(tree).expect("removed"),
    ];
    for (seed, damage) in (0..).zip(damages) {
        let (bytes, size) = (content(seed), SIZE as u64);
        let hash = b.net.add_blob(bytes.clone()).await.expect("added");
        // The store keeps the files of a blob open until it is idle.
        b.net.collect_unused_blobs(&BTreeSet::new(), Duration::MAX).await.expect("collected");
        let data = b.dir.path().join(format!("data/{hash}.data"));
        damage(&data, &data.with_extension("obao4"));
        a.net.fetch_blob(hash, size, &[b.id]).await.expect_err("damaged");
        let noticed = async {
            while b.net.damaged_blobs().await != BTreeMap::from([(hash, size)]) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(common::DEADLINE, noticed).await.expect("noticed");

        a.net.add_blob(bytes.clone()).await.expect("added");
        b.net.fetch_blob(hash, size, &[a.id]).await.expect("fetched again");
        assert!(b.net.blob(hash).await.expect("read") == Some(bytes), "damage {seed}");
        assert!(b.net.damaged_blobs().await.is_empty());
    }
}
