//! Computes the new contents of a register by applying tasks to it in order.

mod object;

use super::view::StoreLimits;
use crate::durability::StoreError::{self, Refused};
use crate::register::{Ballot, Content, ForwardedTask, KEY_BYTES_MAX, VALUE_BYTES_MAX, WRITERS_MAX};
use crate::replica::ENTRY_OVERHEAD_BYTES;
use minicbor::bytes::ByteVec;
use orbweave_model::Wall;

/// The share of a voter's memory that keys may use. Unlike values, they are always in memory.
pub(super) const KEY_MEMORY_PERCENT_MAX: u64 = 50;

pub(super) use crate::register::{RegisterAct as Act, RegisterPiece as Piece};

/// The register operations that a task executes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum TaskOperations {
    /// One operation that a local instance requested.
    Local(Act),
    /// Operations that another node forwarded.
    Forwarded(ForwardedTask),
}

pub(super) type Result<T> = std::result::Result<T, StoreError>;

/// A working copy of a register to which tasks are applied.
pub(super) struct RegisterDraft<'a> {
    pub content: Content,
    /// Whether any task has written the register.
    pub is_modified: bool,
    /// Whether this node is a voter, and its memory for keys is used up.
    pub refuses_new_keys: bool,
    key: &'a str,
    limits: StoreLimits,
    /// Size of the store in bytes, before any change to this register.
    store_size_bytes: u64,
    now: Wall,
    /// The IDs (writer ID and sequence number) of the forwarded tasks that have been applied. They are
    /// recorded in the register as write marks.
    applied_forwarded_task_ids: Vec<(u64, u64)>,
}

impl<'a> RegisterDraft<'a> {
    pub fn new(base: &Content, key: &'a str, (limits, bytes): (StoreLimits, u64), wall: Wall) -> Self {
        let mut draft = Self {
            content: base.clone(),
            is_modified: false,
            refuses_new_keys: false,
            key,
            limits,
            store_size_bytes: bytes,
            now: wall,
            applied_forwarded_task_ids: Vec::new(),
        };
        if base.expires.is_some_and(|expires| expires <= wall) {
            // Write the expiry as a deletion, so that a node whose clock is behind cannot see the value
            // again.
            draft.set_value(None);
        }
        draft
    }

    fn set_value(&mut self, value: Option<ByteVec>) {
        self.is_modified = true;
        self.content.expires = self.limits.value_ttl.filter(|_| value.is_some()).map(|time| self.now + time);
        self.content.value = value;
    }

    /// Checks that replacing the current value with `value` stays within the size limits.
    fn check_limits(&self, value: &[u8]) -> Result<()> {
        if self.key.len() > KEY_BYTES_MAX {
            return Err(Refused(format!("a key can be at most {KEY_BYTES_MAX} bytes long")));
        }
        if value.len() > VALUE_BYTES_MAX {
            return Err(Refused(format!(
                "a value in a mesh store can be at most {} KiB: keep larger values in a blob store",
                VALUE_BYTES_MAX / 1024
            )));
        }
        if self.refuses_new_keys && self.content.value.is_none() {
            return Err(Refused(
                "the store is full: keys use half the memory of one of its voters; delete keys, or raise its --memory".to_owned(),
            ));
        }
        // The key counts towards the size too.
        let before = self
            .content
            .value
            .as_ref()
            .map_or(0, |value| value.len() + self.key.len() + ENTRY_OVERHEAD_BYTES);
        let grown = (value.len() + self.key.len() + ENTRY_OVERHEAD_BYTES).saturating_sub(before) as u64;
        if grown > 0 && self.store_size_bytes.saturating_add(grown) > self.limits.total_bytes_max {
            let most = self.limits.total_bytes_max;
            return Err(Refused(format!("the store is full: the manifest limits it to {most} bytes")));
        }
        Ok(())
    }

    /// Applies a task to the register under `ballot`, and returns the result of each operation.
    ///
    /// A forwarded task is applied atomically, because the register records only one write ID for the whole
    /// task. Such a task is skipped, with no results, if its deadline has passed or any of its operations
    /// fails.
    pub fn apply_task(&mut self, work: &TaskOperations, ballot: Ballot) -> Vec<Result<Piece>> {
        match work {
            TaskOperations::Local(act) => vec![self.apply_operation(act)],
            TaskOperations::Forwarded(forwarded)
                if ballot.0 > forwarded.until || self.has_same_or_later_write_id(forwarded.mark) =>
            {
                Vec::new()
            }
            TaskOperations::Forwarded(forwarded) => {
                let before = (self.content.value.clone(), self.content.expires, self.is_modified);
                let results: Vec<_> = forwarded.acts.iter().map(|act| self.apply_operation(act)).collect();
                if results.iter().any(Result::is_err) {
                    (self.content.value, self.content.expires, self.is_modified) = before;
                    return Vec::new();
                }
                self.applied_forwarded_task_ids.push(forwarded.mark);
                results
            }
        }
    }

    /// Returns whether the register has already recorded this write ID (mark), or a later one from the same
    /// writer. If so, the writer is no longer waiting for the task, and applying the task would overwrite the
    /// later ID.
    fn has_same_or_later_write_id(&self, (writer, number): (u64, u64)) -> bool {
        let mut marks = self.content.marks.iter().chain(&self.applied_forwarded_task_ids);
        marks.any(|(other, later)| *other == writer && *later >= number)
    }

    fn apply_operation(&mut self, act: &Act) -> Result<Piece> {
        match act {
            Act::Get => Ok(Piece::Value(self.content.value.clone())),
            Act::Set(None) => {
                if self.content.value.is_some() {
                    self.set_value(None);
                }
                Ok(Piece::Done)
            }
            Act::Set(Some(value)) => {
                self.check_limits(value)?;
                self.set_value(Some(value.clone()));
                Ok(Piece::Done)
            }
            Act::Add(delta) => {
                let sum = parse_integer(self.content.value.as_deref())
                    .and_then(|number| number.checked_add(*delta));
                let sum = sum.ok_or_else(|| {
                    Refused(format!(
                        "cannot add to {}: the value is not an integer, or the sum would overflow",
                        self.key
                    ))
                })?;
                let digits = sum.to_string().into_bytes();
                self.check_limits(&digits)?;
                self.set_value(Some(digits.into()));
                Ok(Piece::Number(sum))
            }
            Act::Swap(expected, value) => {
                if self.content.value != *expected {
                    return Ok(Piece::Swapped(false));
                }
                self.check_limits(value)?;
                self.set_value(Some(value.clone()));
                Ok(Piece::Swapped(true))
            }
            Act::Change(change) => self.change_object(*change),
        }
    }

    /// Returns the new contents, including the write marks by which the writers can recognise their writes.
    pub fn into_content_with_write_ids(mut self, mark: (u64, u64)) -> Content {
        self.applied_forwarded_task_ids.push(mark);
        let mut content = self.content;
        content.writes = content.writes.saturating_add(self.applied_forwarded_task_ids.len() as u64);
        content
            .marks
            .retain(|(writer, _)| self.applied_forwarded_task_ids.iter().all(|(other, _)| other != writer));
        content.marks.append(&mut self.applied_forwarded_task_ids);
        let surplus = content.marks.len().saturating_sub(WRITERS_MAX);
        content.marks.drain(..surplus);
        content
    }
}

/// Parses a value as a decimal integer. A missing value counts as 0.
fn parse_integer(value: Option<&Vec<u8>>) -> Option<i64> {
    value.map_or(Some(0), |digits| std::str::from_utf8(digits).ok()?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The sender of a forwarded write infers the outcome from its mark alone, so a failed write must leave
    /// none.
    #[test]
    fn a_failed_forwarded_write_leaves_no_mark_and_no_partial_changes() {
        let (terms, wall) = (StoreLimits { total_bytes_max: 1_000, value_ttl: None }, Wall(1));
        let mut draft = RegisterDraft::new(&Content::default(), "a", (terms, 0), wall);
        let set = |value: &[u8]| Act::Set(Some(value.to_vec().into()));
        let forwarded =
            |number, acts| TaskOperations::Forwarded(ForwardedTask { mark: (7, number), until: 9, acts });
        let full = forwarded(1, vec![set(b"small"), set(&[0; 2_000])]);
        assert_eq!(draft.apply_task(&full, Ballot(5, 0)), []);
        assert!(!draft.is_modified && draft.content.value.is_none());
        let fine = forwarded(2, vec![set(b"fine")]);
        assert_eq!(draft.apply_task(&fine, Ballot(5, 0)), [Ok(Piece::Done)]);
        assert_eq!(draft.apply_task(&forwarded(3, vec![set(b"late")]), Ballot(10, 0)), []);
        assert_eq!(draft.into_content_with_write_ids((8, 1)).marks, [(7, 2), (8, 1)]);
    }
}
