//! Messages and persistent entries of mirrors: read-only copies of a workload's stores outside their home.

use crate::exclusive::Change;
use crate::register::Ballot;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::{NodeId, Wall};

/// A store's ID and a key.
pub(crate) type Key = (String, String);
/// Keys with their values. `None` deletes a key.
pub(crate) type Entries<K> = Vec<(K, Option<Value>)>;
/// The ballots from the first up to, but not including, the second.
pub(crate) type BallotRange = (Ballot, Ballot);
/// The ID of a source's log of changed keys, and a position in it.
pub(crate) type LogPosition = (u64, u64);
/// The number of values in a range of ballots, and the sum of their contributions to a digest.
pub(crate) type Fingerprint = (u64, u64);

/// The bit of a request's ID that asks for streams: the request, its confirmations and its response are not sent as
/// datagrams.
pub(crate) const STREAM_FLAG: u64 = 1 << 63;

/// A message about the mirrors of one workload. A response has the ID of its request.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum MirrorMessage {
    #[n(0)]
    Fetch(#[n(0)] FetchRequest),
    #[n(1)]
    Page(#[n(0)] Box<Page>),
    /// Requests a fingerprint of the data with the given ID between each two neighbours in each list.
    #[n(2)]
    Compare(#[n(0)] Wall, #[n(1)] Vec<Vec<Ballot>>),
    #[n(3)]
    Fingerprints(#[n(0)] Vec<Fingerprint>),
    /// The sender cannot serve the request now.
    #[n(4)]
    Unavailable,
    /// The sender's data has changed since its last page.
    #[n(5)]
    Changed,
    /// Asks a voter of a set whether it has these keys under these ballots and checksums.
    #[n(6)]
    Confirm(#[n(0)] Wall, #[n(1)] Change, #[n(2)] Vec<(Key, Ballot, u32)>),
    /// A verdict for as many of the keys as fit, and the digest of all values.
    #[n(7)]
    Confirmed(#[n(0)] Vec<Verdict>, #[n(1)] u64),
    /// Reads keys of a store from the receiver's mirror.
    #[n(8)]
    Get(#[n(0)] String, #[n(1)] Vec<String>),
    /// As many of the values as fit.
    #[n(9)]
    Values(#[n(0)] Vec<Option<ByteVec>>),
    /// Lists the keys of a store in the receiver's mirror, after the given one.
    #[n(10)]
    List(#[n(0)] String, #[n(1)] String),
    #[n(11)]
    Keys(#[n(0)] Vec<String>, #[n(1)] Option<String>),
}

/// A request for `keys`, and then for the values in `ranges` or, if there are none, for the changes after `position`.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct FetchRequest {
    #[n(0)]
    pub(crate) data_id: Wall,
    #[n(1)]
    pub(crate) position: Option<LogPosition>,
    #[n(2)]
    pub(crate) keys: Vec<Key>,
    #[n(3)]
    pub(crate) ranges: Vec<BallotRange>,
    #[n(4)]
    pub(crate) bytes_max: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Page {
    #[n(0)]
    pub(crate) source: SourceState,
    /// For each store, keys with their values.
    #[n(1)]
    pub(crate) stores: Vec<(String, Entries<String>)>,
    /// Keys that belong on this page, but did not fit or are being written.
    #[n(2)]
    pub(crate) deferred_keys: Vec<Key>,
    #[n(3)]
    pub(crate) remaining_ranges: Vec<BallotRange>,
    #[n(4)]
    pub(crate) position: LogPosition,
    #[n(5)]
    pub(crate) log: LogState,
    /// The digest of the source's values, without the keys that this page names.
    #[n(6)]
    pub(crate) digest_of_rest: u64,
    /// Keys that changed while a quorum confirmed the page. Their writes may have been acknowledged before it.
    #[n(7)]
    pub(crate) later_keys: Vec<Key>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub(crate) enum LogState {
    /// The source does not know the requested position. The page has its current one.
    #[n(0)]
    Unknown,
    #[n(1)]
    HasMore,
    #[n(2)]
    AtEnd,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub struct Value {
    #[n(0)]
    pub(crate) ballot: Ballot,
    #[n(1)]
    pub(crate) bytes: ByteVec,
    #[n(2)]
    pub(crate) expires: Option<Wall>,
}

/// What a voter has of a key, compared with the voter that asked.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Verdict {
    #[n(0)]
    Same,
    /// No value, under this ballot.
    #[n(1)]
    Absent(#[n(0)] Ballot),
    #[n(2)]
    Other(#[n(0)] Value),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) enum SourceState {
    /// A voter, whose page a quorum has confirmed: the epoch, the voter's time, and whether it may lack writes.
    #[n(0)]
    Home(#[n(0)] u64, #[n(1)] Wall, #[n(2)] bool),
    #[n(1)]
    Mirror(#[n(0)] Stamp, #[n(1)] Completion),
}

/// A point in the history of a store, at which some node read from its home.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub(crate) struct Stamp {
    /// Rises with each `store recover`, after which the home may have older values than its mirrors.
    #[n(0)]
    pub epoch: u64,
    /// The node that read from the home. Only its own stamps are exactly ordered.
    #[n(1)]
    pub reader: NodeId,
    #[n(2)]
    pub time: Wall,
}

/// The point up to which a mirror has all writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub(crate) struct Completion {
    /// The time of a [`Stamp`], which never goes back.
    #[n(0)]
    pub time: Wall,
    /// The reading of the home's clock.
    #[n(1)]
    pub as_of: Wall,
}

/// The persistent state of one mirror, apart from its values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(map)]
pub struct MirrorState {
    /// No value of the mirror is newer.
    #[n(0)]
    pub(crate) newest: Option<Stamp>,
    #[n(1)]
    pub(crate) completion: Option<Completion>,
    /// The node from which the last page came.
    #[n(2)]
    pub(crate) source: Option<NodeId>,
    /// The digest of the values, which reveals that the database has lost some.
    #[n(3)]
    pub(crate) digest: u64,
    /// Set if the mirror was complete before it lost values.
    #[n(4)]
    pub(crate) has_lost_values: Option<bool>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::DatabaseEntry;
    use crate::peer_message::PeerMessage;
    use crate::register::{Content, RegisterEntry};
    use orbweave_model::{WorkloadName, wire};

    #[test]
    fn encodings_are_stable() {
        let (key, ballot, name) =
            (("s@1".to_owned(), "k".to_owned()), Ballot(2, 3), "w".parse::<WorkloadName>().unwrap());
        let value = Value { ballot, bytes: vec![4].into(), expires: Some(Wall(5)) };
        let stamp = Stamp { epoch: 6, reader: NodeId([7; 32]), time: Wall(8) };
        let completion = Completion { time: Wall(8), as_of: Wall(9) };
        let page = |source| {
            MirrorMessage::Page(Box::new(Page {
                source,
                stores: vec![(
                    key.0.clone(),
                    vec![("a".to_owned(), Some(value.clone())), ("b".to_owned(), None)],
                )],
                deferred_keys: vec![key.clone()],
                remaining_ranges: vec![(ballot, ballot)],
                position: (10, 11),
                log: LogState::AtEnd,
                digest_of_rest: 12,
                later_keys: vec![key.clone()],
            }))
        };
        let fetch = FetchRequest {
            data_id: Wall(1),
            position: Some((10, 11)),
            keys: vec![key.clone()],
            ranges: vec![(ballot, ballot)],
            bytes_max: 13,
        };
        let messages = [
            MirrorMessage::Fetch(fetch),
            page(SourceState::Home(6, Wall(8), false)),
            page(SourceState::Mirror(stamp, completion)),
            MirrorMessage::Compare(Wall(1), vec![vec![ballot, ballot]]),
            MirrorMessage::Fingerprints(vec![(1, 2)]),
            MirrorMessage::Unavailable,
            MirrorMessage::Changed,
            MirrorMessage::Confirm(Wall(1), Change::default(), vec![(key.clone(), ballot, 14)]),
            MirrorMessage::Confirmed(
                vec![Verdict::Same, Verdict::Absent(ballot), Verdict::Other(value.clone())],
                12,
            ),
            MirrorMessage::Get("s".to_owned(), vec!["k".to_owned()]),
            MirrorMessage::Values(vec![None, Some(vec![4].into())]),
            MirrorMessage::List("s".to_owned(), "k".to_owned()),
            MirrorMessage::Keys(vec!["k".to_owned()], Some("k".to_owned())),
        ];
        let messages = messages.map(|message| PeerMessage::Mirror(name.clone(), 15, message)).to_vec();
        let state = MirrorState {
            has_lost_values: Some(true),
            newest: Some(stamp),
            completion: Some(completion),
            source: Some(stamp.reader),
            digest: 12,
        };
        let register = RegisterEntry {
            workload: name.clone(),
            store: key.0,
            key: key.1,
            ballot,
            content: Content::default(),
        };
        let all = (
            messages,
            vec![DatabaseEntry::MirrorValue(register), DatabaseEntry::Mirror(name, Wall(1), state)],
        );
        let bytes = orbweave_golden::pinned!("mirrors", &wire::encode(&all));
        assert_eq!(wire::decode_open("mirrors", &bytes, bytes.len()), Ok(all));
    }
}
