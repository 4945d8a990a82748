//! Checks that no record spreads before it is durable at its author. This applies when another node stores
//! the record, and when any node sends it in a datagram, by gossip or in a reconciliation frame. Records that
//! an author loses together with its disk are not violations.

use crate::cbor::{RECORD_BYTES_MIN, tokenize};
use crate::cluster::Cluster;
use crate::hooks::{Checker, Observed};
use crate::lookup::Lookup;
use orbweave_core::interface::Output;
use orbweave_core::io::Write;
use orbweave_core::message::Datagram;
use orbweave_model::Hash;
use orbweave_state::record::Record;

/// Checks that a record is sent to other nodes only after it is durable on its author's disk. See the
/// [module](self).
#[derive(Debug, Default)]
pub struct AuthorRemembers {
    /// Digests of the records that have ever been durable at their author.
    durable_digests: Lookup<Hash, ()>,
}

impl Checker for AuthorRemembers {
    fn name(&self) -> &'static str {
        "author-remembers"
    }

    fn observe(&mut self, cluster: &Cluster, host: usize, event: &Observed<'_>) -> Result<(), String> {
        match event {
            Observed::Durable { records, .. } => {
                for record in records.iter().filter_map(|bytes| cluster.read(bytes)) {
                    if cluster.is_author(host, &record) {
                        self.durable_digests.get_or_insert_with(record.digest(), || ());
                    }
                }
                Ok(())
            }
            Observed::Output(Output::Persist { writes, .. }) => {
                for write in writes {
                    if let Write::PutRecord { value, .. } = write
                        && let Some(record) = cluster.read(value)
                        && record.id().author != cluster.hosts[host].id.into()
                    {
                        self.check_durable_at_author(cluster, &record, "was stored by another node")?;
                    }
                }
                Ok(())
            }
            Observed::Output(Output::Publish { bytes }) => {
                self.check_sent_records_durable(cluster, bytes, "was published")
            }
            Observed::Said { message: Ok(Datagram::Record(bytes)), .. } => {
                self.check_sent_records_durable(cluster, bytes, "was sent")
            }
            Observed::Output(Output::Sync { bytes, .. }) => {
                let long = |token: &crate::cbor::CborToken| token.content_range.len() >= RECORD_BYTES_MIN;
                for token in tokenize(bytes).filter(|token| token.major_type == 2).filter(long) {
                    self.check_sent_records_durable(
                        cluster,
                        &bytes[token.content_range],
                        "was sent in a frame",
                    )?;
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

impl AuthorRemembers {
    fn check_sent_records_durable(
        &self,
        cluster: &Cluster,
        bytes: &[u8],
        action: &str,
    ) -> Result<(), String> {
        cluster.read(bytes).map_or(Ok(()), |record| self.check_durable_at_author(cluster, &record, action))
    }

    fn check_durable_at_author(
        &self,
        cluster: &Cluster,
        record: &Record,
        action: &str,
    ) -> Result<(), String> {
        let Some(author) = cluster.author_of(record) else { return Ok(()) };
        let durable =
            self.durable_digests.get(&record.digest()).is_some() || cluster.is_durable(author, record);
        if durable || cluster.is_controlled(author) {
            Ok(())
        } else {
            Err(format!("{record:?} {action} before it was durable at its author"))
        }
    }
}
