//! Lines of guests, whole and bounded.

use super::*;
use tokio::io::AsyncWriteExt;

fn logs() -> (Arc<Logs>, Arc<Mutex<Vec<LogLine>>>) {
    let kept = Arc::new(Mutex::new(Vec::new()));
    let sink = Arc::clone(&kept);
    (Arc::new(Logs::new(Arc::new(move |line| lock(&sink).push(line)))), kept)
}

fn texts(kept: &Mutex<Vec<LogLine>>) -> Vec<String> {
    lock(kept).iter().map(|line| line.text.clone()).collect()
}

/// The same as guests wrote them.
fn chunks(logs: &Logs) -> Arc<Mutex<Vec<LogChunk>>> {
    let kept = Arc::new(Mutex::new(Vec::new()));
    let sink = Arc::clone(&kept);
    logs.write_to(Arc::new(move |chunk| lock(&sink).push(chunk)));
    kept
}

#[test]
fn a_line_is_whole_however_it_was_written() {
    let (logs, kept) = logs();
    let output = GuestOutput::new(LogStream::Stdout, &logs);
    let (mut first, mut second) = (output.p2_stream(), output.p2_stream());
    first.write(Bytes::from_static(b"one\ntw")).unwrap();
    second.write(Bytes::from_static(b"o\r\n\nthree")).unwrap();
    assert_eq!(texts(&kept), ["one", "two", ""]);
    drop((output, first, second));
    assert_eq!(texts(&kept), ["one", "two", "", "three"], "the last one ends with its instance");
}

#[test]
fn a_line_without_end_is_cut_at_its_bound() {
    let (logs, kept) = logs();
    let mut stream = GuestOutput::new(LogStream::Stderr, &logs).p2_stream();
    stream.write(Bytes::from(vec![b'x'; 3 * limit::LOG_LINE_BYTES_MAX + 10])).unwrap();
    drop(stream);
    let lengths: Vec<_> = texts(&kept).iter().map(String::len).collect();
    let most = limit::LOG_LINE_BYTES_MAX;
    assert_eq!(lengths, [most, most, most, 10]);
}

#[tokio::test]
async fn what_a_guest_wrote_can_be_had_byte_for_byte() {
    let (logs, lines) = logs();
    let kept = chunks(&logs);
    let long = "wide: \u{20ac}".repeat(3_000) + "\n";
    let written = [&b"a\r\nb\xff\0\n\r\r\n"[..], long.as_bytes(), b"\nno end"].concat();
    // As programs of WASI 0.3 write.
    let output = GuestOutput::new(LogStream::Stdout, &logs);
    let mut stream = Pin::from(output.async_stream());
    for piece in written.chunks(1_000) {
        stream.write_all(piece).await.unwrap();
    }
    drop((output, stream));
    let kept = lock(&kept);
    let bytes: Vec<u8> = kept.iter().flat_map(|chunk| chunk.bytes.iter().copied()).collect();
    assert!(bytes == written);
    assert!(lock(&lines).is_empty(), "told once");
    let pieces: Vec<&LogChunk> = kept.iter().filter(|chunk| chunk.line.is_some()).collect();
    assert_eq!(
        pieces.iter().map(|piece| piece.text()).collect::<String>() + "\n",
        long,
        "no character is cut"
    );
    assert!(pieces.len() > 2 && pieces.iter().all(|piece| piece.line == pieces[0].line));
    let (last, others) = pieces.split_last().unwrap();
    assert!(!last.continues && others.iter().all(|piece| piece.continues));
}

#[test]
fn a_chatty_guest_loses_nothing_and_a_flood_is_cut_at_its_rate_and_told() {
    let (logs, kept) = logs();
    let mut stream = GuestOutput::new(LogStream::Stdout, &logs).p2_stream();
    for _ in 0..50_000 {
        stream.write(Bytes::from_static(b"again\n")).unwrap();
    }
    assert!(texts(&kept).iter().all(|text| text == "again"));
    assert_eq!(texts(&kept).len(), 50_000);

    let (begun, line) = (Instant::now(), Bytes::from([vec![b'y'; 1_023], vec![b'\n']].concat()));
    for _ in 0..4 * limit::LOG_BURST_BYTES_MAX / line.len() as u64 {
        stream.write(line.clone()).unwrap();
    }
    let seconds = begun.elapsed().as_secs() + 1;
    let allowed = limit::LOG_BURST_BYTES_MAX + seconds * limit::LOG_BYTES_PER_SECOND_MAX;
    let texts = texts(&kept);
    let passed = texts.iter().filter(|text| text.starts_with('y')).count();
    assert!(passed > 0 && passed as u64 <= allowed / 1_024, "{passed}");
    assert!(texts.iter().any(|text| text.starts_with("lines are dropped from here on")));
    logs.host("a word".to_owned());
    assert_eq!(lock(&kept).last().unwrap().text, "a word", "the host is heard all the same");
}

#[test]
fn a_line_of_which_a_piece_was_dropped_does_not_go_on() {
    let (logs, _) = logs();
    let kept = chunks(&logs);
    let mut stream = GuestOutput::new(LogStream::Stdout, &logs).p2_stream();
    let too_much = usize::try_from(2 * limit::LOG_BURST_BYTES_MAX).unwrap();
    stream.write(Bytes::from(vec![b'x'; too_much])).unwrap();
    let before = lock(&kept).len();
    lock(&logs.rates[0]).refill();
    stream.write(Bytes::from_static(b"the rest\nnext\n")).unwrap();
    let after: Vec<String> = lock(&kept)[before..].iter().map(LogChunk::text).collect();
    assert_eq!(after.last().unwrap(), "next");
    assert!(after.len() == 2 && after[0].contains("were dropped before this one"), "{after:?}");
}
