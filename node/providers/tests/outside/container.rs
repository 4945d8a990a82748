//! Conformance checks that every container implementation must pass.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use orbweave_wasm::{Chunks, Container};
use std::sync::Arc;
use std::time::Duration;

const MIB: usize = 1 << 20;

pub fn chunks(parts: &[&[u8]]) -> Chunks {
    let parts: Vec<_> = parts.iter().map(|part| Ok(Bytes::copy_from_slice(part))).collect();
    stream::iter(parts).boxed()
}

pub async fn put(container: &Arc<dyn Container>, name: &str, text: &str) {
    container.put(name.to_owned(), chunks(&[text.as_bytes()])).await.unwrap();
}

pub async fn get(container: &Arc<dyn Container>, name: &str, range: std::ops::Range<u64>) -> Option<Vec<u8>> {
    let object = container.get(name.to_owned(), range).await.unwrap()?;
    let bytes: Vec<Bytes> = object.chunks.try_collect().await.unwrap();
    let bytes = bytes.concat();
    assert_eq!(bytes.len() as u64, object.size_bytes);
    Some(bytes)
}

pub async fn names(container: &Arc<dyn Container>) -> Vec<String> {
    let mut names: Vec<String> = container.list().try_collect().await.unwrap();
    names.sort();
    names
}

/// A range that covers any object entirely.
pub const FULL_RANGE: std::ops::Range<u64> = 0..u64::MAX;

/// Asserts the behaviour that every container must have.
pub async fn assert_container_conformance(container: &Arc<dyn Container>) {
    assert_eq!(get(container, "none", FULL_RANGE).await, None);
    assert_eq!(container.info("none".into()).await, Ok(None));
    put(container, "2026/a b%.txt", "hello").await;
    put(container, "2026/a b%.txt", "hello world").await;
    put(container, "empty", "").await;
    put(container, "München", "ß").await;
    assert_eq!(get(container, "2026/a b%.txt", FULL_RANGE).await.unwrap(), b"hello world");
    assert_eq!(get(container, "2026/a b%.txt", 6..8).await.unwrap(), b"wo");
    assert_eq!(get(container, "2026/a b%.txt", 50..60).await.unwrap(), b"");
    assert_eq!(get(container, "empty", FULL_RANGE).await.unwrap(), b"");
    let info = container.info("2026/a b%.txt".into()).await.unwrap().unwrap();
    assert_eq!(info.size_bytes, 11);
    assert!(info.written.elapsed().unwrap_or_default() < Duration::from_secs(60));
    assert_eq!(names(container).await, ["2026/a b%.txt", "München", "empty"]);
    // A failed or abandoned upload leaves the object unchanged.
    let broken = stream::iter([Ok(Bytes::from(vec![1; 9 * MIB])), Err("lost".to_owned())]).boxed();
    assert_eq!(container.put("empty".into(), broken).await, Err("lost".to_owned()));
    let stuck = chunks(&[&[1; 9 * MIB]]).chain(stream::pending()).boxed();
    let abandoned = tokio::time::timeout(Duration::from_secs(1), container.put("empty".into(), stuck)).await;
    assert!(abandoned.is_err());
    assert_eq!(get(container, "empty", FULL_RANGE).await.unwrap(), b"");
    // A multipart upload whose chunks are not aligned with the parts.
    let chunk: Vec<u8> = (0..3 * MIB + 1).map(|n| (n % 251) as u8).collect();
    container.put("large".into(), chunks(&[&chunk[..]; 7])).await.unwrap();
    assert!(get(container, "large", FULL_RANGE).await.unwrap() == chunk.repeat(7));
    let delete = ["large", "2026/a b%.txt", "none", "München"].map(str::to_owned);
    container.delete(delete.into()).await.unwrap();
    assert_eq!(names(container).await, ["empty"]);
}
