//! Imports records that have arrived without a link.

use super::Node;
use super::records::RecordSource;
use crate::context::AfterCommitAction;
use crate::io::CommandId;
use orbweave_state::record::{Record, RecordKind};

impl Node {
    /// Replies with an error if any record is refused. The others take effect nonetheless.
    pub(super) fn import_records(&mut self, id: CommandId, envelopes: Vec<Vec<u8>>) {
        let open = |bytes: &Vec<u8>| {
            Record::open(bytes, self.ctx.mesh, &*self.ctx.signature_verifier).map_err(|why| why.to_string())
        };
        let opened = self.ctx.disk.check_writable().and_then(|()| envelopes.iter().map(open).collect());
        let records: Vec<Record> = match opened {
            Ok(records) => records,
            Err(why) => return self.ctx.reply(id, Err(why)),
        };
        // Any node may be given the records, so it cannot leave their distribution to a gateway.
        self.ingest_records(envelopes, RecordSource::DirectFromPeer);
        let is_missing = |record: &&Record| {
            self.records.is_newer_than_known(&self.ctx, record) && !self.is_foreign_to_leaf(record)
        };
        let mut missing = records.iter().filter(is_missing);
        if let Some(first) = missing.next() {
            let why = self.authorise_record(first).err().map_or(
                "it is dated after this node's clock, or the node has too many records".to_owned(),
                |why| why.to_string(),
            );
            let text = format!(
                "{} of {} records were refused, first that of {}: {why}",
                1 + missing.count(),
                records.len(),
                first.id().key
            );
            return self.ctx.reply(id, Err(text));
        }
        // The file's signature comes after all its other records.
        if records.iter().any(|record| record.id().kind == RecordKind::SITE_IMPORT) {
            self.on_site_file_applied();
        }
        self.record_sync.reconcile_no_later_than(self.ctx.now.mono);
        self.publish_node_record_then(vec![AfterCommitAction::ReplyToCommand(id)]);
    }
}
