//! State shared by all subsystems of a node: its identity and key, the time, the random number generator, and
//! the [outbox](outbox) for messages and writes.
//!
//! Each subsystem receives it as `&mut Context`. It does not depend on any subsystem.

pub(crate) mod clock;
pub(crate) mod disk;
mod outbox;
pub(crate) mod value_reads;

pub(crate) use outbox::{AfterCommitAction, RecordDraft};

use crate::common::statement;
use crate::protocol::progress::ProgressMark;
use clock::{Clock, PERSISTED_TIME_AHEAD_MAX};
use disk::DiskState;
use orbweave_model::{HlcClock, MeshId, Mono, NodeId, Now, Signature, Wall, limit};
use orbweave_state::record::{Opener, Record, RecordKind};
use orbweave_trust::SecretKey;
use outbox::Outbox;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use std::sync::Arc;
use std::time::Duration;

/// Period after startup in which this node waits to learn whether it has lost state. A peer reveals a loss by
/// reporting an incarnation that is missing from this node's database.
///
/// During this period, the node does not serve responses from its stored state. If it reaches no peer, it
/// trusts its database.
pub(crate) const STATE_LOSS_DETECTION_TIME: Duration = Duration::from_secs(3);

/// Time after startup for which a node waits for a peer to confirm its clock before it expires any records.
const CLOCK_CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Context {
    pub me: NodeId,
    pub mesh: MeshId,
    /// The signature verifier, which may cache its results.
    pub signature_verifier: Arc<dyn Opener + Send + Sync>,
    pub rng: ChaCha8Rng,
    pub now: Now,
    pub clock: Clock,
    pub hlc: HlcClock,
    pub disk: DiskState,
    /// When this process started.
    pub started_at: Mono,
    /// Whether the database entry that holds this node's own state has changed and must be written again.
    pub is_node_state_entry_dirty: bool,
    /// Whether the next batch of writes holds data or votes, and so advances this node's progress mark.
    pub advances_progress: bool,
    /// The progress mark of the last such batch that is durable. Messages carry it.
    pub durable_progress: Option<ProgressMark>,
    pub value_reads: value_reads::ValueReads,
    key: SecretKey,
    outbox: Outbox,
}

impl Context {
    pub fn new(
        (key, mesh): (SecretKey, MeshId),
        check: Arc<dyn Opener + Send + Sync>,
        rng: ChaCha8Rng,
        (now, clock, hlc): (Now, Clock, HlcClock),
    ) -> Self {
        let (disk, outbox) = (DiskState::default(), Outbox::default());
        Self {
            me: key.node_id(),
            mesh,
            signature_verifier: check,
            rng,
            now,
            clock,
            hlc,
            disk,
            started_at: now.mono,
            is_node_state_entry_dirty: true,
            advances_progress: false,
            durable_progress: None,
            value_reads: Default::default(),
            key,
            outbox,
        }
    }

    /// Returns the corrected wall-clock time.
    pub fn wall_time(&self) -> Wall {
        self.clock.corrected_time(self.now.wall)
    }

    /// Returns the latest plausible timestamp. Any later timestamp is assumed to come from a wrong clock.
    pub fn latest_plausible_timestamp(&self) -> Wall {
        self.wall_time() + limit::CLOCK_AHEAD_MAX
    }

    /// Returns the latest timestamp that a peer with a correct clock could report. It allows for this node's
    /// clock being as far behind as possible.
    pub fn latest_possible_peer_timestamp(&self) -> Wall {
        self.latest_plausible_timestamp() + PERSISTED_TIME_AHEAD_MAX + limit::CLOCK_AHEAD_MAX
    }

    /// Returns whether records may be expired, which is not the case while the time is uncertain.
    pub fn may_expire_records(&self) -> bool {
        let is_alone = !self.clock.is_disputed(self.now.mono)
            && self.now.mono >= self.started_at + CLOCK_CONFIRMATION_TIMEOUT;
        is_alone || self.clock.is_confirmed_by_peer(self.now.mono)
    }

    /// Returns a uniformly random duration between `from` and `to`.
    pub fn jitter(&mut self, from: Duration, to: Duration) -> Duration {
        let (from, to) = (from.as_millis() as u64, to.as_millis() as u64);
        Duration::from_millis(self.rng.random_range(from..=to.max(from)))
    }

    /// Signs a [statement](statement).
    pub fn sign_statement(&self, statement: &[u8]) -> Signature {
        statement::sign(&self.key, self.mesh, statement)
    }

    pub fn is_signed_by(&self, node: NodeId, statement: &[u8], signature: &Signature) -> bool {
        statement::is_signed((self.mesh, &*self.signature_verifier), statement, (node, signature))
    }

    /// Signs a record with this node's key and the current time, and returns its envelope.
    pub fn sign_record(&mut self, kind: RecordKind, key: &str, body: Vec<u8>) -> Vec<u8> {
        let hlc = self.hlc.tick(self.wall_time());
        Record::sign(&self.key, self.mesh, kind, key, hlc, body)
    }
}
