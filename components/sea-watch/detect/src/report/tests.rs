use super::write_decimal;

fn format_decimal(value: f64, digits: usize) -> String {
    let mut json = String::new();
    write_decimal(&mut json, value, digits);
    json
}

#[test]
fn decimals_match_std_formatting() {
    for value in [0.0, 1.0, -1.0, 0.5, -0.125, 0.001, -0.3, 25.550_87, -78.958_65, 765.0, 1e6] {
        for digits in [1, 2, 5] {
            let exact = format!("{value:.digits$}").parse::<f64>().ok();
            let ours = format_decimal(value, digits).parse::<f64>().ok();
            let close = exact
                .zip(ours)
                .is_some_and(|(exact, ours)| (exact - ours).abs() < 1.5 * 10_f64.powi(-(digits as i32)));
            assert!(close, "{value} to {digits}: {exact:?}, {ours:?}");
        }
    }
    assert_eq!(format_decimal(0.0, 0), "0");
    assert_eq!(format_decimal(42.0, 0), "42");
    assert_eq!(format_decimal(0.05, 2), "0.05");
    assert_eq!(format_decimal(-78.289_61, 5), "-78.28961");
}

#[test]
fn out_of_range_numbers_are_written_without_panicking() {
    for value in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY, f64::MAX, f64::MIN] {
        assert!(format_decimal(value, 5).parse::<f64>().is_ok());
    }
}
