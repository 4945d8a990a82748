//! Keeps the heads of each secret. As with [workloads](super::heads), those that are displaced from the record store
//! are persisted and spread separately.

use super::Catalogue;
use crate::context::Context;
use orbweave_state::record::Record;
use std::collections::BTreeMap;

/// A change to a secret from which no other descends.
#[derive(Debug, Clone)]
pub(crate) struct SecretHead {
    pub record: Record,
    /// Whether the record store lacks this change, because it has a later record by the same author.
    pub is_displaced: bool,
}

fn displaced(heads: &[SecretHead]) -> impl Iterator<Item = &Record> {
    heads.iter().filter(|head| head.is_displaced).map(|head| &head.record)
}

impl Catalogue {
    pub fn secret_heads(&self) -> &BTreeMap<String, Vec<SecretHead>> {
        &self.secret_heads
    }

    pub fn set_secret_heads(&mut self, ctx: &mut Context, name: &str, heads: Vec<SecretHead>) {
        let before = self.secret_heads.remove(name).unwrap_or_default();
        self.persist_displaced(ctx, displaced(&before).collect(), displaced(&heads).collect());
        if !heads.is_empty() {
            self.secret_heads.insert(name.to_owned(), heads);
        }
    }

    pub(super) fn displaced_secret_records(&self) -> impl Iterator<Item = &Record> {
        self.secret_heads.values().flat_map(|heads| displaced(heads))
    }
}
