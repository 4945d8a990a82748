use super::*;
use std::io::Write;

fn encode(records: &[Record]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut writer = Writer::new(&mut bytes).unwrap();
    let origin = Record::Header { created_ms: 7, workload_name: "shop".into() };
    [&origin]
        .into_iter()
        .chain(records)
        .chain([&Record::End])
        .for_each(|record| writer.write(record).unwrap());
    drop(writer);
    bytes
}

fn verify(bytes: &[u8]) -> Result<Summary, ArchiveError> {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(bytes).unwrap();
    Summary::from_reader(Reader::open(file)?, &|_| {})
}

fn entry(key: &str) -> Record {
    Record::Entry(key.into(), b"value".to_vec())
}

fn sample() -> Vec<Record> {
    let (object, data) = (|name: &str| Record::Object(name.into()), Record::ObjectChunk(vec![1, 2, 3]));
    let (store, container) = (Record::Store("a".into()), Record::Container("a".into()));
    vec![store, entry(""), entry("k"), container, object("empty"), object("o"), data.clone(), data]
}

#[test]
fn records_round_trip() {
    let summary = verify(&encode(&sample())).unwrap();
    assert_eq!((summary.created_ms, &*summary.workload_name), (7, "shop"));
    let sizes: Vec<_> = summary
        .sections
        .iter()
        .map(|s| (s.is_container, s.key_count, s.data_bytes, s.quota_usage_bytes))
        .collect();
    let objects = object_quota_usage_bytes("empty", 0) + object_quota_usage_bytes("o", 6);
    assert_eq!(sizes, [(false, 2, 10, 139), (true, 2, 6, objects)]);
    let mut reader = summary.sections[0].reader_at_first_key.clone();
    sample()[1..].iter().for_each(|record| assert_eq!(reader.read_record().unwrap(), *record));
    assert_eq!(reader.offset(), summary.sections[1].end_offset);
}

/// Builds the bytes as `docs/operate/BACKUP.md` specifies them. Existing backups depend on this.
#[test]
fn the_format_matches_its_specification() {
    let mut expected = b"orbweave backup\n\0\0\0\x01".to_vec();
    let mut previous = *blake3::hash(&expected).as_bytes();
    for record in [
        &b"H\0\0\0\x0c\0\0\0\0\0\0\0\x07shop"[..],
        b"S\0\0\0\x01a",
        b"K\0\0\0\x07\0\0value",
        b"K\0\0\0\x08\0\x01kvalue",
        b"C\0\0\0\x01a",
        b"O\0\0\0\x05empty",
        b"O\0\0\0\x01o",
        b"D\0\0\0\x03\x01\x02\x03",
        b"D\0\0\0\x03\x01\x02\x03",
        b"E\0\0\0\0",
    ] {
        previous = *blake3::hash(&[&previous, record].concat()).as_bytes();
        expected.extend([record, &previous].concat());
    }
    assert_eq!(encode(&sample()), expected);
}

#[test]
fn every_truncation_and_every_changed_byte_is_detected() {
    let bytes = encode(&sample());
    for at in 0..bytes.len() {
        assert!(matches!(verify(&bytes[..at]), Err(ArchiveError::TruncatedAt(_))), "cut at {at}");
        let mut changed = bytes.clone();
        changed[at] ^= 0x10;
        assert!(verify(&changed).is_err(), "changed at {at}");
    }
    assert!(matches!(verify(&[&bytes[..], b"x"].concat()), Err(ArchiveError::Damaged { .. })));
    assert!(matches!(verify(b"orbweave backup\n\0\0\0\x02"), Err(ArchiveError::UnsupportedVersion(2))));
    assert!(matches!(verify(b"PK"), Err(ArchiveError::NotABackup)));
}

#[test]
fn invalid_contents_with_valid_checksums_are_refused() {
    let (store, container) = (|| Record::Store("a".into()), || Record::Container("a".into()));
    for (records, expected) in [
        (vec![entry("k")], "out of place"),
        (vec![container(), entry("k")], "out of place"),
        (vec![container(), Record::ObjectChunk(vec![1])], "out of place"),
        (vec![store(), entry("k"), entry("k")], "ascending"),
        (vec![store(), store()], "appears twice"),
        (vec![Record::Store("\x1b[2J".into())], "invalid"),
        (vec![store(), entry(&"k".repeat(1_025))], "too long"),
        (vec![store(), Record::Entry("k".into(), vec![0; 513 << 10])], "too large"),
    ] {
        let error = verify(&encode(&records)).err().unwrap().to_string();
        assert!(error.contains(expected), "{error}");
    }
}
