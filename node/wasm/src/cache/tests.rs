//! Tests of the cache, which must return either exactly what this node stored or nothing.

use super::*;
use proptest::prelude::*;

const KEY: Hash = Hash([5; 32]);

fn cache(dir: &Path) -> CompilationCache {
    CompilationCache::open(dir, [9; 32], 1 << 20).unwrap()
}

fn file(cache: &CompilationCache) -> Vec<u8> {
    fs::read(cache.entry_path(&KEY)).unwrap()
}

#[test]
fn stored_code_round_trips() {
    let dir = tempfile::tempdir().unwrap();
    let cache = cache(dir.path());
    assert_eq!(cache.get(&KEY), None);
    cache.put(&KEY, b"code").unwrap();
    assert_eq!(cache.get(&KEY).as_deref(), Some(&b"code"[..]));
    cache.put(&KEY, b"").unwrap();
    assert_eq!(cache.get(&KEY).as_deref(), Some(&b""[..]));
}

#[test]
fn a_flipped_bit_anywhere_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let cache = cache(dir.path());
    cache.put(&KEY, &[0x5a; 1_500]).unwrap();
    let mut bytes = file(&cache);
    assert_eq!(verify_file(&cache.mac_key, &KEY, &bytes), Ok(()));
    for at in 0..bytes.len() {
        for bit in 0..8 {
            bytes[at] ^= 1 << bit;
            assert_eq!(verify_file(&cache.mac_key, &KEY, &bytes), Err(InvalidMac), "byte {at}, bit {bit}");
            bytes[at] ^= 1 << bit;
        }
    }
}

#[test]
fn a_file_of_another_length_or_under_another_name_is_refused_and_removed() {
    let dir = tempfile::tempdir().unwrap();
    let cache = cache(dir.path());
    cache.put(&KEY, b"some code").unwrap();
    let whole = file(&cache);
    for len in 0..whole.len() {
        assert_eq!(verify_file(&cache.mac_key, &KEY, &whole[..len]), Err(InvalidMac));
    }
    let other = Hash([6; 32]);
    fs::rename(cache.entry_path(&KEY), cache.entry_path(&other)).unwrap();
    assert_eq!(cache.get(&other), None);
    assert!(!cache.entry_path(&other).exists());
}

#[test]
fn least_recently_used_entry_is_evicted_first() {
    let dir = tempfile::tempdir().unwrap();
    let cache = CompilationCache::open(dir.path(), [9; 32], 1_000).unwrap();
    let keys: Vec<Hash> = (0..4).map(|n| Hash([n; 32])).collect();
    let age = |key: &Hash, seconds| {
        let file = File::open(cache.entry_path(key)).unwrap();
        file.set_modified(SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(seconds)).unwrap();
    };
    for (n, key) in keys.iter().take(3).enumerate() {
        cache.put(key, &[1; 200]).unwrap();
        age(key, n as u64);
    }
    cache.get(&keys[0]).unwrap();
    cache.put(&keys[3], &[1; 200]).unwrap();
    assert!(cache.get(&keys[1]).is_none(), "the least recently used entry must be evicted");
    assert!([0, 2, 3].iter().all(|&n| cache.get(&keys[n]).is_some()));
}

#[test]
fn abandoned_files_are_removed_but_files_in_use_are_kept() {
    let dir = tempfile::tempdir().unwrap();
    let cache = cache(dir.path());
    let at = |name: &str| dir.path().join(name);
    let (leftover, being_written) = (at(&format!("{KEY}.1.0.tmp")), at(&format!("{KEY}.2.0.tmp")));
    let (abandoned, locked) = (at(&format!("{KEY}.lock")), at(&format!("{}.lock", Hash([6; 32]))));
    let unrelated = [at("notes.tmp"), at("other.lock"), at("code.cwasm")];
    [&leftover, &being_written, &abandoned]
        .into_iter()
        .chain(&unrelated)
        .for_each(|p| fs::write(p, "x").unwrap());
    File::open(&leftover).unwrap().set_modified(SystemTime::now() - 2 * TEMP_FILE_ABANDONED_AFTER).unwrap();
    let LockAttempt::Acquired(lock) = cache.try_lock(&Hash([6; 32])).unwrap() else {
        panic!("the lock must be free")
    };
    cache.put(&KEY, b"code").unwrap();
    assert!(!leftover.exists() && !abandoned.exists());
    assert!(being_written.exists() && locked.exists());
    assert!(unrelated.iter().all(|path| path.exists()), "files that do not belong to the cache must be kept");
    drop(lock);
    assert!(!locked.exists());
}

#[test]
fn evicted_file_stays_readable_while_it_is_open() {
    let dir = tempfile::tempdir().unwrap();
    let cache = CompilationCache::open(dir.path(), [9; 32], 300).unwrap();
    cache.put(&KEY, &[1; 200]).unwrap();
    let mut reader = File::open(cache.entry_path(&KEY)).unwrap();
    cache.put(&Hash([6; 32]), &[1; 200]).unwrap();
    assert!(!cache.entry_path(&KEY).exists());
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes).unwrap();
    assert_eq!(verify_file(&cache.mac_key, &KEY, &bytes), Ok(()));
}

#[tokio::test]
async fn compile_lock_is_exclusive_and_waiters_receive_the_outcome() {
    let dir = tempfile::tempdir().unwrap();
    let cache = cache(dir.path());
    let acquire = || match cache.try_lock(&KEY).unwrap() {
        LockAttempt::Acquired(lock) => lock,
        LockAttempt::Contended(_) => panic!("the lock is unexpectedly held"),
    };
    // Opens the lock file when called, and checks it when awaited.
    let other = || match cache.try_lock(&KEY).unwrap() {
        LockAttempt::Contended(other) => other.wait(),
        LockAttempt::Acquired(_) => panic!("the lock is unexpectedly free"),
    };
    let lock = acquire();
    let (first, second) = (other(), other());
    lock.release_with_failure("large");
    // The next holder acquires the lock before the waiters check it.
    let next = acquire();
    let expected = LockWaitOutcome::Released("large".to_owned());
    assert_eq!((first.await, second.await), (expected, LockWaitOutcome::Released("large".to_owned())));
    let third = other();
    drop(next);
    assert_eq!(third.await, LockWaitOutcome::Released(String::new()));
}

#[tokio::test]
async fn compile_lock_is_released_when_its_holder_is_killed() {
    let dir = tempfile::tempdir().unwrap();
    let cache = cache(dir.path());
    let path = dir.path().join(format!("{KEY}.lock"));
    // Another process that holds the lock until it is killed.
    let mut flock = std::process::Command::new("flock");
    flock.arg("--no-fork").arg(&path).args(["sh", "-c", "echo locked; exec sleep 1000"]);
    let mut holder = flock.stdout(std::process::Stdio::piped()).spawn().unwrap();
    let mut line = [0; 6];
    holder.stdout.as_mut().unwrap().read_exact(&mut line).unwrap();
    let LockAttempt::Contended(other) = cache.try_lock(&KEY).unwrap() else {
        panic!("the lock is unexpectedly free")
    };
    holder.kill().unwrap();
    holder.wait().unwrap();
    assert_eq!(other.wait().await, LockWaitOutcome::Released(String::new()));
    assert!(matches!(cache.try_lock(&KEY).unwrap(), LockAttempt::Acquired(_)));
}

proptest! {
    #[test]
    fn no_bytes_but_our_own_are_accepted(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        prop_assert_eq!(verify_file(&[9; 32], &KEY, &bytes), Err(InvalidMac));
    }
}
