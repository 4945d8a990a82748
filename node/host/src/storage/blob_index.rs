//! Rebuilds the blob store if its index, which is also a redb file, is damaged. Blobs are addressed by their
//! hashes, so a damaged one only becomes an unused blob, and the node fetches the right one.

use super::file_format::{FileCondition, FileReader};
use super::repair::{corrupt_copy_path, verify_file};
use futures::{StreamExt, stream};
use orbweave_model::Hash;
use orbweave_net::Net;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

const INDEX_FILE: &str = "blobs.db";
const CHUNK_BYTES: u64 = 1 << 20;

/// Moves the blob store aside if its index is damaged. Call [`import_intact_blobs`] once the new one is open.
pub fn move_aside_if_damaged(blob_dir: &Path) -> io::Result<()> {
    if verify_file(&blob_dir.join(INDEX_FILE)).is_ok_and(|condition| condition != FileCondition::Sound) {
        let (blob_dir, corrupt) = (blob_dir.canonicalize()?, corrupt_copy_path(blob_dir));
        tracing::warn!("the index of {} is damaged, and is being rebuilt", blob_dir.display());
        let _ = fs::remove_dir_all(&corrupt);
        fs::create_dir_all(blob_dir.join("data"))?;
        fs::create_dir(&corrupt)?;
        // The index goes last, so that a crash repeats this.
        ["data", INDEX_FILE]
            .iter()
            .try_for_each(|name| fs::rename(blob_dir.join(name), corrupt.join(name)))?;
    }
    Ok(())
}

/// Moves the blobs of a store that was moved aside into the current one. Only the damaged index remains.
pub async fn import_intact_blobs(blob_dir: &Path, net: &Net) -> io::Result<()> {
    let corrupt = corrupt_copy_path(blob_dir);
    let Ok(files) = fs::read_dir(corrupt.join("data")) else { return Ok(()) };
    for path in files.flatten().map(|file| file.path()) {
        if path.extension().is_some_and(|extension| extension == "data") {
            let file = File::open(&path)?;
            let chunks = std::iter::from_fn(move || {
                let mut chunk = Vec::new();
                let read = (&file).take(CHUNK_BYTES).read_to_end(&mut chunk);
                read.map(|bytes| (bytes > 0).then(|| chunk.into())).transpose()
            });
            net.add_blob_in_pieces(stream::iter(chunks).fuse()).await.map_err(io::Error::other)?;
        }
        fs::remove_file(path)?;
    }
    // Small blobs are in the index itself, under their hashes.
    let mut small_blobs = Vec::new();
    FileReader::new(&File::open(corrupt.join(INDEX_FILE))?, &|_, _| {})?.read_rows_after_crash(
        &mut |_, key, value| {
            small_blobs.extend((Hash::of(value).as_bytes() == key).then(|| value.to_vec()));
        },
    );
    for blob in small_blobs {
        net.add_blob(blob.into()).await.map_err(io::Error::other)?;
    }
    fs::remove_dir(corrupt.join("data"))
}
