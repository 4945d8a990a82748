//! Hashes all node outputs. Only fixed-size fields and wire bytes are hashed, so the result is the same on
//! every machine.

use orbweave_core::interface::{Event, Output};
use orbweave_core::io::Write;
use orbweave_core::register::StoreOutcome;
use orbweave_model::{Hash, Mono};

/// Number of bytes to buffer before hashing. BLAKE3 only processes data in parallel when given many kilobytes
/// at a time.
const HASH_BUFFER_BYTES: usize = 128 << 10;
/// Size above which a store's value is hashed directly, because formatting it is slow.
const FORMATTED_VALUE_BYTES_MAX: usize = 1 << 10;

/// A running hash of all node outputs so far, which shows whether two runs behaved identically.
#[derive(Debug, Default)]
pub(crate) struct OutputHasher {
    hasher: blake3::Hasher,
    buffer: Vec<u8>,
    output_count: u64,
}

impl OutputHasher {
    /// Returns the hash of a single output.
    pub fn hash_output(output: &Output) -> Hash {
        let mut one = Self::default();
        one.add_output(Mono(0), 0, output);
        one.hash()
    }

    /// Returns the hash of all outputs so far.
    pub fn hash(&self) -> Hash {
        Hash(*self.hasher.clone().update(&self.buffer).finalize().as_bytes())
    }

    /// Returns the number of outputs so far.
    pub fn output_count(&self) -> u64 {
        self.output_count
    }

    /// Adds an output of a host's node to the hash.
    pub fn add_output(&mut self, time: Mono, host: u32, output: &Output) {
        self.output_count += 1;
        self.add_u64(time.0);
        self.add_u64(u64::from(host));
        match output {
            Output::Datagram { to, bytes } => self.add_tag(0).add_id(to.as_bytes()).add_bytes(bytes),
            Output::Message { to, bytes } => self.add_tag(17).add_id(to.as_bytes()).add_bytes(bytes),
            Output::RunBatch(run) => {
                self.add_tag(18).add_bytes(run.job.as_str().as_bytes());
                self.add_u64(u64::from(run.lot) << 32 | u64::from(run.width));
                self.add_bytes(run.release.bytes());
            }
            Output::StopBatch { job, lot: batch_index } => {
                self.add_tag(19).add_bytes(job.as_str().as_bytes());
                self.add_u64(u64::from(*batch_index));
            }
            Output::SlotStoreResult { id, result } => {
                self.add_tag(21).add_u64(id.0);
                self.add_bytes(format!("{result:?}").as_bytes());
            }
            Output::Share { hash, with_members } => {
                self.add_tag(20).add_id(hash.as_bytes()).add_tag(u8::from(*with_members));
            }
            Output::Publish { bytes } => self.add_tag(1).add_bytes(bytes),
            Output::Sync { id, bytes } => {
                self.add_tag(2).add_id(id.peer.as_bytes()).add_tag(u8::from(id.ours));
                self.add_u64(id.number);
                self.add_bytes(bytes)
            }
            Output::SyncClose { id } => {
                self.add_tag(3).add_id(id.peer.as_bytes()).add_tag(u8::from(id.ours)).add_u64(id.number)
            }
            Output::Renewed { certificate } => self.add_tag(4).add_bytes(certificate),
            Output::Dial { peer, addresses } => {
                self.add_tag(5).add_id(peer.as_bytes());
                for address in addresses {
                    self.add_bytes(address.to_string().as_bytes());
                }
            }
            Output::AskRenewal { peer, addresses } => {
                self.add_tag(16).add_id(peer.as_bytes());
                for address in addresses {
                    self.add_bytes(address.to_string().as_bytes());
                }
            }
            Output::Disconnect { peer } => drop(self.add_tag(63).add_id(peer.as_bytes())),
            Output::Evict { peer } => drop(self.add_tag(6).add_id(peer.as_bytes())),
            Output::Fetch { hash, size, providers } => {
                self.add_tag(7).add_id(hash.as_bytes()).add_u64(*size);
                for provider in providers {
                    self.add_id(provider.as_bytes());
                }
            }
            Output::Prepare { release } => self.add_tag(8).add_bytes(release.bytes()),
            Output::Start(start) => {
                self.add_tag(9).add_bytes(format!("{:?}", start.instance).as_bytes());
                self.add_bytes(start.workload.as_str().as_bytes());
                self.add_u64(u64::from(start.slot));
                self.add_bytes(start.release.bytes());
                for (key, value) in &start.env {
                    self.add_bytes(key.as_bytes());
                    self.add_bytes(value.as_bytes());
                }
                self.add_u64(start.memory_bytes);
                self.add_u64(start.call_time.as_nanos() as u64);
                self.add_u64(u64::from(start.concurrency));
                self.add_optional(start.health.as_deref(), |trace, path| trace.add_bytes(path.as_bytes()));
            }
            Output::Stop { instance } => self.add_tag(10).add_bytes(format!("{instance:?}").as_bytes()),
            Output::Persist { batch, writes } => {
                self.add_tag(11).add_u64(batch.0);
                writes.iter().for_each(|write| self.add_disk_write(write));
            }
            Output::Reply { id, result } => {
                self.add_tag(12).add_u64(id.0);
                self.add_bytes(result.as_ref().map_or_else(String::as_bytes, |()| &[]));
            }
            Output::Notify(event) => self.add_event(event),
            Output::RoutesChanged | Output::WorkloadChanged(_) => drop(self.add_tag(14)),
            Output::Published { id, result } => {
                self.add_tag(22).add_u64(id.0);
                self.add_bytes(format!("{result:?}").as_bytes());
            }
            Output::Deliver(delivery) => {
                self.add_tag(23).add_u64(delivery.id.0);
                self.add_id(delivery.message.0.as_bytes())
                    .add_bytes(format!("{:?}", delivery.instance).as_bytes());
            }
            Output::Transfer(transfer) => {
                self.add_tag(25).add_id(transfer.hash.as_bytes()).add_id(transfer.from.as_bytes());
                self.add_u64(transfer.size);
                self.add_u64(transfer.bytes_max);
            }
            Output::Audit(record) => drop(self.add_tag(26).add_id(record.digest().as_bytes())),
            Output::StoreResult { id, result: Ok(StoreOutcome::Values(values)) }
                if values.iter().flatten().any(|value| value.len() > FORMATTED_VALUE_BYTES_MAX) =>
            {
                self.add_tag(27).add_u64(id.0);
                values.iter().for_each(|value| self.add_optional(value.as_deref(), Self::add_bytes));
            }
            other => self.add_tag(24).add_bytes(format!("{other:?}").as_bytes()),
        }
        self.flush_if_full();
    }

    fn flush_if_full(&mut self) {
        if self.buffer.len() >= HASH_BUFFER_BYTES {
            self.hasher.update(&self.buffer);
            self.buffer.clear();
        }
    }

    fn add_disk_write(&mut self, write: &Write) {
        match write {
            Write::PutRecord { key, value } => {
                self.add_tag(0).add_bytes(key);
                self.add_bytes(value);
            }
            Write::DropRecord { key } => self.add_tag(1).add_bytes(key),
            Write::PutSelf { value } => self.add_tag(2).add_bytes(value),
            Write::PutRelease { key, value } => {
                self.add_tag(3).add_bytes(key);
                self.add_bytes(value);
            }
            Write::PutEntry { key, value } => {
                self.add_tag(4).add_bytes(key);
                self.add_bytes(value);
            }
            Write::DropEntry { key } => self.add_tag(5).add_bytes(key),
        }
    }

    fn add_event(&mut self, event: &Event) {
        self.add_tag(13).add_tag(event.kind as u8).add_bytes(event.text.as_bytes());
        self.add_optional(event.cause.as_deref(), |trace, cause| trace.add_bytes(cause.as_bytes()));
        self.add_optional(event.workload.as_ref(), |trace, name| trace.add_bytes(name.as_str().as_bytes()));
        self.add_optional(event.slot, |trace, slot| trace.add_u64(u64::from(slot)));
        self.add_optional(event.epoch, Self::add_u64);
        self.add_optional(event.instance, |trace, run| trace.add_bytes(format!("{run:?}").as_bytes()));
        self.add_optional(event.about, |trace, node| {
            trace.add_id(node.as_bytes());
        });
        self.add_optional(event.took, |trace, took| trace.add_u64(took.as_nanos() as u64));
    }

    fn add_optional<T>(&mut self, value: Option<T>, add: impl FnOnce(&mut Self, T)) {
        self.add_tag(u8::from(value.is_some()));
        if let Some(value) = value {
            add(self, value);
        }
    }

    fn add_tag(&mut self, tag: u8) -> &mut Self {
        self.buffer.push(tag);
        self
    }

    fn add_id(&mut self, id: &[u8; 32]) -> &mut Self {
        self.buffer.extend_from_slice(id);
        self
    }

    fn add_u64(&mut self, word: u64) {
        self.buffer.extend_from_slice(&word.to_le_bytes());
    }

    fn add_bytes(&mut self, bytes: &[u8]) {
        self.add_u64(bytes.len() as u64);
        self.buffer.extend_from_slice(bytes);
    }
}
