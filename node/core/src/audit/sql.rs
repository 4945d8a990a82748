//! The record by which a user signs statements for a database. It goes only into the audit log.

use minicbor::{Decode, Encode};
use orbweave_model::uses::{DatabaseKind, MIRROR_SUFFIX, SharedStoreName};
use orbweave_model::{Hash, limit, wire};
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::Authority;
use orbweave_trust::access::Role;

/// The kind of the record. Its key names the workload that owns the database.
pub const SQL_KIND: RecordKind = RecordKind(20);
const EXCERPT_CHARS_MAX: usize = 200;

/// The body of the record.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct SignedStatements {
    /// The database's store, such as `sqlite:default`.
    #[n(0)]
    store: String,
    #[n(1)]
    is_mirror: bool,
    #[n(2)]
    is_read_only: bool,
    #[n(3)]
    count: u64,
    /// The hash of the statements, as a CBOR array.
    #[n(4)]
    hash: Hash,
    /// The start of their text.
    #[n(5)]
    excerpt: String,
}

impl SignedStatements {
    /// Describes statements for a store's database, or for its mirror.
    pub fn new(store: &str, is_mirror: bool, is_read_only: bool, statements: &[String]) -> Self {
        let words = statements.iter().flat_map(|statement| statement.split_whitespace());
        let mut characters = words.flat_map(|word| [' '].into_iter().chain(word.chars())).skip(1);
        let mut excerpt: String = characters.by_ref().take(EXCERPT_CHARS_MAX).collect();
        excerpt.extend(characters.next().map(|_| '…'));
        let (count, hash) = (statements.len() as u64, Hash::of(&wire::encode(&statements)));
        Self { store: store.to_owned(), is_mirror, is_read_only, count, hash, excerpt }
    }
}

/// Returns whether the author had the role `admin` for the database when it signed.
pub(super) fn is_by_admin(authority: &Authority, record: &Record) -> bool {
    let (access, id) = (authority.access(), record.id());
    let namespace = access.namespaces().owner(&id.key);
    let mut grants = access.deployer_grants(&id.author, &id.key);
    grants.any(|grant| grant.includes(Role::Admin, namespace) && record.hlc().wall <= grant.terms.not_after)
}

pub(super) fn describe(record: &Record) -> Option<super::Description> {
    let signed: SignedStatements =
        wire::decode_open("SQL statements", record.body(), limit::RECORD_BYTES_MAX).ok()?;
    let owner = SharedStoreName::format_workload_or_store_name(&record.id().key.parse().ok()?);
    let (_, database) = DatabaseKind::of_store_key(&signed.store)?;
    let subject = format!("{owner}{}/{database}", if signed.is_mirror { MIRROR_SUFFIX } else { "" });
    let count = if signed.count == 1 { String::new() } else { format!("{} statements: ", signed.count) };
    Some((if signed.is_read_only { "sql --read-only" } else { "sql" }, subject, count + &signed.excerpt))
}
