//! Hashes all node outputs. Only fixed-size fields and wire bytes are hashed, so the result is the same on
//! every machine.

use orbweave_core::durability::StoreEvent;
use orbweave_core::io::Write;
use orbweave_core::messages::MessageOutput;
use orbweave_core::{Event, Output};
use orbweave_model::{Hash, Mono};

/// Number of bytes to buffer before hashing. BLAKE3 only processes data in parallel when given many kilobytes
/// at a time.
const BATCH_BYTES: usize = 128 << 10;

/// A running hash of all outputs so far.
#[derive(Debug, Default)]
pub(crate) struct Trace {
    hasher: blake3::Hasher,
    batch: Vec<u8>,
    outputs: u64,
}

impl Trace {
    /// Returns the hash of a single output.
    pub fn hash_output(output: &Output) -> Hash {
        let mut one = Self::default();
        one.add(Mono(0), 0, output);
        one.hash()
    }

    /// Returns the hash of all outputs so far.
    pub fn hash(&self) -> Hash {
        Hash(*self.hasher.clone().update(&self.batch).finalize().as_bytes())
    }

    /// Returns the number of outputs so far.
    pub fn outputs(&self) -> u64 {
        self.outputs
    }

    /// Adds an output of a host.
    pub fn add(&mut self, time: Mono, host: u32, output: &Output) {
        self.outputs += 1;
        self.word(time.0);
        self.word(u64::from(host));
        match output {
            Output::Datagram { to, bytes } => self.tag(0).id(to.as_bytes()).bytes(bytes),
            Output::Letter { to, bytes } => self.tag(17).id(to.as_bytes()).bytes(bytes),
            Output::RunLot(run) => {
                self.tag(18).bytes(run.job.as_str().as_bytes());
                self.word(u64::from(run.lot) << 32 | u64::from(run.width));
                self.bytes(run.release.bytes());
            }
            Output::StopLot { job, lot: batch_index } => {
                self.tag(19).bytes(job.as_str().as_bytes());
                self.word(u64::from(*batch_index));
            }
            Output::Vault { id, result } => {
                self.tag(21).word(id.0);
                self.bytes(format!("{result:?}").as_bytes());
            }
            Output::Share { hash, with_members } => {
                self.tag(20).id(hash.as_bytes()).tag(u8::from(*with_members));
            }
            Output::Publish { bytes } => self.tag(1).bytes(bytes),
            Output::Sync { id, bytes } => {
                self.tag(2).id(id.peer.as_bytes()).tag(u8::from(id.ours));
                self.word(id.number);
                self.bytes(bytes)
            }
            Output::SyncClose { id } => {
                self.tag(3).id(id.peer.as_bytes()).tag(u8::from(id.ours)).word(id.number)
            }
            Output::Renewed { certificate } => self.tag(4).bytes(certificate),
            Output::Dial { peer, addresses } => {
                self.tag(5).id(peer.as_bytes());
                for address in addresses {
                    self.bytes(address.to_string().as_bytes());
                }
            }
            Output::AskRenewal { peer, addresses } => {
                self.tag(16).id(peer.as_bytes());
                for address in addresses {
                    self.bytes(address.to_string().as_bytes());
                }
            }
            Output::Evict { peer } => drop(self.tag(6).id(peer.as_bytes())),
            Output::Fetch { hash, size, providers } => {
                self.tag(7).id(hash.as_bytes()).word(*size);
                for provider in providers {
                    self.id(provider.as_bytes());
                }
            }
            Output::Prepare { release } => self.tag(8).bytes(release.bytes()),
            Output::Start(start) => {
                self.tag(9).bytes(format!("{:?}", start.instance).as_bytes());
                self.bytes(start.workload.as_str().as_bytes());
                self.word(u64::from(start.slot));
                self.bytes(start.release.bytes());
                for (key, value) in &start.env {
                    self.bytes(key.as_bytes());
                    self.bytes(value.as_bytes());
                }
                self.word(start.memory_bytes);
                self.word(start.call_time.as_nanos() as u64);
                self.word(u64::from(start.concurrency));
                self.optional(start.health.as_deref(), |trace, path| trace.bytes(path.as_bytes()));
            }
            Output::Stop { instance } => self.tag(10).bytes(format!("{instance:?}").as_bytes()),
            Output::Persist { batch, writes } => {
                self.tag(11).word(batch.0);
                writes.iter().for_each(|write| self.write(write));
            }
            Output::Reply { id, result } => {
                self.tag(12).word(id.0);
                self.bytes(result.as_ref().map_or_else(String::as_bytes, |()| &[]));
            }
            Output::Notify(event) => self.event(event),
            Output::RoutesChanged => drop(self.tag(14)),
        }
        self.flush_if_full();
    }

    /// Adds a messaging output of a host.
    pub fn add_message(&mut self, time: Mono, host: u32, output: &MessageOutput) {
        self.outputs += 1;
        self.word(time.0);
        self.word(u64::from(host));
        match output {
            MessageOutput::Published { id, result } => {
                self.tag(22).word(id.0);
                self.bytes(format!("{result:?}").as_bytes());
            }
            MessageOutput::Deliver(delivery) => {
                self.tag(23).word(delivery.id.0);
                self.id(delivery.message.0.as_bytes()).bytes(format!("{:?}", delivery.instance).as_bytes());
            }
            other => self.bytes(format!("{other:?}").as_bytes()),
        }
        self.flush_if_full();
    }

    /// Adds a shared-store event of a host.
    pub fn add_store(&mut self, time: Mono, host: u32, output: &StoreEvent) {
        self.outputs += 1;
        self.word(time.0);
        self.word(u64::from(host));
        self.tag(24).bytes(format!("{output:?}").as_bytes());
        self.flush_if_full();
    }

    fn flush_if_full(&mut self) {
        if self.batch.len() >= BATCH_BYTES {
            self.hasher.update(&self.batch);
            self.batch.clear();
        }
    }

    fn write(&mut self, write: &Write) {
        match write {
            Write::PutRecord { key, value } => {
                self.tag(0).bytes(key);
                self.bytes(value);
            }
            Write::DropRecord { key } => self.tag(1).bytes(key),
            Write::PutSelf { value } => self.tag(2).bytes(value),
            Write::PutRelease { key, value } => {
                self.tag(3).bytes(key);
                self.bytes(value);
            }
            Write::PutEntry { key, value } => {
                self.tag(4).bytes(key);
                self.bytes(value);
            }
            Write::DropEntry { key } => self.tag(5).bytes(key),
        }
    }

    fn event(&mut self, event: &Event) {
        self.tag(13).tag(event.kind as u8).bytes(event.text.as_bytes());
        self.optional(event.cause.as_deref(), |trace, cause| trace.bytes(cause.as_bytes()));
        self.optional(event.workload.as_ref(), |trace, name| trace.bytes(name.as_str().as_bytes()));
        self.optional(event.slot, |trace, slot| trace.word(u64::from(slot)));
        self.optional(event.epoch, Self::word);
        self.optional(event.instance, |trace, run| trace.bytes(format!("{run:?}").as_bytes()));
        self.optional(event.about, |trace, node| {
            trace.id(node.as_bytes());
        });
        self.optional(event.took, |trace, took| trace.word(took.as_nanos() as u64));
    }

    fn optional<T>(&mut self, value: Option<T>, add: impl FnOnce(&mut Self, T)) {
        self.tag(u8::from(value.is_some()));
        if let Some(value) = value {
            add(self, value);
        }
    }

    fn tag(&mut self, tag: u8) -> &mut Self {
        self.batch.push(tag);
        self
    }

    fn id(&mut self, id: &[u8; 32]) -> &mut Self {
        self.batch.extend_from_slice(id);
        self
    }

    fn word(&mut self, word: u64) {
        self.batch.extend_from_slice(&word.to_le_bytes());
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.word(bytes.len() as u64);
        self.batch.extend_from_slice(bytes);
    }
}
