//! Objects of a container, each in a register of its index.

use super::{Draft, Piece, Result};
use crate::durability::StoreError::Refused;
use crate::object::{self, ObjectChange, ObjectEntry, UPLOAD_TIME_MAX};

impl Draft<'_> {
    pub(super) fn change(&mut self, change: ObjectChange) -> Result<Piece> {
        let was = self.content.value.as_ref().map(|value| value.as_slice());
        let mut entry = ObjectEntry::decode(was).map_err(|e| Refused(e.to_string()))?;
        let before = was.map_or(0, |value| object::counted(self.key, value));
        entry.change(change, self.wall).map_err(Refused)?;
        let value = entry.encode();
        if value.as_deref() == was {
            return Ok(Piece::Done);
        }
        let after = value.as_deref().map_or(0, |value| object::counted(self.key, value));
        // What the container has beside this object.
        let others = self.bytes.saturating_sub(before);
        if after > before && others.saturating_add(after) > self.terms.bytes_max {
            return Err(Refused(object::full(self.terms.bytes_max)));
        }
        self.is_changed = true;
        // While there is no object yet, the register goes with its uploads.
        self.content.expires = entry.current.is_none().then(|| self.wall + UPLOAD_TIME_MAX);
        self.content.value = value.map(Into::into);
        let ObjectChange::Begin(_) = change else { return Ok(Piece::Done) };
        let room = self.terms.bytes_max.saturating_sub(others);
        Ok(Piece::Number(i64::try_from(room).unwrap_or(i64::MAX)))
    }
}
