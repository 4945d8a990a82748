//! Tests that a mismatched or missing golden file causes a panic.

#[test]
#[should_panic(expected = "older nodes could not read it")]
fn mismatched_bytes_panic() {
    orbweave_golden::pinned!("example", &[1, 3]);
}

#[test]
#[should_panic(expected = "UPDATE_GOLDEN=1 writes it")]
fn a_missing_file_panics_with_a_hint() {
    orbweave_golden::pinned!("missing", &[1]);
}
