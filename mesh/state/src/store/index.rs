//! An index of records ordered by (wall time, digest): a B-tree in which each branch stores the count and
//! digest sum of its entries. The fingerprint of any range and the entry at any rank take O(log n) time, and
//! comparing two stores needs no copy.

use crate::record::Record;
use orbweave_model::{Hash, Wall};
use std::cmp::Ordering;

/// Maximum number of entries in a leaf, or branches in an inner node, before it is split.
const BTREE_FANOUT: usize = 32;

/// The sort key of a record: its author's wall time, then its digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    /// The wall-clock part of the record's hybrid logical clock (HLC) timestamp.
    pub wall: Wall,
    /// The record's digest.
    pub digest: Hash,
}

impl Key {
    /// The smallest possible key.
    pub const FIRST: Self = Self { wall: Wall(0), digest: Hash([0; 32]) };
}

/// A record in the index. Its wall time is stored inline, so that a search rarely has to dereference the
/// records that it passes.
#[derive(Debug, Clone)]
pub struct Entry {
    wall: Wall,
    /// The indexed record.
    pub record: Record,
}

impl Entry {
    /// Creates the entry for a record.
    pub fn of(record: Record) -> Self {
        Self { wall: record.hlc().wall, record }
    }

    /// Returns the entry's sort key.
    pub fn key(&self) -> Key {
        Key { wall: self.wall, digest: self.record.digest() }
    }

    fn cmp_key(&self, key: &Key) -> Ordering {
        self.wall.cmp(&key.wall).then_with(|| self.record.digest().cmp(&key.digest))
    }

    fn count_and_digest_sum(&self) -> Total {
        Total::of(&self.record.digest())
    }
}

/// The number of entries in a set, and the sum of their digests modulo 2^256.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Total {
    /// Number of entries.
    pub count: u64,
    digest_sum_limbs: [u64; 4],
}

impl Total {
    /// Returns the count and digest sum of a set that contains only `digest`.
    pub fn of(digest: &Hash) -> Self {
        let mut limbs = [0; 4];
        for (limb, bytes) in limbs.iter_mut().zip(digest.0.as_chunks::<8>().0) {
            *limb = u64::from_le_bytes(*bytes);
        }
        Self { count: 1, digest_sum_limbs: limbs }
    }

    /// Adds the entries of `other` to this total.
    pub fn plus(mut self, other: &Self) -> Self {
        self.count += other.count;
        let mut carry = false;
        for (limb, add) in self.digest_sum_limbs.iter_mut().zip(other.digest_sum_limbs) {
            let (sum, over) = limb.overflowing_add(add);
            let (sum, over_again) = sum.overflowing_add(u64::from(carry));
            (*limb, carry) = (sum, over | over_again);
        }
        self
    }

    /// Subtracts the entries of `other`, which must be included in this total.
    pub fn minus(mut self, other: &Self) -> Self {
        self.count -= other.count;
        let mut borrow = false;
        for (limb, sub) in self.digest_sum_limbs.iter_mut().zip(other.digest_sum_limbs) {
            let (rest, under) = limb.overflowing_sub(sub);
            let (rest, under_again) = rest.overflowing_sub(u64::from(borrow));
            (*limb, borrow) = (rest, under | under_again);
        }
        self
    }

    /// Returns the digest sum as 32 little-endian bytes.
    pub fn sum(&self) -> [u8; 32] {
        let mut bytes = [0; 32];
        for (chunk, limb) in bytes.as_chunks_mut::<8>().0.iter_mut().zip(self.digest_sum_limbs) {
            *chunk = limb.to_le_bytes();
        }
        bytes
    }
}

#[derive(Debug, Clone)]
enum TreeNode {
    Leaf(Vec<Entry>),
    Inner(Vec<Branch>),
}

#[derive(Debug, Clone)]
struct Branch {
    first_key: Key,
    count_and_digest_sum: Total,
    node: TreeNode,
}

/// An ordered index of a store's records.
#[derive(Debug, Clone)]
pub struct Index {
    root: TreeNode,
    count_and_digest_sum: Total,
}

impl Default for Index {
    fn default() -> Self {
        Self { root: TreeNode::Leaf(Vec::new()), count_and_digest_sum: Total::default() }
    }
}

impl Index {
    /// Returns the count and digest sum of all entries.
    pub fn total(&self) -> Total {
        self.count_and_digest_sum
    }

    /// Returns the count and digest sum of the entries before `key`.
    pub fn before(&self, key: &Key) -> Total {
        let (mut node, mut total) = (&self.root, Total::default());
        loop {
            match node {
                TreeNode::Leaf(entries) => {
                    let earlier = entries.iter().take_while(|e| e.cmp_key(key).is_lt());
                    return earlier.fold(total, |sum, e| sum.plus(&e.count_and_digest_sum()));
                }
                TreeNode::Inner(branches) => {
                    let at = branch_index(branches, key);
                    total = branches.iter().take(at).fold(total, |sum, b| sum.plus(&b.count_and_digest_sum));
                    let Some(branch) = branches.get(at) else { return total };
                    node = &branch.node;
                }
            }
        }
    }

    /// Returns the entry at the zero-based position `rank`.
    pub fn nth(&self, rank: u64) -> Option<&Entry> {
        let (mut node, mut remaining) = (&self.root, rank);
        loop {
            match node {
                TreeNode::Leaf(entries) => return entries.get(usize::try_from(remaining).ok()?),
                TreeNode::Inner(branches) => {
                    let mut at = branches.iter();
                    node = loop {
                        let branch = at.next()?;
                        if remaining < branch.count_and_digest_sum.count {
                            break &branch.node;
                        }
                        remaining -= branch.count_and_digest_sum.count;
                    };
                }
            }
        }
    }

    /// Returns the first entry whose key is at least `key`.
    pub fn at_or_after(&self, key: &Key) -> Option<&Entry> {
        let mut found = None;
        self.walk(key, &mut |entry| {
            found = Some(entry);
            false
        });
        found
    }

    /// Visits the entries in order, starting at `from`, until `visit` returns false.
    pub fn walk<'a>(&'a self, from: &Key, visit: &mut dyn FnMut(&'a Entry) -> bool) {
        walk(&self.root, from, visit);
    }

    /// Inserts an entry, unless it is already present.
    pub fn insert(&mut self, entry: Entry) {
        let added = entry.count_and_digest_sum();
        let (inserted, split) = insert(&mut self.root, entry);
        if let Some(right) = split {
            let left = std::mem::replace(&mut self.root, TreeNode::Inner(Vec::new()));
            self.root =
                TreeNode::Inner([Some(Branch::new(left)), Some(right)].into_iter().flatten().collect());
        }
        if inserted {
            self.count_and_digest_sum = self.count_and_digest_sum.plus(&added);
        }
    }

    /// Removes the entry with this key, if present.
    pub fn remove(&mut self, key: &Key) {
        if remove(&mut self.root, key) {
            self.count_and_digest_sum = self.count_and_digest_sum.minus(&Total::of(&key.digest));
        }
        while let TreeNode::Inner(branches) = &mut self.root {
            match branches.len() {
                0 => self.root = TreeNode::Leaf(Vec::new()),
                1 => match branches.pop() {
                    Some(only) => self.root = only.node,
                    None => return,
                },
                _ => return,
            }
        }
    }
}

impl Branch {
    fn new(node: TreeNode) -> Self {
        let (first, total) = match &node {
            TreeNode::Leaf(entries) => (
                entries.first().map(Entry::key),
                entries.iter().fold(Total::default(), |sum, e| sum.plus(&e.count_and_digest_sum())),
            ),
            TreeNode::Inner(branches) => (
                branches.first().map(|b| b.first_key),
                branches.iter().fold(Total::default(), |sum, b| sum.plus(&b.count_and_digest_sum)),
            ),
        };
        Self { first_key: first.unwrap_or(Key::FIRST), count_and_digest_sum: total, node }
    }
}

/// Returns the index of the branch that would contain `key`.
fn branch_index(branches: &[Branch], key: &Key) -> usize {
    branches.partition_point(|b| b.first_key <= *key).saturating_sub(1)
}

fn walk<'a>(node: &'a TreeNode, from: &Key, visit: &mut dyn FnMut(&'a Entry) -> bool) -> bool {
    match node {
        TreeNode::Leaf(entries) => {
            let at = entries.partition_point(|e| e.cmp_key(from).is_lt());
            entries.iter().skip(at).all(visit)
        }
        TreeNode::Inner(branches) => {
            let at = branch_index(branches, from);
            branches.iter().skip(at).all(|b| walk(&b.node, from, visit))
        }
    }
}

/// Inserts an entry into a subtree. Returns whether the entry is new, and the new right sibling if the node
/// was split.
fn insert(node: &mut TreeNode, entry: Entry) -> (bool, Option<Branch>) {
    match node {
        TreeNode::Leaf(entries) => {
            let key = entry.key();
            let Err(at) = entries.binary_search_by(|e| e.cmp_key(&key)) else { return (false, None) };
            grow_if_full(entries);
            entries.insert(at, entry);
            let right =
                (entries.len() > BTREE_FANOUT).then(|| entries.split_off(split_point(at, entries.len())));
            (true, right.map(|entries| Branch::new(TreeNode::Leaf(entries))))
        }
        TreeNode::Inner(branches) => {
            let (key, added) = (entry.key(), entry.count_and_digest_sum());
            let at = branch_index(branches, &key);
            let Some(branch) = branches.get_mut(at) else { return (false, None) };
            let (inserted, split) = insert(&mut branch.node, entry);
            if inserted {
                branch.first_key = branch.first_key.min(key);
                branch.count_and_digest_sum = branch.count_and_digest_sum.plus(&added);
            }
            if let Some(right) = split {
                branch.count_and_digest_sum = branch.count_and_digest_sum.minus(&right.count_and_digest_sum);
                grow_if_full(branches);
                branches.insert(at + 1, right);
            }
            let right =
                (branches.len() > BTREE_FANOUT).then(|| branches.split_off(split_point(at, branches.len())));
            (inserted, right.map(|branches| Branch::new(TreeNode::Inner(branches))))
        }
    }
}

/// Grows the capacity of a full vector by half, but not beyond the size at which a tree node is split. Growth
/// is limited because these vectors account for most of a mesh node's memory use.
fn grow_if_full<T>(items: &mut Vec<T>) {
    if items.len() == items.capacity() {
        items.reserve_exact((items.len() / 2 + 1).min((BTREE_FANOUT + 1).saturating_sub(items.len()).max(1)));
    }
}

/// Returns the index at which to split an overfull tree node. After an insertion near the end, the left part
/// is kept nearly full, because records arrive mostly in time order.
fn split_point(at: usize, len: usize) -> usize {
    if at + 2 >= len { len - 2 } else { len / 2 }
}

/// Removes a key from a subtree, and returns whether it was present. Empty branches are dropped, but
/// underfull ones are not rebalanced.
fn remove(node: &mut TreeNode, key: &Key) -> bool {
    match node {
        TreeNode::Leaf(entries) => {
            let found = entries.binary_search_by(|e| e.cmp_key(key));
            found.map(|at| entries.remove(at)).is_ok()
        }
        TreeNode::Inner(branches) => {
            let at = branch_index(branches, key);
            let Some(branch) = branches.get_mut(at) else { return false };
            let removed = remove(&mut branch.node, key);
            if removed {
                branch.count_and_digest_sum = branch.count_and_digest_sum.minus(&Total::of(&key.digest));
                if branch.count_and_digest_sum.count == 0 {
                    branches.remove(at);
                }
            }
            removed
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::RecordKind;
    use orbweave_model::{Hlc, MeshId};
    use orbweave_trust::{SecretKey, Strict};

    fn entry(n: u64) -> Entry {
        let (mesh, hlc) = (MeshId([0; 32]), Hlc { wall: Wall(n / 3), count: 0 });
        let author = SecretKey::from_bytes([1; 32]);
        let bytes = Record::sign(&author, mesh, RecordKind::CLAIM, &n.to_string(), hlc, Vec::new());
        Entry::of(Record::open(&bytes, mesh, &Strict).unwrap())
    }

    /// Asserts that the index agrees with a plain ordered set.
    fn assert_matches_model(index: &Index, model: &std::collections::BTreeSet<Key>) {
        let mut sum = Total::default();
        assert_eq!(index.total().count, model.len() as u64);
        let mut walked = Vec::new();
        index.walk(&Key::FIRST, &mut |e| {
            walked.push(e.key());
            true
        });
        assert!(walked.iter().eq(model));
        for (rank, key) in model.iter().enumerate() {
            assert_eq!(index.before(key), sum);
            assert_eq!(index.nth(rank as u64).map(Entry::key), Some(*key));
            assert_eq!(index.at_or_after(key).map(Entry::key), Some(*key));
            sum = sum.plus(&Total::of(&key.digest));
        }
        assert_eq!(index.total(), sum);
        assert!(index.nth(model.len() as u64).is_none());
    }

    #[test]
    fn the_index_matches_a_plain_set_through_insertions_and_removals() {
        let (mut index, mut model) = (Index::default(), std::collections::BTreeSet::new());
        let entries: Vec<Entry> = (0..1_500).map(entry).collect();
        let mut state = 1_u64;
        for step in 0..6_000_u64 {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let entry = &entries[(state >> 33) as usize % entries.len()];
            // Mostly insertions at first, then mostly removals.
            if (state >> 20) % 3 < u64::from(step < 3_500) + 1 - u64::from(step > 4_500) {
                model.insert(entry.key());
                index.insert(entry.clone());
            } else {
                model.remove(&entry.key());
                index.remove(&entry.key());
            }
            if step % 400 == 0 {
                assert_matches_model(&index, &model);
            }
        }
        for key in &model {
            index.remove(key);
        }
        assert_matches_model(&index, &std::collections::BTreeSet::new());
    }
}
