//! The checksums with which voters compare their copies of registers.

use super::Register;

/// Returns a register's contribution to the digest. Tombstones contribute nothing, because voters remove them
/// at different times.
pub(super) fn digest_contribution(register: &Register) -> u64 {
    if register.has_value() { register.accepted_ballot.0 ^ register.accepted_ballot.1 } else { 0 }
}

#[cfg(test)]
mod tests {
    use crate::io::BatchId;
    use crate::register::{Ballot, Content};
    use crate::replica::Replica;
    use orbweave_model::Wall;

    /// Returns the digest after a sequence of writes to one key, each given as a ballot and a value.
    fn digest_after(writes: &[(u64, Option<u8>)]) -> u64 {
        let mut replica = Replica::new(Wall(0));
        for (ballot, value) in writes {
            let content = Content { value: value.map(|byte| vec![byte].into()), ..Content::default() };
            replica.store_copied_register(
                ("store".into(), "key".into()),
                Ballot(*ballot, 99),
                content,
                BatchId(0),
            );
        }
        replica.digest().checksum
    }

    #[test]
    fn a_digest_detects_a_missed_overwrite_or_deletion_and_ignores_earlier_writes() {
        let (first, second, deletion) = ((1, Some(1)), (2, Some(2)), (3, None));
        assert_ne!(digest_after(&[first]), digest_after(&[first, second]));
        assert_ne!(digest_after(&[first]), digest_after(&[first, deletion]));
        assert_eq!(digest_after(&[second]), digest_after(&[first, second]));
        assert_eq!(digest_after(&[]), digest_after(&[first, deletion]));
    }
}
