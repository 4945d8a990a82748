//! What becomes of a register when tasks are done on it, one after the other.

mod object;

use super::view::Terms;
use crate::durability::StoreError::{self, Refused};
use crate::register::{Ballot, Content, ForwardedTask, KEY_BYTES_MAX, VALUE_BYTES_MAX, WRITERS_MAX};
use crate::replica::ENTRY_BYTES;
use minicbor::bytes::ByteVec;
use orbweave_model::Wall;

pub(super) use crate::register::{RegisterAct as Act, RegisterPiece as Piece};

/// What a task does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Work {
    /// Part of an operation of this node.
    Own(Act),
    /// For another node.
    Forwarded(ForwardedTask),
}

pub(super) type Result<T> = std::result::Result<T, StoreError>;

/// A register while tasks are done on it.
pub(super) struct Draft<'a> {
    pub content: Content,
    /// Whether it was written.
    pub is_changed: bool,
    key: &'a str,
    terms: Terms,
    /// What its store holds, with this register as it was.
    bytes: u64,
    wall: Wall,
    /// Of the forwarded tasks that are done.
    marks: Vec<(u64, u64)>,
}

impl<'a> Draft<'a> {
    pub fn new(base: &Content, key: &'a str, (terms, bytes): (Terms, u64), wall: Wall) -> Self {
        let mut draft =
            Self { content: base.clone(), is_changed: false, key, terms, bytes, wall, marks: Vec::new() };
        if base.expires.is_some_and(|expires| expires <= wall) {
            // That it is over is written, so that no clock that is behind sees it again.
            draft.write(None);
        }
        draft
    }

    fn write(&mut self, value: Option<ByteVec>) {
        self.is_changed = true;
        self.content.expires = self.terms.lifetime.filter(|_| value.is_some()).map(|time| self.wall + time);
        self.content.value = value;
    }

    /// Whether a value may take the place of the one that is there.
    fn check(&self, value: &[u8]) -> Result<()> {
        if self.key.len() > KEY_BYTES_MAX {
            return Err(Refused(format!("a key has at most {KEY_BYTES_MAX} bytes")));
        }
        if value.len() > VALUE_BYTES_MAX {
            return Err(Refused(format!(
                "a value has at most {} KiB in a store of the mesh: keep larger ones in a blob store",
                VALUE_BYTES_MAX / 1024
            )));
        }
        // A key takes something too.
        let before =
            self.content.value.as_ref().map_or(0, |value| value.len() + self.key.len() + ENTRY_BYTES);
        let grown = (value.len() + self.key.len() + ENTRY_BYTES).saturating_sub(before) as u64;
        if grown > 0 && self.bytes.saturating_add(grown) > self.terms.bytes_max {
            let most = self.terms.bytes_max;
            return Err(Refused(format!("the store is full: its manifest grants it {most} bytes")));
        }
        Ok(())
    }

    /// Does a task by this ballot. What comes of each act. A forwarded one is done whole or not at all, since its mark
    /// says no more than that: nothing comes of one that is too late for the ballot, or of which an act fails.
    pub fn take(&mut self, work: &Work, ballot: Ballot) -> Vec<Result<Piece>> {
        match work {
            Work::Own(act) => vec![self.act(act)],
            Work::Forwarded(forwarded) if ballot.0 > forwarded.until || self.is_outdated(forwarded.mark) => {
                Vec::new()
            }
            Work::Forwarded(forwarded) => {
                let before = (self.content.value.clone(), self.content.expires, self.is_changed);
                let results: Vec<_> = forwarded.acts.iter().map(|act| self.act(act)).collect();
                if results.iter().any(Result::is_err) {
                    (self.content.value, self.content.expires, self.is_changed) = before;
                    return Vec::new();
                }
                self.marks.push(forwarded.mark);
                results
            }
        }
    }

    /// Whether the one who wanted it has written something later: then nobody waits for it, and its mark would hide
    /// that of the later one.
    fn is_outdated(&self, (writer, number): (u64, u64)) -> bool {
        let mut marks = self.content.marks.iter().chain(&self.marks);
        marks.any(|(other, later)| *other == writer && *later >= number)
    }

    fn act(&mut self, act: &Act) -> Result<Piece> {
        match act {
            Act::Get => Ok(Piece::Value(self.content.value.clone())),
            Act::Set(None) => {
                if self.content.value.is_some() {
                    self.write(None);
                }
                Ok(Piece::Done)
            }
            Act::Set(Some(value)) => {
                self.check(value)?;
                self.write(Some(value.clone()));
                Ok(Piece::Done)
            }
            Act::Add(delta) => {
                let sum = number(self.content.value.as_deref()).and_then(|number| number.checked_add(*delta));
                let sum = sum
                    .ok_or_else(|| Refused(format!("{} is no number that this can be added to", self.key)))?;
                let digits = sum.to_string().into_bytes();
                self.check(&digits)?;
                self.write(Some(digits.into()));
                Ok(Piece::Number(sum))
            }
            Act::Swap(was, value) => {
                if self.content.value != *was {
                    return Ok(Piece::Swapped(false));
                }
                self.check(value)?;
                self.write(Some(value.clone()));
                Ok(Piece::Swapped(true))
            }
            Act::Change(change) => self.change(*change),
        }
    }

    /// The register with all that was done, and with marks by which those who wanted it find it again.
    pub fn marked(mut self, mark: (u64, u64)) -> Content {
        self.marks.push(mark);
        let mut content = self.content;
        content.writes = content.writes.saturating_add(self.marks.len() as u64);
        content.marks.retain(|(writer, _)| self.marks.iter().all(|(other, _)| other != writer));
        content.marks.append(&mut self.marks);
        let surplus = content.marks.len().saturating_sub(WRITERS_MAX);
        content.marks.drain(..surplus);
        content
    }
}

/// A number is stored as its digits; what is not there counts as 0.
fn number(value: Option<&Vec<u8>>) -> Option<i64> {
    value.map_or(Some(0), |digits| std::str::from_utf8(digits).ok()?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What the owner of a forwarded write concludes from its mark alone must be true.
    #[test]
    fn a_forwarded_write_that_fails_leaves_no_mark_and_nothing_of_itself() {
        let (terms, wall) = (Terms { bytes_max: 1_000, lifetime: None }, Wall(1));
        let mut draft = Draft::new(&Content::default(), "a", (terms, 0), wall);
        let set = |value: &[u8]| Act::Set(Some(value.to_vec().into()));
        let forwarded = |number, acts| Work::Forwarded(ForwardedTask { mark: (7, number), until: 9, acts });
        let full = forwarded(1, vec![set(b"small"), set(&[0; 2_000])]);
        assert_eq!(draft.take(&full, Ballot(5, 0)), []);
        assert!(!draft.is_changed && draft.content.value.is_none());
        let fine = forwarded(2, vec![set(b"fine")]);
        assert_eq!(draft.take(&fine, Ballot(5, 0)), [Ok(Piece::Done)]);
        assert_eq!(draft.take(&forwarded(3, vec![set(b"late")]), Ballot(10, 0)), []);
        assert_eq!(draft.marked((8, 1)).marks, [(7, 2), (8, 1)]);
    }
}
