//! Tests of complete and failed outputs, in memory and on disk.

use super::*;
use tokio::io::AsyncWriteExt;

fn read_all(output: &Output) -> Vec<u8> {
    let mut written = output.finish().unwrap();
    let mut bytes = Vec::new();
    written.read_to_end(&mut bytes).unwrap();
    assert_eq!(bytes.len() as u64, written.len());
    bytes
}

#[tokio::test]
async fn output_is_complete_in_memory_and_on_disk_for_both_stream_types() {
    let dir = tempfile::tempdir().unwrap();
    for output in [Output::in_memory(1_000), Output::in_folder(dir.path(), 1_000, 10)] {
        let mut first = output.p2_stream();
        let mut second = Pin::from(output.async_stream());
        first.write(Bytes::from_static(b"one ")).unwrap();
        second.write_all(b"two and more ").await.unwrap();
        first.write(Bytes::from_static(b"\xff\0")).unwrap();
        assert_eq!(read_all(&output), b"one two and more \xff\0");
        assert!(first.write(Bytes::from_static(b"late")).is_err(), "the run has finished");
    }
    // The spill file is anonymous, so nothing needs cleaning up.
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn one_excess_byte_fails_the_output_for_both_stream_types() {
    let too_long = OutputError::TooLong { bytes_max: 8 };
    let output = Output::in_memory(8);
    let mut stream = output.p2_stream();
    stream.write(Bytes::from_static(b"12345678")).unwrap();
    assert_eq!(output.failure(), None);
    let refused = stream.write(Bytes::from_static(b"9"));
    assert!(matches!(refused, Err(StreamError::Trap(_))), "the guest must trap: {refused:?}");
    output.wait_for_failure().await;
    assert_eq!(output.finish().err(), Some(too_long.clone()));

    let output = Output::in_memory(8);
    assert!(Pin::from(output.async_stream()).write_all(b"123456789").await.is_err());
    output.wait_for_failure().await;
    assert_eq!(output.finish().err(), Some(too_long));
}

#[test]
fn missing_spill_directory_is_reported() {
    let output = Output::in_folder("/nowhere/at/all", 1_000, 4);
    let mut stream = output.p2_stream();
    stream.write(Bytes::from_static(b"1234")).unwrap();
    assert!(stream.write(Bytes::from_static(b"5")).is_err());
    assert!(matches!(output.finish(), Err(OutputError::NotKept(_))));
}
