//! Snapshots of the admitting nodes' ledgers, which other nodes keep as spare copies. A snapshot is a signed offer, so
//! its holder needs no key and can alter nothing. A node merges its snapshots into its ledger once it may admit.

use super::{LedgerError, TicketService};
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_dir::{StateDir, StateDirError};
use orbweave_model::{Hash, NodeId, Wall, limit, wire};
use orbweave_trust::ledger::{self, Admitter, LEDGER_BYTES_MAX, TicketLedger};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// Maximum number of admitting nodes whose snapshots a node keeps. The newest are kept.
const SNAPSHOTS_MAX: usize = 8;

/// The ledger of one admitting node at one time.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct TicketSnapshot {
    #[n(0)]
    admitter: NodeId,
    #[n(1)]
    taken_at: Wall,
    #[n(2)]
    offer: ByteVec,
}

/// Returns the nonce of a snapshot's offer. It puts the other fields under the signature, so that no holder can pass an
/// old offer off as a new one.
fn nonce(admitter: NodeId, taken_at: Wall) -> Hash {
    Hash::of(&wire::encode(&("ticket snapshot", admitter, taken_at)))
}

fn path(dir: &StateDir) -> PathBuf {
    dir.path().join("ticket-copies")
}

/// Replaces the snapshots in a state directory.
pub fn save_snapshots(dir: &StateDir, snapshots: &[TicketSnapshot]) -> Result<(), StateDirError> {
    dir.write(&path(dir), &wire::encode(&snapshots))
}

/// Reads the snapshots. A damaged file counts as empty, because other nodes offer them again.
fn load_snapshots(dir: &StateDir) -> Vec<TicketSnapshot> {
    let bytes = std::fs::read(path(dir)).unwrap_or_default();
    wire::decode_open("copies of tickets", &bytes, LEDGER_BYTES_MAX).unwrap_or_default()
}

/// Keeps the newest snapshot of each node, as far as they fit in one response.
fn keep_newest(snapshots: &mut Vec<TicketSnapshot>) {
    snapshots.sort_by_key(|snapshot| std::cmp::Reverse(snapshot.taken_at));
    let (mut admitters, mut bytes) = (Vec::new(), 0);
    snapshots.retain(|TicketSnapshot { admitter, offer, .. }| {
        let is_kept = !admitters.contains(admitter)
            && admitters.len() < SNAPSHOTS_MAX
            && bytes + offer.len() <= LEDGER_BYTES_MAX;
        admitters.extend(is_kept.then_some(*admitter));
        bytes += if is_kept { offer.len() } else { 0 };
        is_kept
    });
}

impl TicketService {
    /// Returns a snapshot of this node's ledger if it may admit, and otherwise those that it keeps.
    pub async fn snapshots(self: &Arc<Self>) -> io::Result<Vec<TicketSnapshot>> {
        self.merge_snapshots(Vec::new()).await?;
        let take = move |ledger: &mut TicketLedger, me: &Admitter<'_>| TicketSnapshot {
            admitter: me.node,
            taken_at: me.now,
            offer: ledger.encode_offer(me, nonce(me.node, me.now).0).into(),
        };
        match self.update_ledger(take).await {
            Ok(own) => Ok(vec![own]),
            Err(LedgerError::MayNotAdmit(_)) => Ok(self.snapshots.lock().await.clone().unwrap_or_default()),
            Err(error) => Err(io::Error::other(error)),
        }
    }

    /// Persists other nodes' snapshots: in the ledger if this node may admit, and as they are otherwise.
    pub async fn merge_snapshots(self: &Arc<Self>, mut added: Vec<TicketSnapshot>) -> io::Result<()> {
        let (mut guard, this) = (self.snapshots.lock().await, Arc::clone(self));
        let before = guard.clone();
        let merge = move || {
            let stored = before.clone().unwrap_or_else(|| load_snapshots(&this.dir));
            let (authority, now) = (this.authority.load_full(), this.clock.corrected_wall_time());
            added.truncate(SNAPSHOTS_MAX);
            added.retain(|new| {
                new.taken_at <= now + limit::CLOCK_AHEAD_MAX
                    && ledger::nonce_of_authorised_update(&authority, now, &new.offer)
                        == Some(nonce(new.admitter, new.taken_at))
            });
            let mut all = [added, stored.clone()].concat();
            keep_newest(&mut all);
            let merge_all = |me: &Admitter<'_>| {
                // The offer of a node that has been revoked since is refused, like its tickets.
                this.ledger_file
                    .update(me, |ledger| all.iter().for_each(|of| drop(ledger.merge_offer(me, &of.offer))))
            };
            if !all.is_empty()
                && let Ok(merged) = this.with_admission_key(merge_all)
            {
                merged.map_err(io::Error::other)?;
                all.clear();
            }
            if all != stored {
                save_snapshots(&this.dir, &all).map_err(io::Error::other)?;
            }
            if all != before.unwrap_or_default() {
                this.ledger_file.report_change();
            }
            Ok::<_, io::Error>(all)
        };
        *guard = Some(tokio::task::spawn_blocking(merge).await??);
        Ok(())
    }
}
