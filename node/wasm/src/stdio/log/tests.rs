//! Tests of line splitting and rate limiting for guest output.

use super::*;
use tokio::io::AsyncWriteExt;

fn logs() -> (Arc<ServiceLog>, Arc<Mutex<Vec<LogLine>>>) {
    let captured = Arc::new(Mutex::new(Vec::new()));
    let sink = Arc::clone(&captured);
    (Arc::new(ServiceLog::new(Arc::new(move |line| lock(&sink).push(line)))), captured)
}

fn texts(captured: &Mutex<Vec<LogLine>>) -> Vec<String> {
    lock(captured).iter().map(|line| line.text.clone()).collect()
}

/// Captures the raw chunks written to `logs`.
fn capture_chunks(logs: &ServiceLog) -> Arc<Mutex<Vec<LogChunk>>> {
    let captured = Arc::new(Mutex::new(Vec::new()));
    let sink = Arc::clone(&captured);
    logs.set_chunk_sink(Arc::new(move |chunk| lock(&sink).push(chunk)));
    captured
}

#[test]
fn line_is_reassembled_across_writes_and_handles() {
    let (logs, captured) = logs();
    let output = GuestOutput::new(LogStream::Stdout, &logs);
    let (mut first, mut second) = (output.p2_stream(), output.p2_stream());
    first.write(Bytes::from_static(b"one\ntw")).unwrap();
    second.write(Bytes::from_static(b"o\r\n\nthree")).unwrap();
    assert_eq!(texts(&captured), ["one", "two", ""]);
    drop((output, first, second));
    assert_eq!(
        texts(&captured),
        ["one", "two", "", "three"],
        "the last line is flushed when the instance is dropped"
    );
}

#[test]
fn unterminated_line_is_split_at_the_length_limit() {
    let (logs, captured) = logs();
    let mut stream = GuestOutput::new(LogStream::Stderr, &logs).p2_stream();
    stream.write(Bytes::from(vec![b'x'; 3 * limit::LOG_LINE_BYTES_MAX + 10])).unwrap();
    drop(stream);
    let lengths: Vec<_> = texts(&captured).iter().map(String::len).collect();
    let max_len = limit::LOG_LINE_BYTES_MAX;
    assert_eq!(lengths, [max_len, max_len, max_len, 10]);
}

#[tokio::test]
async fn chunks_preserve_guest_output_byte_for_byte() {
    let (logs, lines) = logs();
    let captured = capture_chunks(&logs);
    let long = "wide: \u{20ac}".repeat(3_000) + "\n";
    let written = [&b"a\r\nb\xff\0\n\r\r\n"[..], long.as_bytes(), b"\nno end"].concat();
    // WASI 0.3 programs write through the async stream.
    let output = GuestOutput::new(LogStream::Stdout, &logs);
    let mut stream = Pin::from(output.async_stream());
    for part in written.chunks(1_000) {
        stream.write_all(part).await.unwrap();
    }
    drop((output, stream));
    let captured = lock(&captured);
    let bytes: Vec<u8> = captured.iter().flat_map(|chunk| chunk.bytes.iter().copied()).collect();
    assert!(bytes == written);
    assert!(lock(&lines).is_empty(), "the line sink receives no duplicates");
    let long_line_chunks: Vec<&LogChunk> = captured.iter().filter(|chunk| chunk.line.is_some()).collect();
    assert_eq!(
        long_line_chunks.iter().map(|part| part.text()).collect::<String>() + "\n",
        long,
        "no character is split"
    );
    assert!(
        long_line_chunks.len() > 2
            && long_line_chunks.iter().all(|part| part.line == long_line_chunks[0].line)
    );
    let (last, others) = long_line_chunks.split_last().unwrap();
    assert!(!last.continues && others.iter().all(|part| part.continues));
}

#[test]
fn noisy_guest_loses_nothing_but_a_flood_is_rate_limited_and_reported() {
    let (logs, captured) = logs();
    let mut stream = GuestOutput::new(LogStream::Stdout, &logs).p2_stream();
    for _ in 0..50_000 {
        stream.write(Bytes::from_static(b"again\n")).unwrap();
    }
    assert!(texts(&captured).iter().all(|text| text == "again"));
    assert_eq!(texts(&captured).len(), 50_000);

    let (start, line) = (Instant::now(), Bytes::from([vec![b'y'; 1_023], vec![b'\n']].concat()));
    for _ in 0..4 * limit::LOG_BURST_BYTES_MAX / line.len() as u64 {
        stream.write(line.clone()).unwrap();
    }
    let seconds = start.elapsed().as_secs() + 1;
    let allowed = limit::LOG_BURST_BYTES_MAX + seconds * limit::LOG_BYTES_PER_SECOND_MAX;
    let texts = texts(&captured);
    let passed = texts.iter().filter(|text| text.starts_with('y')).count();
    assert!(passed > 0 && passed as u64 <= allowed / 1_024, "{passed}");
    assert!(texts.iter().any(|text| text.starts_with("lines are dropped from here on")));
    logs.log_host_message("a word".to_owned());
    assert_eq!(lock(&captured).last().unwrap().text, "a word", "host messages bypass the guest's rate limit");
}

#[test]
fn rest_of_a_line_is_dropped_after_one_chunk_is_dropped() {
    let (logs, _) = logs();
    let captured = capture_chunks(&logs);
    let mut stream = GuestOutput::new(LogStream::Stdout, &logs).p2_stream();
    let too_much = usize::try_from(2 * limit::LOG_BURST_BYTES_MAX).unwrap();
    stream.write(Bytes::from(vec![b'x'; too_much])).unwrap();
    let before = lock(&captured).len();
    lock(&logs.rate_limiters[0]).refill();
    stream.write(Bytes::from_static(b"the rest\nnext\n")).unwrap();
    let after: Vec<String> = lock(&captured)[before..].iter().map(LogChunk::text).collect();
    assert_eq!(after.last().unwrap(), "next");
    assert!(after.len() == 2 && after[0].contains("were dropped before this one"), "{after:?}");
}
