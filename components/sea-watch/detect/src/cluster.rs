use crate::Raster;
use crate::clutter::Scores;

/// Maximum number of targets in a report. If there are more, those with the highest SNR are kept.
pub const TARGETS_MAX: usize = 10_000;

/// A detected object: a group of adjacent pixels above the detection threshold.
#[derive(Clone, Debug, PartialEq)]
pub struct Target {
    /// First column of the bounding box.
    pub left: u32,
    /// First row of the bounding box.
    pub top: u32,
    /// Last column of the bounding box, inclusive.
    pub right: u32,
    /// Last row of the bounding box, inclusive.
    pub bottom: u32,
    /// Column of the centroid, weighted by the test statistic; 0.5 is the middle of the
    /// first pixel.
    pub column: f64,
    /// Row of the centroid.
    pub row: f64,
    /// Number of pixels above the detection threshold.
    pub pixels: u32,
    /// Highest test statistic of the target's pixels, in standard deviations above the surrounding water.
    pub snr: f32,
    /// Brightness of the brightest pixel, as the mean of its bands (0 to 255).
    pub peak: f32,
}

/// Groups the pixels above `threshold` into targets, ordered by their top row.
pub(crate) fn find_targets(raster: &Raster, scores: &Scores, threshold: f32) -> Vec<Target> {
    // The score of each alarm pixel that is not yet part of a target; 0 for all other pixels.
    let mut alarm = vec![0.0_f32; raster.brightness().len()];
    let alarms: Vec<(usize, f32)> = scores.iter().filter(|&(_, score)| score > threshold).collect();
    for &(pixel, score) in &alarms {
        alarm[pixel] = score;
    }
    let mut found = Vec::new();
    let mut stack = Vec::new();
    for &(first, score) in &alarms {
        if std::mem::take(&mut alarm[first]) == 0.0 {
            continue;
        }
        let mut group = TargetBuilder::default();
        stack.push((first, score));
        while let Some((pixel, score)) = stack.pop() {
            group.add(raster, pixel, score);
            for neighbour in neighbours(pixel, raster.width(), raster.height()) {
                let score = std::mem::take(&mut alarm[neighbour]);
                if score > 0.0 {
                    stack.push((neighbour, score));
                }
            }
        }
        found.push(group.build());
    }
    if found.len() > TARGETS_MAX {
        found.sort_by(|a, b| b.snr.total_cmp(&a.snr));
        found.truncate(TARGETS_MAX);
        found.sort_by_key(|target| (target.top, target.left));
    }
    found
}

fn neighbours(pixel: usize, width: usize, height: usize) -> impl Iterator<Item = usize> {
    let (column, row) = (pixel % width, pixel / width);
    let rows = row.saturating_sub(1)..=(row + 1).min(height - 1);
    rows.flat_map(move |row| {
        let columns = column.saturating_sub(1)..=(column + 1).min(width - 1);
        columns.map(move |column| row * width + column)
    })
}

#[derive(Default)]
struct TargetBuilder {
    bounds: Option<[u32; 4]>,
    weight: f64,
    weighted_position: (f64, f64),
    pixels: u32,
    snr: f32,
    peak: u16,
}

impl TargetBuilder {
    fn add(&mut self, raster: &Raster, pixel: usize, score: f32) {
        let (column, row) = ((pixel % raster.width()) as u32, (pixel / raster.width()) as u32);
        let [left, top, right, bottom] = self.bounds.unwrap_or([column, row, column, row]);
        self.bounds = Some([left.min(column), top.min(row), right.max(column), bottom.max(row)]);
        let weight = f64::from(score);
        self.weight += weight;
        self.weighted_position.0 += weight * (f64::from(column) + 0.5);
        self.weighted_position.1 += weight * (f64::from(row) + 0.5);
        self.pixels += 1;
        self.snr = self.snr.max(score);
        self.peak = self.peak.max(raster.brightness()[pixel]);
    }

    fn build(self) -> Target {
        let [left, top, right, bottom] = self.bounds.unwrap_or_default();
        Target {
            left,
            top,
            right,
            bottom,
            column: self.weighted_position.0 / self.weight,
            row: self.weighted_position.1 / self.weight,
            pixels: self.pixels,
            snr: self.snr,
            peak: f32::from(self.peak) / 3.0,
        }
    }
}
