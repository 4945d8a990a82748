//! The values that this node has: in memory, and sealed to its own key in `sealed/`, so that it starts alone.

use super::copies::Cached;
use bytes::Bytes;
use memchr::memmem;
use minicbor::{Decode, Encode};
use orbweave_core::secrets::{Keep, SALT_BYTES, VALUE_BYTES_MAX};
use orbweave_dir::{StateDir, StateDirError, io_error, random_bytes};
use orbweave_model::{Hash, NodeId, Wall, wire};
use orbweave_providers::Secrets;
use orbweave_trust::{SecretKey, seal};
use orbweave_wasm::Later;
use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::{Mutex, MutexGuard, OwnedMutexGuard, watch};
use tokio::time::timeout;
use zeroize::Zeroizing;

/// A store waits so long for its login.
const LOGIN_WAIT: Duration = Duration::from_secs(3);
/// A shorter line of a value is found in every log, and is left there.
const HIDDEN_BYTES_MIN: usize = 6;
const HIDDEN: &[u8] = b"[secret]";

/// The secrets of one node. Clones are the same.
#[derive(Clone)]
pub struct Keyring(Arc<Shared>);

struct Shared {
    dir: StateDir,
    key: SecretKey,
    state: watch::Sender<State>,
    turn: Mutex<()>,
    census: std::sync::Mutex<Option<Cached>>,
    refresh: Arc<Mutex<()>>,
}

#[derive(Default)]
struct State {
    wanted: BTreeMap<String, Wanted>,
    values: BTreeMap<Hash, Arc<Value>>,
    /// The value before each rotation, which a call that runs may still log.
    former: BTreeMap<String, Arc<Value>>,
    /// Secrets of replicas and jobs that run here.
    pins: BTreeMap<String, Weak<()>>,
}

/// Why a value was not persisted.
#[derive(Debug, thiserror::Error)]
pub(super) enum SaveError {
    #[error("cannot draw random bytes")]
    Random,
    #[error(transparent)]
    Write(#[from] StateDirError),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

/// What the records say of a secret.
pub(super) struct Wanted {
    pub signed: Wall,
    pub hash: Option<Hash>,
    pub keep: Keep,
    /// The value is kept, but no workload gets it: the key that set it is revoked.
    pub is_withheld: bool,
}

/// One version of a secret.
pub(super) struct Value {
    pub name: String,
    pub signed: Wall,
    pub hash: Hash,
    salted: Zeroizing<Vec<u8>>,
    is_saved: AtomicBool,
}

/// A file of `sealed/`, named by the value's hash.
#[derive(Encode, Decode)]
#[cbor(map)]
struct File {
    #[n(0)]
    name: String,
    #[n(1)]
    signed: Wall,
    #[cbor(n(2), with = "minicbor::bytes")]
    sealed: Vec<u8>,
}

impl Value {
    /// None unless it is a text behind its salt, and has this hash.
    pub fn new(name: String, signed: Wall, hash: Hash, salted: Zeroizing<Vec<u8>>) -> Option<Self> {
        let text = str::from_utf8(salted.get(SALT_BYTES..)?).ok()?;
        let is_good = text.len() <= VALUE_BYTES_MAX && Hash::of(&salted) == hash;
        is_good.then(|| Self { name, signed, hash, salted, is_saved: AtomicBool::new(false) })
    }

    pub fn sealed_to(&self, node: NodeId) -> Option<Vec<u8>> {
        seal(node, &self.salted, random_bytes().ok()?)
    }

    pub fn is_saved(&self) -> bool {
        self.is_saved.load(Relaxed)
    }

    fn text(&self) -> &str {
        str::from_utf8(&self.salted[SALT_BYTES..]).unwrap_or_default()
    }
}

impl State {
    /// The value that the record names, or until that is here the last one before it.
    fn served(&self, name: &str) -> Option<&Arc<Value>> {
        let wanted = self.wanted.get(name).filter(|wanted| !wanted.is_withheld)?;
        let earlier =
            self.values.values().filter(|value| value.name == name && value.signed <= wanted.signed);
        let current = self.values.get(&wanted.hash?).filter(|value| value.name == name);
        current.or_else(|| earlier.max_by_key(|value| value.signed))
    }

    /// A value that is newer than the records stays: this node may have lost them, and have the only copy.
    fn is_obsolete(&self, value: &Value) -> bool {
        self.wanted.get(&value.name).filter(|wanted| value.signed <= wanted.signed).is_some_and(|wanted| {
            let is_served = self.served(&value.name).is_some_and(|served| served.hash == value.hash);
            let is_needed = wanted.keep == Keep::Yes || self.pins.contains_key(&value.name);
            let is_copy = wanted.hash == Some(value.hash) && value.is_saved();
            !(is_copy || (is_served && is_needed))
        })
    }
}

impl Keyring {
    /// Reads what the node had. A file that is damaged is passed over: other nodes have the value.
    pub fn open(dir: StateDir, key: SecretKey) -> Self {
        let files = std::fs::read_dir(dir.sealed()).into_iter().flatten().flatten();
        let (state, turn, census, refresh) = Default::default();
        let keyring = Self(Arc::new(Shared { dir, key, state, turn, census, refresh }));
        for entry in files {
            let read = || {
                let bytes = keyring.0.dir.read(&entry.path()).ok()?;
                let File { name, signed, sealed } =
                    wire::decode_open("a secret", &bytes, bytes.len()).ok()?;
                Value::new(name, signed, entry.file_name().to_str()?.parse().ok()?, keyring.unseal(&sealed)?)
            };
            match read() {
                Some(value) => keyring.add(Value { is_saved: AtomicBool::new(true), ..value }),
                None => {
                    tracing::warn!("{} is no secret of this node, and is ignored", entry.path().display())
                }
            }
        }
        keyring
    }

    /// What a guest wrote, without any line of these secrets.
    pub fn hide<'a>(&self, names: impl Iterator<Item = &'a String>, mut bytes: Bytes) -> Bytes {
        let versions = |name: &String| {
            let state = self.0.state.borrow();
            let held = state.values.values().filter(|value| &value.name == name);
            held.chain(state.former.get(name)).cloned().collect::<Vec<_>>()
        };
        let values: Vec<_> = names.flat_map(versions).collect();
        let lines = values.iter().flat_map(|value| value.text().lines()).map(str::trim);
        let mut lines: Vec<_> =
            lines.filter(|line| (HIDDEN_BYTES_MIN..=bytes.len()).contains(&line.len())).collect();
        // One may be part of another.
        lines.sort_by_key(|line| std::cmp::Reverse(line.len()));
        for line in lines {
            let (mut hidden, mut from) = (Vec::new(), 0);
            for at in memmem::find_iter(&bytes, line) {
                hidden.extend(bytes[from..at].iter().chain(HIDDEN));
                from = at + line.len();
            }
            if from > 0 {
                bytes = [&hidden, &bytes[from..]].concat().into();
            }
        }
        bytes
    }

    /// For reading the records and acting on them, so that older ones never follow newer ones.
    pub(super) async fn turn(&self) -> MutexGuard<'_, ()> {
        self.0.turn.lock().await
    }

    /// Saves what this node is to keep, and forgets what it no longer needs.
    pub(super) async fn follow(&self, wanted: BTreeMap<String, Wanted>) {
        let (mut unsaved, mut obsolete) = (Vec::new(), Vec::new());
        self.0.state.send_modify(|state| {
            state.wanted = wanted;
            state.pins.retain(|_, pin| pin.strong_count() > 0);
            for value in state.values.values() {
                let is_kept = state.wanted.get(&value.name).is_some_and(|wanted| wanted.keep == Keep::Yes);
                if state.is_obsolete(value) {
                    obsolete.push((value.name.clone(), value.hash));
                    state.former.insert(value.name.clone(), Arc::clone(value));
                } else if is_kept && !value.is_saved.load(Relaxed) {
                    unsaved.push(Arc::clone(value));
                }
            }
            state
                .former
                .retain(|name, _| state.wanted.get(name).is_some_and(|wanted| wanted.keep == Keep::Yes));
        });
        for value in unsaved {
            if let Err(why) = self.save(&value).await {
                tracing::warn!("the secret {} is in memory alone: {why}", value.name);
                obsolete.retain(|(name, _)| *name != value.name);
            }
        }
        for (_, hash) in obsolete {
            self.remove(hash).await;
        }
    }

    pub(super) fn add(&self, value: Value) {
        // A core dump would have it in clear.
        if let Err(error) = set_dumpable_behavior(DumpableBehavior::NotDumpable) {
            tracing::warn!("cannot turn core dumps off, which would hold secrets: {error}");
        }
        self.0.state.send_modify(|state| drop(state.values.insert(value.hash, Arc::new(value))));
    }

    pub(super) async fn save(&self, value: &Value) -> Result<(), SaveError> {
        let sealed = value.sealed_to(self.0.key.node_id()).ok_or(SaveError::Random)?;
        let bytes = wire::encode(&File { name: value.name.clone(), signed: value.signed, sealed });
        let (dir, path) = (self.0.dir.clone(), self.path(value.hash));
        let write = tokio::task::spawn_blocking(move || {
            let made = std::fs::create_dir_all(dir.sealed())
                .and_then(|()| std::fs::File::open(dir.path())?.sync_all());
            made.map_err(io_error("make", &dir.sealed()))?;
            dir.write(&path, &bytes)
        });
        write.await??;
        value.is_saved.store(true, Relaxed);
        self.0.state.send_modify(|_| {});
        Ok(())
    }

    pub(super) async fn remove(&self, hash: Hash) {
        // One that stays is found obsolete again at the next start.
        let _ = tokio::fs::remove_file(self.path(hash)).await;
        self.0.state.send_modify(|state| drop(state.values.remove(&hash)));
    }

    /// Deletes a spare copy from the disk. It stays in memory while a replica or a job uses it.
    pub(super) async fn release(&self, value: &Value) {
        if self.0.state.borrow().wanted.get(&value.name).is_some_and(|wanted| wanted.keep == Keep::Yes) {
            return;
        }
        if tokio::fs::remove_file(self.path(value.hash)).await.is_ok() {
            value.is_saved.store(false, Relaxed);
            self.0.state.send_modify(|state| {
                if state.is_obsolete(value) {
                    state.values.remove(&value.hash);
                }
            });
        }
    }

    /// The values on the disk.
    pub(super) fn saved(&self) -> BTreeSet<Hash> {
        self.0
            .state
            .borrow()
            .values
            .values()
            .filter(|value| value.is_saved())
            .map(|value| value.hash)
            .collect()
    }

    pub(super) async fn until_any_saved(&self) {
        let mut states = self.0.state.subscribe();
        let _ = states.wait_for(|state| state.values.values().any(|value| value.is_saved())).await;
    }

    pub(super) async fn changed(&self) {
        let _ = self.0.state.subscribe().changed().await;
    }

    /// The date and the hash in a secret's record.
    pub(super) fn wanted(&self, name: &str) -> Option<(Wall, Hash)> {
        self.0.state.borrow().wanted.get(name).and_then(|wanted| Some((wanted.signed, wanted.hash?)))
    }

    /// None while a census runs in the background.
    pub(super) fn refresh_turn(&self) -> Option<OwnedMutexGuard<()>> {
        Arc::clone(&self.0.refresh).try_lock_owned().ok()
    }

    pub(super) fn cached(&self) -> std::sync::MutexGuard<'_, Option<Cached>> {
        self.0.census.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps a secret in memory for as long as what is returned.
    pub(super) fn pin(&self, name: &str) -> Arc<()> {
        let mut pin = Arc::default();
        self.0.state.send_modify(|state| match state.pins.get(name).and_then(Weak::upgrade) {
            Some(held) => pin = held,
            None => drop(state.pins.insert(name.to_owned(), Arc::downgrade(&pin))),
        });
        pin
    }

    /// What this node is to keep and lacks.
    pub(super) fn missing(&self) -> BTreeMap<String, Hash> {
        let state = self.0.state.borrow();
        let kept = state.wanted.iter().filter(|(_, wanted)| wanted.keep == Keep::Yes && !wanted.is_withheld);
        let hashes = kept.filter_map(|(name, wanted)| Some((name.clone(), wanted.hash?)));
        hashes.filter(|(_, hash)| !state.values.contains_key(hash)).collect()
    }

    /// Whether it has the newest value; none if the secret is not set.
    pub(super) fn is_current(&self, name: &str) -> Option<bool> {
        let state = self.0.state.borrow();
        let wanted = state.wanted.get(name).filter(|wanted| !wanted.is_withheld)?;
        Some(state.values.contains_key(&wanted.hash?))
    }

    pub(super) fn value(&self, name: &str, hash: Hash) -> Option<Arc<Value>> {
        self.0.state.borrow().values.get(&hash).filter(|value| value.name == name).cloned()
    }

    pub(super) fn unseal(&self, sealed: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        self.0.key.unseal(sealed)
    }

    pub(super) async fn wait_for(&self, name: &str, within: Duration) -> Result<Arc<str>, String> {
        let _ =
            timeout(within, self.0.state.subscribe().wait_for(|state| state.served(name).is_some())).await;
        self.get(name).ok_or_else(|| match self.is_current(name) {
            None if self.wanted(name).is_some() => {
                format!("the key that set the secret {name} was revoked: `orbweave secret set {name}`")
            }
            None => format!("the secret {name} is not set: `orbweave secret set {name}`"),
            Some(_) => {
                format!("no node in reach has the secret {name}: start a node that had it, or set it again")
            }
        })
    }

    fn path(&self, hash: Hash) -> PathBuf {
        self.0.dir.sealed().join(hash.to_string())
    }
}

impl Secrets for Keyring {
    fn get(&self, name: &str) -> Option<Arc<str>> {
        self.0.state.borrow().served(name).map(|value| value.text().into())
    }

    fn wait(&self, name: &str) -> Later<Arc<str>> {
        let (keyring, name) = (self.clone(), name.to_owned());
        Box::pin(async move { keyring.wait_for(&name, LOGIN_WAIT).await })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(version: u64, text: &str) -> Value {
        let salted = [&[0; SALT_BYTES], text.as_bytes()].concat();
        Value::new("token".into(), Wall(version), Hash::of(&salted), salted.into()).unwrap()
    }

    fn wanted(version: u64, text: &str, keep: Keep) -> BTreeMap<String, Wanted> {
        let hash = Some(value(version, text).hash);
        [("token".to_owned(), Wanted { signed: Wall(version), hash, keep, is_withheld: false })].into()
    }

    #[tokio::test]
    async fn a_value_serves_until_the_next_is_here_and_goes_when_it_is_not_needed() {
        let folder = tempfile::tempdir().unwrap();
        let dir = StateDir::locate(Some(folder.path().to_owned())).unwrap();
        let open = || Keyring::open(dir.clone(), SecretKey::from_bytes([1; 32]));
        let files = || std::fs::read_dir(dir.sealed()).unwrap().count();
        let keyring = open();
        keyring.add(value(1, "the first"));
        keyring.follow(wanted(1, "the first", Keep::Yes)).await;

        let keyring = open();
        keyring.follow(BTreeMap::new()).await;
        assert_eq!((keyring.get("token"), files()), (None, 1), "its records were lost");
        let second = "line one\nline two";
        keyring.follow(wanted(2, second, Keep::Yes)).await;
        assert_eq!((keyring.get("token").as_deref(), keyring.missing().len()), (Some("the first"), 1));
        keyring.add(value(2, second));
        keyring.follow(wanted(2, second, Keep::Yes)).await;
        assert_eq!((keyring.get("token").as_deref(), files()), (Some(second), 1));
        let hidden = keyring.hide(["token".to_owned()].iter(), "a line two, the first\n".into());
        assert_eq!(hidden, "a [secret], [secret]\n");

        let mut withheld = wanted(2, second, Keep::Yes);
        withheld.values_mut().for_each(|wanted| wanted.is_withheld = true);
        keyring.follow(withheld).await;
        assert_eq!((keyring.get("token"), files()), (None, 1));

        keyring.follow(wanted(2, second, Keep::IfSaved)).await;
        assert_eq!(files(), 1, "a spare copy");
        let pin = keyring.pin("token");
        keyring.release(&keyring.value("token", value(2, second).hash).unwrap()).await;
        assert!(keyring.get("token").is_some());
        drop(pin);
        keyring.follow(wanted(2, second, Keep::IfSaved)).await;
        assert_eq!((keyring.get("token"), files()), (None, 0));
        assert!(
            Value::new("token".into(), Wall(1), value(1, "the first").hash, vec![0; 40].into()).is_none(),
            "a forged one"
        );
    }
}
