//! Tests that the streaming encoder and decoder match the in-memory pack format.

use super::super::Outputs;
use super::*;
use proptest::prelude::*;

/// Encodes a pack with the streaming encoder.
fn encode_streaming(outputs: &Outputs) -> Vec<u8> {
    let mut bytes = head(outputs.tasks.len() as u64);
    for task in &outputs.tasks {
        let (stdout, stderr) = (task.stdout.len() as u64, task.stderr.len() as u64);
        let frame = Frame::new(task, stdout, stderr);
        let before = bytes.len() as u64;
        for chunk in [&frame.before, &task.stdout, &frame.between, &task.stderr, &frame.after] {
            bytes.extend_from_slice(chunk);
        }
        assert_eq!(bytes.len() as u64 - before, frame.bytes(stdout, stderr));
    }
    bytes
}

/// Decodes a pack that is fed in chunks of `size` bytes.
fn read(bytes: &[u8], size: usize) -> Result<Outputs, WireError> {
    let (mut reader, mut tasks, mut task) = (Reader::default(), Vec::new(), TaskOutput::default());
    for mut chunk in bytes.chunks(size) {
        loop {
            let (length, part) = reader.feed(chunk)?;
            chunk = &chunk[length..];
            match part {
                Some(Part::Output(Stream::Stdout, more)) => task.stdout.extend_from_slice(more),
                Some(Part::Output(Stream::Stderr, more)) => task.stderr.extend_from_slice(more),
                Some(Part::End(end)) => {
                    let TaskOutput { stdout, stderr, .. } = std::mem::take(&mut task);
                    tasks.push(TaskOutput { stdout, stderr, ..end });
                }
                None if chunk.is_empty() => break,
                None => {}
            }
        }
    }
    reader.finish()?;
    Ok(Outputs { tasks })
}

fn outputs() -> impl Strategy<Value = Outputs> {
    let bytes = || proptest::collection::vec(any::<u8>(), 0..300);
    let task = (any::<Option<i32>>(), any::<Option<String>>(), bytes(), bytes(), any::<u32>());
    let task = task.prop_map(|(status, failure, stdout, stderr, runs)| TaskOutput {
        status,
        failure,
        stdout,
        stderr,
        runs,
    });
    proptest::collection::vec(task, 0..30).prop_map(|tasks| Outputs { tasks })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn a_pack_has_the_same_bytes_in_pieces_and_is_read_however_it_is_cut(
        outputs in outputs(),
        size in 1..700_usize,
    ) {
        let bytes = outputs.encode();
        prop_assert!(encode_streaming(&outputs) == bytes);
        prop_assert!(read(&bytes, size) == Ok(outputs));
        for end in [0, 1, bytes.len() / 2, bytes.len() - 1] {
            prop_assert!(read(&bytes[..end], size).is_err(), "cut at {end}");
        }
        prop_assert!(read(&[&bytes[..], b"\0"].concat(), size).is_err());
    }

    #[test]
    fn what_is_no_pack_is_an_error_and_no_panic(
        outputs in outputs(),
        at in any::<prop::sample::Index>(),
        byte in any::<u8>(),
        noise in proptest::collection::vec(any::<u8>(), 0..200),
    ) {
        let mut bytes = outputs.encode();
        let at = at.index(bytes.len());
        bytes[at] = byte;
        if let Ok(read) = read(&bytes, 64) {
            prop_assert_eq!(Outputs::decode(&bytes), Ok(read));
        }
        let _ = read(&noise, 7);
    }
}

#[test]
fn keys_from_a_newer_version_are_skipped() {
    let known = Outputs { tasks: vec![TaskOutput { status: Some(-3), ..TaskOutput::default() }; 2] };
    // {0: [{0: -3, 2: '', 3: '', 4: 0, 9: [1, {"a": 1(null)}, 2.5]}, the same], 7: 'new'}
    let task = b"\xa5\x00\x22\x02\x40\x03\x40\x04\x00\x09\x83\x01\xa1\x61a\xc1\xf6\xf9\x41\x00";
    let bytes = [&b"\xa2\x00\x82"[..], task, task, b"\x07\x43new"].concat();
    assert_eq!(Outputs::decode(&bytes), Ok(known.clone()));
    for size in 1..bytes.len() {
        assert_eq!(read(&bytes, size), Ok(known.clone()));
    }
}

#[test]
fn caller_can_skip_an_output() {
    let task =
        TaskOutput { status: Some(0), stdout: vec![7; 1_000], stderr: vec![8], ..TaskOutput::default() };
    let bytes = Outputs { tasks: vec![task] }.encode();
    let (mut reader, mut at, mut places) = (Reader::default(), 0, Vec::new());
    while at < bytes.len() {
        let (length, part) = reader.feed(&bytes[at..]).unwrap();
        at += length;
        assert!(matches!(part, None | Some(Part::End(_))));
        if let Some((stream, length)) = reader.skip_output() {
            places.push((stream, bytes[at], length));
            at += length as usize;
        }
    }
    reader.finish().unwrap();
    assert_eq!(places, [(Stream::Stdout, 7, 1_000), (Stream::Stderr, 8, 1)]);
}
