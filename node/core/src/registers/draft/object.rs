//! Changes to the objects of a container. Each object has one register in the container's index.

use super::{Piece, RegisterDraft, Result};
use crate::durability::StoreError::Refused;
use crate::object::{self, ObjectChange, ObjectEntry, UPLOAD_TIME_MAX};

impl RegisterDraft<'_> {
    pub(super) fn change_object(&mut self, change: ObjectChange) -> Result<Piece> {
        let previous = self.content.value.as_ref().map(|value| value.as_slice());
        let mut entry = ObjectEntry::decode(previous).map_err(|e| Refused(e.to_string()))?;
        let before = previous.map_or(0, |value| object::counted(self.key, value));
        entry.change(change, self.now).map_err(Refused)?;
        let value = entry.encode();
        if value.as_deref() == previous {
            return Ok(Piece::Done);
        }
        let after = value.as_deref().map_or(0, |value| object::counted(self.key, value));
        // Size of the container without this object.
        let other_bytes = self.store_size_bytes.saturating_sub(before);
        if after > before && other_bytes.saturating_add(after) > self.limits.total_bytes_max {
            return Err(Refused(object::full(self.limits.total_bytes_max)));
        }
        self.is_modified = true;
        // If no object has been committed yet, the register expires together with its uploads.
        self.content.expires = entry.current.is_none().then(|| self.now + UPLOAD_TIME_MAX);
        self.content.value = value.map(Into::into);
        let ObjectChange::Begin(_) = change else { return Ok(Piece::Done) };
        let free_bytes = self.limits.total_bytes_max.saturating_sub(other_bytes);
        Ok(Piece::Number(i64::try_from(free_bytes).unwrap_or(i64::MAX)))
    }
}
