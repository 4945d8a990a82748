//! The checker of a database. It knows every transaction's pages, and sees only what clients see.
//!
//! Each transaction writes its ID to the first page, so any version names its last transaction. The
//! transactions that were acknowledged or shown in a result must form one chain.

use orbweave_model::Hash;
use orbweave_pages::{BlobId, Image, Page};
use std::collections::BTreeMap;

/// A violated rule.
#[derive(Debug)]
pub(super) struct Breach {
    pub checker: &'static str,
    pub words: String,
}

pub(super) type Checked<T = ()> = Result<T, Breach>;

pub(super) fn breach<T>(checker: &'static str, words: String) -> Checked<T> {
    Err(Breach { checker, words })
}

pub(super) struct History {
    /// By ID. The first stands for the empty database.
    transactions: Vec<Transaction>,
    /// The IDs of the transactions that are known to be committed, in order.
    chain: Vec<usize>,
    /// The blobs that a read did not find, each with its position among them.
    missing_blobs: BTreeMap<BlobId, usize>,
}

struct Transaction {
    parent: usize,
    /// Its position in the chain, if it commits.
    depth: usize,
    /// The checksums of all pages after it.
    checksums: Vec<u64>,
    outcome: Outcome,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Unknown,
    Acknowledged,
    NotApplied,
}

/// The extent of the history at the start of a call.
#[derive(Clone, Copy)]
pub(super) struct Mark {
    chain_length: usize,
    missing_count: usize,
}

impl Default for History {
    fn default() -> Self {
        let empty =
            Transaction { parent: 0, depth: 0, checksums: Vec::new(), outcome: Outcome::Acknowledged };
        Self { transactions: vec![empty], chain: vec![0], missing_blobs: BTreeMap::new() }
    }
}

impl History {
    pub fn mark(&self) -> Mark {
        Mark { chain_length: self.chain.len(), missing_count: self.missing_blobs.len() }
    }

    /// Records a transaction that is about to commit, and writes its ID to the first of its pages.
    pub fn propose(&mut self, parent: usize, pages: &mut BTreeMap<u32, Page>, page_count: u32) -> usize {
        let id = self.transactions.len();
        pages.entry(0).and_modify(|first| first[..8].copy_from_slice(&(id as u64).to_le_bytes()));
        let Transaction { depth, checksums, .. } = &self.transactions[parent];
        let (depth, mut checksums) = (depth + 1, checksums.clone());
        checksums.resize(page_count as usize, 0);
        pages.iter().for_each(|(number, page)| checksums[*number as usize] = checksum(page));
        self.transactions.push(Transaction { parent, depth, checksums, outcome: Outcome::Unknown });
        id
    }

    /// Checks that pages are exactly as one transaction left them, and returns that transaction.
    pub fn identify(&self, pages: &BTreeMap<u32, Page>, page_count: u32) -> Checked<usize> {
        let id = pages.get(&0).and_then(|first| first.first_chunk()).map_or(0, |id| u64::from_le_bytes(*id));
        let checksums = self.transactions.get(id as usize).map(|transaction| &transaction.checksums);
        let Some(checksums) = checksums.filter(|checksums| checksums.len() == page_count as usize) else {
            return breach(
                "partial-transaction",
                format!("transaction {id} did not leave {page_count} pages"),
            );
        };
        match pages.iter().find(|(number, page)| checksums[**number as usize] != checksum(page)) {
            Some((number, _)) => {
                breach("partial-transaction", format!("page {number} is not as transaction {id} left it"))
            }
            None => Ok(id as usize),
        }
    }

    pub fn acknowledge(&mut self, id: usize) -> Checked {
        self.transactions[id].outcome = Outcome::Acknowledged;
        self.extend_chain(id)
    }

    /// Records that a transaction was reported as not applied, which tells its caller to repeat it.
    pub fn reject(&mut self, id: usize) -> Checked {
        self.transactions[id].outcome = Outcome::NotApplied;
        if self.chain.get(self.transactions[id].depth) == Some(&id) { repeated(id) } else { Ok(()) }
    }

    /// Checks a result that shows the database after a transaction, of a call that started at `start`.
    pub fn reveal(&mut self, id: usize, start: Mark) -> Checked {
        self.extend_chain(id)?;
        let missed = self.chain.get(self.transactions[id].depth + 1..start.chain_length).unwrap_or_default();
        match (self.first_acknowledged(missed), missed.first()) {
            (Some(missed), _) => breach(
                "stale-read",
                format!("a result lacks transaction {missed}, which was acknowledged earlier"),
            ),
            (None, Some(missed)) => breach(
                "dirty-read",
                format!("a result lacks transaction {missed}, which an earlier result showed"),
            ),
            (None, None) => Ok(()),
        }
    }

    pub fn record_missing(&mut self, blob: BlobId) {
        let position = self.missing_blobs.len();
        self.missing_blobs.entry(blob).or_insert(position);
    }

    /// Checks that the head of a read refers to no blob that was already missing when the read started.
    pub fn check_references(&self, image: &Image, start: Mark) -> Checked {
        let was_missing =
            |id: &BlobId| self.missing_blobs.get(id).is_some_and(|at| *at < start.missing_count);
        image.blobs().find(was_missing).map_or(Ok(()), |id| missing_blob(&id.key()))
    }

    fn extend_chain(&mut self, id: usize) -> Checked {
        let (mut ancestor, mut added) = (id, Vec::new());
        while self.chain.get(self.transactions[ancestor].depth) != Some(&ancestor) {
            if self.transactions[ancestor].outcome == Outcome::NotApplied {
                return repeated(ancestor);
            }
            added.push(ancestor);
            ancestor = self.transactions[ancestor].parent;
        }
        let displaced = &self.chain[self.transactions[ancestor].depth + 1..];
        if let Some(first) = displaced.first().filter(|_| !added.is_empty()) {
            return match self.first_acknowledged(displaced) {
                Some(lost) => {
                    breach("lost-transaction", format!("transaction {id} lacks the acknowledged {lost}"))
                }
                None => {
                    breach("dirty-read", format!("transaction {id} lacks {first}, which a result showed"))
                }
            };
        }
        self.chain.extend(added.into_iter().rev());
        Ok(())
    }

    fn first_acknowledged(&self, ids: &[usize]) -> Option<usize> {
        ids.iter().copied().find(|id| self.transactions[*id].outcome == Outcome::Acknowledged)
    }
}

pub(super) fn missing_blob<T>(key: &str) -> Checked<T> {
    breach("missing-blob", format!("the head refers to {key}, which the store lacks"))
}

fn repeated(id: usize) -> Checked {
    breach(
        "repeated-transaction",
        format!("transaction {id} was reported as not applied, but is in a result"),
    )
}

fn checksum(page: &Page) -> u64 {
    Hash::of(page).0.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweave_pages::PAGE_BYTES;

    #[test]
    fn two_acknowledged_transactions_on_one_version_mean_that_one_is_lost() {
        let mut history = History::default();
        let [first, second] = [(); 2].map(|()| history.propose(0, &mut [(0, [0; PAGE_BYTES])].into(), 1));
        history.acknowledge(first).unwrap();
        assert_eq!(history.acknowledge(second).unwrap_err().checker, "lost-transaction");
    }
}
