//! Maps times and values to pixel positions, and chooses grid lines.

/// Width of the plot in pixels, including the margins beside the panels.
pub(super) const PLOT_WIDTH: f64 = 1_180.0;
pub(super) const LEFT_MARGIN: f64 = 130.0;
pub(super) const RIGHT_MARGIN: f64 = 20.0;

/// The horizontal time axis.
#[derive(Debug, Clone, Copy)]
pub(super) struct TimeAxis {
    pub end_ms: u64,
}

impl TimeAxis {
    /// Returns the x coordinate of a time, in pixels.
    pub fn x_position(self, ms: u64) -> f64 {
        round_to_tenth(
            LEFT_MARGIN
                + (PLOT_WIDTH - LEFT_MARGIN - RIGHT_MARGIN) * ms.min(self.end_ms) as f64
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
pub(super) struct VerticalScale {
    pub bottom_y: f64,
    pub height: f64,
    pub max_value: u64,
}

impl VerticalScale {
    /// Returns the y coordinate of a value, in pixels.
    pub fn y_position(self, value: u64) -> f64 {
        round_to_tenth(
            self.bottom_y - self.height * value.min(self.max_value) as f64 / self.max_value.max(1) as f64,
        )
    }

    /// Returns the values that get a grid line.
    pub fn ticks(self) -> impl Iterator<Item = u64> {
        const TICK_STEPS: [u64; 19] = [
            1, 2, 5, 10, 20, 50, 100, 200, 500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000, 100_000,
            200_000, 500_000, 1_000_000,
        ];
        (0..=self.max_value).step_by(tick_step(self.max_value, 4, &TICK_STEPS) as usize)
    }
}

/// Returns the spacing between grid lines: the smallest value in `candidates` for which at most `lines` grid
/// lines cover the range up to `max`.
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
        assert_eq!(time.x_position(0), LEFT_MARGIN);
        assert_eq!(time.x_position(2_000_000), PLOT_WIDTH - RIGHT_MARGIN);
        let scale = VerticalScale { bottom_y: 100.0, height: 80.0, max_value: 1_700 };
        assert_eq!(scale.ticks().collect::<Vec<_>>(), [0, 500, 1_000, 1_500]);
        assert_eq!((scale.y_position(0), scale.y_position(1_700)), (100.0, 20.0));
        assert_eq!(VerticalScale { max_value: 0, ..scale }.y_position(0), 100.0);
    }
}
