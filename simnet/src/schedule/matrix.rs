//! Parses a matrix of measured round-trip times between sites: either a full square, or the lower triangle of
//! a symmetric one.

use super::Net;

/// Maximum number of sites in a matrix.
const SITES_MAX: usize = 4_096;
/// Maximum valid round-trip time, in milliseconds.
const ROUND_TRIP_MAX_MS: f64 = 1e6;

impl Net {
    /// Parses the contents of the file named by [`Net::matrix`].
    ///
    /// Each line holds one site's round-trip times in milliseconds, separated by tabs, commas or spaces. The
    /// matrix is either square, or a lower triangle (line n has n values) that is mirrored. Lines starting
    /// with `#` are comments, used to cite the source. Values are clamped to [`Net::round_trip_limits_ms`].
    pub fn read_matrix(&mut self, text: &str) -> Result<(), String> {
        let mut lines: Vec<Vec<u32>> = Vec::new();
        for (number, line) in (1..).zip(text.lines()) {
            if line.trim().is_empty() || line.starts_with('#') {
                continue;
            }
            let line_error = |why: String| format!("line {number}: {why}");
            let values = self.parse_matrix_row(line).map_err(line_error)?;
            let half = lines.len() + 1;
            let expected = if lines.get(1).is_some_and(|second| second.len() == 2) && lines[0].len() == 1 {
                half
            } else {
                lines.first().map_or(values.len(), Vec::len)
            };
            // The second line determines whether the matrix is square or triangular.
            let fits =
                values.len() == expected || (lines.len() == 1 && lines[0].len() == 1 && values.len() == 2);
            if !fits {
                return Err(line_error(format!("found {} values, expected {expected}", values.len())));
            }
            lines.push(values);
        }
        let sites = lines.len();
        let (first, last) = (lines.first().map_or(0, Vec::len), lines.last().map_or(0, Vec::len));
        if sites == 0 || sites > SITES_MAX || last != sites {
            return Err(format!(
                "the matrix is not square: it has {sites} lines, and the last has {last} values"
            ));
        }
        let half = first < sites;
        let at = |a: usize, b: usize| if half && b > a { lines[b][a] } else { lines[a][b] };
        self.round_trip_us =
            (0..sites).flat_map(|a| (0..sites).map(move |b| (a, b))).map(|(a, b)| at(a, b)).collect();
        Ok(())
    }

    fn parse_matrix_row(&self, line: &str) -> Result<Vec<u32>, String> {
        let fields = line.split(['\t', ',', ' ']).filter(|field| !field.is_empty());
        fields
            .map(|field| {
                let ms: f64 = field.parse().map_err(|_| format!("{field:?} is not a number"))?;
                if !(0.0..=ROUND_TRIP_MAX_MS).contains(&ms) {
                    return Err(format!("{field} ms is not a valid round-trip time"));
                }
                let us = (ms * 1_000.0) as u32;
                let limit = |ms: u32| ms.saturating_mul(1_000);
                Ok(match self.round_trip_limits_ms {
                    Some((lower, upper)) => us.max(limit(lower)).min(limit(upper)),
                    None => us,
                })
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str, limits: Option<(u32, u32)>) -> Result<Vec<u32>, String> {
        let mut net = Net { round_trip_limits_ms: limits, ..Net::default() };
        net.read_matrix(text).map(|()| net.round_trip_us)
    }

    #[test]
    fn square_matrix_is_read_unchanged_and_triangle_is_mirrored() {
        let square = read("# measured by somebody\n0\t1.5\n\n20,0\n", None);
        assert_eq!(square, Ok(vec![0, 1_500, 20_000, 0]));
        let half = read("0\n1.5 0\n20 300.25 0\n", None);
        assert_eq!(half, Ok(vec![0, 1_500, 20_000, 1_500, 0, 300_250, 20_000, 300_250, 0]));
        assert_eq!(read("7", None), Ok(vec![7_000]));
    }

    #[test]
    fn values_are_clamped_to_the_limits() {
        assert_eq!(read("0 2 400", Some((5, 300))).map_err(|_| ()), Err(()));
        assert_eq!(read("0\n400 0", Some((5, 300))), Ok(vec![5_000, 300_000, 300_000, 5_000]));
    }

    #[test]
    fn matrix_errors_report_the_line() {
        let error = |text: &str| read(text, None).expect_err("the matrix is invalid");
        assert!(error("0 1\n# and now\n1 x\n").contains("line 3: \"x\" is not a number"));
        assert!(error("0 1\n1 -4\n").contains("line 2: -4 ms is not a valid round-trip time"));
        assert!(error("0 1\n1 NaN\n").contains("line 2: NaN ms is not a valid round-trip time"));
        assert!(error("0 1\n1 0 3\n").contains("line 2: found 3 values, expected 2"));
        assert!(error("0\n1 0\n2 1\n").contains("line 3: found 2 values, expected 3"));
        for text in ["", "0 1", "0 1\n1 0\n1 0\n"] {
            assert!(error(text).contains("is not square"), "{text:?}");
        }
    }
}
