//! Maps times and values to pixel positions, and chooses grid lines.

/// Width of the plot in pixels, including the margins beside the panels.
pub(super) const WIDTH: f64 = 1_180.0;
pub(super) const LEFT_MARGIN: f64 = 130.0;
pub(super) const RIGHT_MARGIN: f64 = 20.0;

/// The horizontal time axis.
#[derive(Debug, Clone, Copy)]
pub(super) struct TimeAxis {
    pub end_ms: u64,
}

impl TimeAxis {
    /// Returns the x coordinate of a time, in pixels.
    pub fn x(self, ms: u64) -> f64 {
        round_to_tenth(
            LEFT_MARGIN
                + (WIDTH - LEFT_MARGIN - RIGHT_MARGIN) * ms.min(self.end_ms) as f64
                    / self.end_ms.max(1) as f64,
        )
    }

    /// Returns the times, in seconds, that get a grid line.
    pub fn ticks(self) -> impl Iterator<Item = u64> {
        let step =
            tick_step(self.end_ms / 1_000, 12, &[1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 1_800, 3_600]);
        (0..=self.end_ms / 1_000).step_by(step as usize)
    }
}

/// A vertical scale with zero at the bottom.
#[derive(Debug, Clone, Copy)]
pub(super) struct Scale {
    pub bottom: f64,
    pub height: f64,
    pub max: u64,
}

impl Scale {
    /// Returns the y coordinate of a value, in pixels.
    pub fn y(self, value: u64) -> f64 {
        round_to_tenth(self.bottom - self.height * value.min(self.max) as f64 / self.max.max(1) as f64)
    }

    /// Returns the values that get a grid line.
    pub fn ticks(self) -> impl Iterator<Item = u64> {
        const STEPS: [u64; 19] = [
            1, 2, 5, 10, 20, 50, 100, 200, 500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000, 100_000,
            200_000, 500_000, 1_000_000,
        ];
        (0..=self.max).step_by(tick_step(self.max, 4, &STEPS) as usize)
    }
}

/// Returns the smallest of the `candidates` that needs at most `lines` grid lines to reach `max`.
fn tick_step(max: u64, lines: u64, candidates: &[u64]) -> u64 {
    let fits = candidates.iter().find(|step| max / **step <= lines);
    fits.copied().unwrap_or_else(|| (max / lines).max(1))
}

/// Rounds to a tenth of a pixel, which keeps the SVG short and identical on every machine.
pub(super) fn round_to_tenth(pixels: f64) -> f64 {
    (pixels * 10.0 + 0.5) as u32 as f64 / 10.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axes_have_few_lines_at_round_values() {
        let time = TimeAxis { end_ms: 1_020_000 };
        assert_eq!(time.ticks().collect::<Vec<_>>(), [0, 120, 240, 360, 480, 600, 720, 840, 960]);
        assert_eq!(time.x(0), LEFT_MARGIN);
        assert_eq!(time.x(2_000_000), WIDTH - RIGHT_MARGIN);
        let scale = Scale { bottom: 100.0, height: 80.0, max: 1_700 };
        assert_eq!(scale.ticks().collect::<Vec<_>>(), [0, 500, 1_000, 1_500]);
        assert_eq!((scale.y(0), scale.y(1_700)), (100.0, 20.0));
        assert_eq!(Scale { max: 0, ..scale }.y(0), 100.0);
    }
}
