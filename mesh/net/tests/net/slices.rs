//! Tests of fetching blobs in slices.

use crate::common::{self, link, start};
use bytes::Bytes;
use orbweave_net::SliceOutcome;
use std::collections::BTreeSet;
use std::time::Duration;

const BLOCK: u64 = 16 << 10;
const SIZE: u64 = 100 * BLOCK + 5;

fn content() -> Bytes {
    (0..SIZE).map(|i| (i % 251) as u8).collect()
}

fn progress(received_bytes: u64, missing_bytes: u64) -> SliceOutcome {
    SliceOutcome { received_bytes, missing_bytes, error: None }
}

#[tokio::test(flavor = "multi_thread")]
async fn slices_are_whole_blocks_within_the_limit_and_any_longer_prefix_continues_them() {
    let (mut a, mut b, mut c) = (start(1).await, start(2).await, start(3).await);
    let hash = a.net.add_blob(content()).await.expect("added");
    assert_eq!(b.net.fetch_blob_slice(hash, SIZE, a.id, 0).await, progress(0, SIZE));
    assert!(b.net.fetch_blob_slice(hash, SIZE, a.id, SIZE).await.error.is_some(), "there is no link");
    link(&mut a, &mut b).await;
    link(&mut b, &mut c).await;
    for (size, bytes_max) in [(SIZE, BLOCK - 1), (SIZE - 1, SIZE), (0, SIZE)] {
        let refused = b.net.fetch_blob_slice(hash, size, a.id, bytes_max).await;
        assert!(refused.error.is_some() && refused.received_bytes == 0 && refused.missing_bytes > 0);
    }
    assert_eq!(b.net.fetch_blob_slice(hash, SIZE, a.id, 2 * BLOCK - 1).await, progress(BLOCK, SIZE - BLOCK));
    assert_eq!(
        b.net.fetch_blob_slice(hash, SIZE, a.id, 36 * BLOCK).await,
        progress(36 * BLOCK, 63 * BLOCK + 5)
    );

    assert_eq!(
        c.net.fetch_blob_slice(hash, SIZE, b.id, 3 * BLOCK).await,
        progress(3 * BLOCK, 97 * BLOCK + 5)
    );
    let short = c.net.fetch_blob_slice(hash, SIZE, b.id, SIZE).await;
    assert_eq!((short.received_bytes, short.missing_bytes), (34 * BLOCK, 63 * BLOCK + 5));
    assert!(short.error.is_some());

    assert_eq!(b.net.fetch_blob_slice(hash, SIZE, a.id, 63 * BLOCK + 4).await, progress(63 * BLOCK, 5));
    assert_eq!(b.net.fetch_blob_slice(hash, SIZE, a.id, 5).await, progress(5, 0));
    assert_eq!(c.net.fetch_blob_slice(hash, SIZE, b.id, u64::MAX).await, progress(63 * BLOCK + 5, 0));
    assert_eq!(c.net.fetch_blob_slice(hash, SIZE, b.id, 0).await, progress(0, 0));
    assert!(c.net.blob(hash).await.expect("read") == Some(content()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_referenced_prefix_survives_garbage_collection_and_a_restart() {
    let (mut a, mut b) = (start(1).await, start(2).await);
    let hash = a.net.add_blob(content()).await.expect("added");
    link(&mut a, &mut b).await;
    assert_eq!(b.net.fetch_blob_slice(hash, SIZE, a.id, 9 * BLOCK).await.received_bytes, 9 * BLOCK);
    let live = BTreeSet::from([hash]);
    assert_eq!(b.net.collect_unused_blobs(&live, Duration::ZERO).await.expect("collected"), 0);
    b.net.shutdown().await;
    let (net, _events) = common::start_net(2, &b.gate, "127.0.0.1:0", true, b.dir.path()).await;
    assert_eq!(net.fetch_blob_slice(hash, SIZE, a.id, 0).await, progress(0, SIZE - 9 * BLOCK));
    assert_eq!(net.collect_unused_blobs(&BTreeSet::new(), Duration::ZERO).await.expect("collected"), 1);
}
