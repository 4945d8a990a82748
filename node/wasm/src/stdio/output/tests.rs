//! Outputs that are whole, in memory and on the disk, and those that are not.

use super::*;
use tokio::io::AsyncWriteExt;

fn text(output: &Output) -> Vec<u8> {
    let mut written = output.finish().unwrap();
    let mut bytes = Vec::new();
    written.read_to_end(&mut bytes).unwrap();
    assert_eq!(bytes.len() as u64, written.len());
    bytes
}

#[tokio::test]
async fn an_output_is_whole_wherever_it_is_kept_and_however_it_is_written() {
    let folder = tempfile::tempdir().unwrap();
    for output in [Output::in_memory(1_000), Output::in_folder(folder.path(), 1_000, 10)] {
        let mut first = output.p2_stream();
        let mut second = Pin::from(output.async_stream());
        first.write(Bytes::from_static(b"one ")).unwrap();
        second.write_all(b"two and more ").await.unwrap();
        first.write(Bytes::from_static(b"\xff\0")).unwrap();
        assert_eq!(text(&output), b"one two and more \xff\0");
        assert!(first.write(Bytes::from_static(b"late")).is_err(), "its run is over");
    }
    // What is in a file has no name that somebody would have to clean up.
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn one_byte_too_many_fails_the_whole_output_whichever_way_it_comes() {
    let too_long = OutputError::TooLong { bytes_max: 8 };
    let output = Output::in_memory(8);
    let mut stream = output.p2_stream();
    stream.write(Bytes::from_static(b"12345678")).unwrap();
    assert_eq!(output.failure(), None);
    let refused = stream.write(Bytes::from_static(b"9"));
    assert!(matches!(refused, Err(StreamError::Trap(_))), "the guest is ended: {refused:?}");
    output.failed().await;
    assert_eq!(output.finish().err(), Some(too_long.clone()));

    let output = Output::in_memory(8);
    assert!(Pin::from(output.async_stream()).write_all(b"123456789").await.is_err());
    output.failed().await;
    assert_eq!(output.finish().err(), Some(too_long));
}

#[test]
fn a_folder_that_is_gone_is_told() {
    let output = Output::in_folder("/nowhere/at/all", 1_000, 4);
    let mut stream = output.p2_stream();
    stream.write(Bytes::from_static(b"1234")).unwrap();
    assert!(stream.write(Bytes::from_static(b"5")).is_err());
    assert!(matches!(output.finish(), Err(OutputError::NotKept(_))));
}
