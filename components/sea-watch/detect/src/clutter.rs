use std::ops::{Range, RangeInclusive};

use crate::mask::Mask;
use crate::{Raster, Settings};

/// The test statistics of all open-water pixels.
pub(crate) struct Scores {
    pub(crate) width: usize,
    pub(crate) height: usize,
    /// Indices (row × width + column) of the tested pixels, in ascending order.
    pub(crate) pixels: Vec<u32>,
    /// Test statistic of each entry in `pixels`.
    pub(crate) values: Vec<f32>,
}

impl Scores {
    pub(crate) fn iter(&self) -> impl Iterator<Item = (usize, f32)> {
        self.pixels.iter().zip(&self.values).map(|(&pixel, &score)| (pixel as usize, score))
    }

    /// Returns the index of a pixel's score in `values`, or `None` if the pixel was not tested.
    pub(crate) fn position(&self, column: usize, row: usize) -> Option<usize> {
        if column >= self.width || row >= self.height {
            return None;
        }
        let pixel = u32::try_from(row * self.width + column).ok()?;
        self.pixels.binary_search(&pixel).ok()
    }
}

/// Side length of a tile, in pixels. A tile's median is the initial estimate of the water's brightness.
const TILE_SIDE: usize = 16;
/// Minimum number of clear-water pixels in a tile. Tiles with fewer are ignored.
const TILE_PIXELS_MIN: usize = 16;
/// Distance from the median, in standard deviations, beyond which cells are censored.
const CENSOR_DEVIATIONS: f32 = 4.0;
/// Distance from the median to the lower quartile of a normal distribution, in standard deviations.
const QUARTILE_DEVIATIONS: f32 = 0.6745;
/// Variance that rounding to integers adds to the sum of three bands.
const ROUNDING_VARIANCE: f32 = 3.0 / 12.0;
/// A pixel is tested only if at least one in this many of its training cells is clear water.
const TRAINING_CELLS_DIVISOR: usize = 2;

pub(crate) fn compute_scores(raster: &Raster, mask: &Mask, settings: &Settings) -> Scores {
    let (width, height) = (raster.width(), raster.height());
    let cells = uncensored_cells(raster, mask);
    let mut outer = SlidingWindow::new(&cells, settings.training);
    let mut inner = SlidingWindow::new(&cells, settings.guard);
    let side = |radius: usize| (2 * radius + 1).pow(2);
    let cells_min = (side(settings.training) - side(settings.guard)) / TRAINING_CELLS_DIVISOR;
    let mut scores = Scores { width, height, pixels: Vec::new(), values: Vec::new() };
    for (row, excluded) in mask.excluded.chunks_exact(width).enumerate() {
        outer.centre_on(row);
        inner.centre_on(row);
        let Some(open) = extent(excluded, |excluded| !excluded) else { continue };
        outer.accumulate(&open);
        inner.accumulate(&open);
        for column in open {
            if excluded[column] {
                continue;
            }
            let ring = outer.window(column).minus(inner.window(column));
            if ring.cell_count() as usize >= cells_min {
                let pixel = row * width + column;
                scores.pixels.push(pixel as u32);
                scores.values.push(ring.score(f32::from(raster.brightness()[pixel])));
            }
        }
    }
    scores
}

/// Returns the range from the first to the last cell for which `predicate` holds.
fn extent<T: Copy>(row: &[T], predicate: impl Fn(T) -> bool) -> Option<Range<usize>> {
    let start = row.iter().position(|&cell| predicate(cell))?;
    let end = row.iter().rposition(|&cell| predicate(cell))? + 1;
    Some(start..end)
}

/// The cells from which clutter is estimated.
struct ClutterCells {
    width: usize,
    /// Brightness of each uncensored clear-water cell; 0 for all other cells.
    brightness: Vec<u16>,
    /// For each row, a column range that contains all of its non-zero cells.
    extents: Vec<Range<usize>>,
}

fn uncensored_cells(raster: &Raster, mask: &Mask) -> ClutterCells {
    let (width, height) = (raster.width(), raster.height());
    let mut cells = ClutterCells {
        width,
        brightness: vec![0; raster.brightness().len()],
        extents: vec![width..0; height],
    };
    let mut tile = Vec::with_capacity(TILE_SIDE * TILE_SIDE);
    for top in (0..height).step_by(TILE_SIDE) {
        for left in (0..width).step_by(TILE_SIDE) {
            let right = (left + TILE_SIDE).min(width);
            let rows = top..(top + TILE_SIDE).min(height);
            tile.clear();
            for row in rows.clone().map(|row| row * width) {
                let bright = raster.brightness()[row + left..row + right].iter();
                let clear = mask.clear_water[row + left..row + right].iter();
                tile.extend(bright.zip(clear).filter_map(|(&cell, &clear)| clear.then_some(cell)));
            }
            let Some(range) = plausible_range(&mut tile) else { continue };
            for row in rows {
                let extent = &mut cells.extents[row];
                *extent = extent.start.min(left)..extent.end.max(right);
                let row = row * width + left..row * width + right;
                let bright = raster.brightness()[row.clone()].iter();
                let clear = mask.clear_water[row.clone()].iter();
                for ((kept, &cell), &clear) in cells.brightness[row].iter_mut().zip(bright).zip(clear) {
                    *kept = if clear && range.contains(&cell) { cell } else { 0 };
                }
            }
        }
    }
    cells
}

/// Returns the brightness range outside which a tile's cells are censored. The range is centred on the
/// median. Its width is derived from the lower quartile, because bright debris shifts the upper one.
fn plausible_range(tile: &mut [u16]) -> Option<RangeInclusive<u16>> {
    if tile.len() < TILE_PIXELS_MIN {
        return None;
    }
    let middle = tile.len() / 2;
    let (below, &mut median, _) = tile.select_nth_unstable(middle);
    let quarter = below.len() / 2;
    let (_, &mut quartile, _) = below.select_nth_unstable(quarter);
    let median = f32::from(median);
    let deviation = ((median - f32::from(quartile)) / QUARTILE_DEVIATIONS).max(1.0);
    let half_width = CENSOR_DEVIATIONS * deviation + 1.0;
    // Casts from a float saturate.
    Some((median - half_width) as u16..=(median + half_width) as u16)
}

/// The count, sum and sum of squares of a set of cells, packed into one integer so that a single addition
/// updates all three. For up to 31 × 31 cells of at most 765 each, the sum takes 20 bits, the count 10 and
/// the squares 30. Running totals may wrap, but the difference over a window is exact.
#[derive(Clone, Copy, Default)]
struct Moments(u64);

const COUNT_SHIFT: u32 = 20;
const SQUARES_SHIFT: u32 = 32;

impl Moments {
    /// Returns the moments of a single cell. A cell with the value 0 is not counted.
    fn from_cell(cell: u16) -> Self {
        let cell = u64::from(cell);
        Self(((cell * cell) << SQUARES_SHIFT) | (u64::from(cell != 0) << COUNT_SHIFT) | cell)
    }

    fn plus(self, other: Self) -> Self {
        Self(self.0.wrapping_add(other.0))
    }

    fn minus(self, other: Self) -> Self {
        Self(self.0.wrapping_sub(other.0))
    }

    fn cell_count(self) -> u32 {
        (self.0 as u32) >> COUNT_SHIFT
    }

    fn score(self, brightness: f32) -> f32 {
        let cells = f64::from(self.cell_count());
        let sum = self.0 as u32 & ((1 << COUNT_SHIFT) - 1);
        let squares = (self.0 >> SQUARES_SHIFT) as u32;
        let mean = f64::from(sum) / cells;
        let variance = (f64::from(squares) / cells - mean * mean).max(0.0) as f32;
        // The mean of n cells adds an estimation error of 1/n times the variance.
        let variance = (variance + ROUNDING_VARIANCE) * (1.0 + 1.0 / cells as f32);
        (brightness - mean as f32) / variance.sqrt()
    }
}

/// Sums over a sliding square window. Holds the sum of each column over the window's rows, which is updated
/// as the window moves down, and the prefix sums of those columns along the current row.
struct SlidingWindow<'a> {
    cells: &'a ClutterCells,
    radius: usize,
    /// Rows that the column sums currently cover.
    rows: Range<usize>,
    column_sums: Vec<Moments>,
    prefix_sums: Vec<Moments>,
}

impl<'a> SlidingWindow<'a> {
    fn new(cells: &'a ClutterCells, radius: usize) -> Self {
        let columns = vec![Moments::default(); cells.width];
        let totals = vec![Moments::default(); cells.width + 1];
        Self { cells, radius, rows: 0..0, column_sums: columns, prefix_sums: totals }
    }

    fn centre_on(&mut self, row: usize) {
        let height = self.cells.extents.len();
        while self.rows.end < (row + self.radius + 1).min(height) {
            self.apply_row(self.rows.end, Moments::plus);
            self.rows.end += 1;
        }
        while self.rows.start < row.saturating_sub(self.radius) {
            self.apply_row(self.rows.start, Moments::minus);
            self.rows.start += 1;
        }
    }

    fn apply_row(&mut self, row: usize, combine: impl Fn(Moments, Moments) -> Moments) {
        let extent = self.cells.extents[row].clone();
        if extent.is_empty() {
            return;
        }
        let kept = &self.cells.brightness[row * self.cells.width..][extent.clone()];
        for (sum, &cell) in self.column_sums[extent].iter_mut().zip(kept) {
            *sum = combine(*sum, Moments::from_cell(cell));
        }
    }

    /// Computes the prefix sums that [`Self::window`] needs for `columns`.
    fn accumulate(&mut self, columns: &Range<usize>) {
        let start = columns.start.saturating_sub(self.radius);
        let end = (columns.end + self.radius).min(self.cells.width);
        let mut total = Moments::default();
        self.prefix_sums[start] = total;
        for (slot, &sum) in self.prefix_sums[start + 1..=end].iter_mut().zip(&self.column_sums[start..end]) {
            total = total.plus(sum);
            *slot = total;
        }
    }

    fn window(&self, column: usize) -> Moments {
        let start = column.saturating_sub(self.radius);
        let end = (column + self.radius + 1).min(self.cells.width);
        self.prefix_sums[end].minus(self.prefix_sums[start])
    }
}
