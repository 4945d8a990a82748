//! What every part of a node needs, and nothing else: who the node is, its key, what time it is, its
//! random generator, and the [outbox](outbox) for all that is to be sent and written.
//!
//! A part gets it as `&mut Context`. It needs no part itself.

pub(crate) mod clock;
pub(crate) mod disk;
mod outbox;

pub(crate) use outbox::{AfterCommit, Draft};

use clock::{Clock, WRITTEN_AHEAD_MAX};
use disk::Disk;
use orbweave_model::{HlcClock, MeshId, Mono, NodeId, Now, Signature, Wall, limit};
use orbweave_state::record::{Opener, Record, RecordKind};
use orbweave_trust::{Domain, SecretKey};
use outbox::Outbox;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use std::sync::Arc;
use std::time::Duration;

/// A node that starts is reminded by the first peers that it meets of what its store forgot: before
/// this it answers for nothing that it keeps. One that reaches nobody by then answers from what its
/// store still has.
pub(crate) const REMINDED_WITHIN: Duration = Duration::from_secs(3);

/// A node that starts waits so long for the time of a peer before it takes anything for expired.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(30);

pub(crate) struct Context {
    pub me: NodeId,
    pub mesh: MeshId,
    /// Checks signatures, and may remember its results.
    pub check: Arc<dyn Opener + Send + Sync>,
    pub rng: ChaCha8Rng,
    pub now: Now,
    pub clock: Clock,
    pub hlc: HlcClock,
    pub disk: Disk,
    /// When this life of the node began.
    pub began: Mono,
    /// Whether the node's own entry is to be written anew.
    pub own_changed: bool,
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
        let (disk, outbox) = (Disk::default(), Outbox::default());
        Self {
            me: key.node_id(),
            mesh,
            check,
            rng,
            now,
            clock,
            hlc,
            disk,
            began: now.mono,
            own_changed: true,
            key,
            outbox,
        }
    }

    /// The corrected wall clock.
    pub fn wall(&self) -> Wall {
        self.clock.read(self.now.wall)
    }

    /// What is dated later than this is from a clock that is wrong.
    pub fn horizon(&self) -> Wall {
        self.wall() + limit::CLOCK_AHEAD_MAX
    }

    /// What others dated later than this was dated by a wrong clock, even if this node's is as far behind as it can
    /// be.
    pub fn stray(&self) -> Wall {
        self.horizon() + WRITTEN_AHEAD_MAX + limit::CLOCK_AHEAD_MAX
    }

    /// Whether records may be dropped for their age: not while the time is in doubt.
    pub fn may_expire(&self) -> bool {
        let is_alone =
            !self.clock.is_disputed(self.now.mono) && self.now.mono >= self.began + CONFIRMED_WITHIN;
        is_alone || self.clock.is_confirmed(self.now.mono)
    }

    /// A duration between `from` and `to`, drawn evenly.
    pub fn jitter(&mut self, from: Duration, to: Duration) -> Duration {
        let (from, to) = (from.as_millis() as u64, to.as_millis() as u64);
        Duration::from_millis(self.rng.random_range(from..=to.max(from)))
    }

    /// Signs a statement that travels inside records. It is a CBOR array and a record's payload is a map, so
    /// neither passes for the other.
    pub fn sign_statement(&self, statement: &[u8]) -> Signature {
        self.key.sign(Domain::Record, &[self.mesh.as_bytes(), statement].concat())
    }

    pub fn is_signed_by(&self, node: NodeId, statement: &[u8], signature: &Signature) -> bool {
        self.check.check(&node.into(), Domain::Record, &[self.mesh.as_bytes(), statement].concat(), signature)
    }

    /// The envelope of a record that this node signs now.
    pub fn sign(&mut self, kind: RecordKind, key: &str, body: Vec<u8>) -> Vec<u8> {
        let hlc = self.hlc.tick(self.wall());
        Record::sign(&self.key, self.mesh, kind, key, hlc, body)
    }
}
