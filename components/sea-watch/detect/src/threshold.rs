//! Derives the detection threshold for a false-alarm rate from the tail of the image's own clutter.

use crate::clutter::Scores;
use crate::mask::Mask;

/// Score, in standard deviations, above which a pixel counts as an object rather than clutter.
const OUTLIER_SCORE: f32 = 8.0;
/// Score, in standard deviations, below which a pixel counts as cloud shadow.
const SHADOW_SCORE: f32 = -5.0;
/// Distance in pixels around an object or shadow within which water is excluded from the sample.
const MARGIN: usize = 5;

/// Returns, for each score, whether its pixel is open water with no outlier nearby.
pub(crate) fn empty_water(scores: &Scores, mask: &Mask) -> Vec<bool> {
    let Scores { width, height, .. } = *scores;
    let mut near_outlier = vec![false; mask.clear_water.len()];
    for (pixel, score) in scores.iter() {
        if !(SHADOW_SCORE..=OUTLIER_SCORE).contains(&score) || !mask.clear_water[pixel] {
            let (column, row) = (pixel % width, pixel / width);
            let start = column.saturating_sub(MARGIN);
            let end = (column + MARGIN + 1).min(width);
            for row in row.saturating_sub(MARGIN)..(row + MARGIN + 1).min(height) {
                near_outlier[row * width + start..row * width + end].fill(true);
            }
        }
    }
    scores.pixels.iter().map(|&pixel| !near_outlier[pixel as usize]).collect()
}

/// Upper-tail probabilities of the quantiles to which the tail is fitted.
const TAIL_PROBABILITIES: [f64; 9] = [0.1, 0.05, 0.02, 0.01, 0.005, 0.002, 0.001, 0.0005, 0.0002];
/// Minimum number of samples above a quantile for it to be used in the fit.
const SAMPLES_MIN: f64 = 20.0;
/// Number of histogram bins per standard deviation. The histogram covers `HISTOGRAM_DEVIATIONS` of them.
const BINS_PER_DEVIATION: usize = 64;
const HISTOGRAM_DEVIATIONS: usize = 16;

/// A model of the clutter's bright tail: the test statistic as a quadratic in the normal quantile z.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Tail {
    /// Coefficients of 1, z and z².
    pub coefficients: [f64; 3],
    /// Number of empty-water pixels from which the tail was measured.
    pub samples: usize,
}

impl Tail {
    /// Coefficients of the normal distribution, used when there is too little water to measure the tail.
    const NORMAL: [f64; 3] = [0.0, 1.0, 0.0];

    pub(crate) fn measure(scores: &Scores, empty: &[bool]) -> Self {
        let mut histogram = vec![0_u32; BINS_PER_DEVIATION * HISTOGRAM_DEVIATIONS];
        let mut samples = 0_usize;
        for (&score, _) in scores.values.iter().zip(empty).filter(|(_, empty)| **empty) {
            samples += 1;
            if score > 0.0 {
                // A cast from a float saturates.
                let bin = (score * BINS_PER_DEVIATION as f32) as usize;
                histogram[bin.min(BINS_PER_DEVIATION * HISTOGRAM_DEVIATIONS - 1)] += 1;
            }
        }
        let points: Vec<(f64, f64)> = TAIL_PROBABILITIES
            .iter()
            .filter(|&&fraction| fraction * samples as f64 >= SAMPLES_MIN)
            .map(|&fraction| (normal_quantile(fraction), quantile(&histogram, fraction * samples as f64)))
            .collect();
        Self { coefficients: fit(&points), samples }
    }

    /// Returns the test statistic that empty water exceeds with probability `pfa`.
    pub fn threshold(&self, pfa: f64) -> f64 {
        let z = normal_quantile(pfa);
        let [constant, linear, square] = self.coefficients;
        constant + z * (linear + z * square)
    }
}

/// Returns the score that `above` samples of the histogram exceed, interpolated within its bin.
fn quantile(histogram: &[u32], above: f64) -> f64 {
    let mut counted = 0.0;
    for (bin, &count) in histogram.iter().enumerate().rev() {
        let count = f64::from(count);
        if counted + count >= above {
            let within = if count > 0.0 { (above - counted) / count } else { 0.0 };
            return (bin as f64 + 1.0 - within) / BINS_PER_DEVIATION as f64;
        }
        counted += count;
    }
    0.0
}

/// Fits a quadratic by least squares, falling back to a line if the z² coefficient is negative. A tail that
/// looks lighter than a Gaussian's is treated as Gaussian, because the sample is too small to support that
/// conclusion.
fn fit(points: &[(f64, f64)]) -> [f64; 3] {
    if points.len() < 3 {
        return Tail::NORMAL;
    }
    let quadratic = quadratic_fit(points);
    match quadratic {
        Some(fit) if fit[2] >= 0.0 => fit,
        _ => line_fit(points),
    }
}

fn line_fit(points: &[(f64, f64)]) -> [f64; 3] {
    let n = points.len() as f64;
    let mean = |coordinate: fn(&(f64, f64)) -> f64| points.iter().map(coordinate).sum::<f64>() / n;
    let (z, t) = (mean(|p| p.0), mean(|p| p.1));
    let covariance: f64 = points.iter().map(|p| (p.0 - z) * (p.1 - t)).sum();
    let variance: f64 = points.iter().map(|p| (p.0 - z) * (p.0 - z)).sum();
    let slope = covariance / variance;
    [t - slope * z, slope, 0.0]
}

/// Fits a quadratic by solving the normal equations with Cramer's rule.
fn quadratic_fit(points: &[(f64, f64)]) -> Option<[f64; 3]> {
    let sum = |power: i32| points.iter().map(|p| p.0.powi(power)).sum::<f64>();
    let right = |power: i32| points.iter().map(|p| p.1 * p.0.powi(power)).sum::<f64>();
    let columns = [[sum(0), sum(1), sum(2)], [sum(1), sum(2), sum(3)], [sum(2), sum(3), sum(4)]];
    let right = [right(0), right(1), right(2)];
    let whole = determinant(columns);
    if whole.abs() < 1e-9 {
        return None;
    }
    let mut fit = [0.0; 3];
    for (index, coefficient) in fit.iter_mut().enumerate() {
        let mut replaced = columns;
        replaced[index] = right;
        *coefficient = determinant(replaced) / whole;
    }
    Some(fit)
}

fn determinant([a, b, c]: [[f64; 3]; 3]) -> f64 {
    a[0] * (b[1] * c[2] - b[2] * c[1]) - b[0] * (a[1] * c[2] - a[2] * c[1])
        + c[0] * (a[1] * b[2] - a[2] * b[1])
}

/// Returns the standard normal quantile with upper-tail probability `above`. Uses Abramowitz & Stegun
/// 26.2.23, whose error is below 4.5 × 10⁻⁴.
fn normal_quantile(above: f64) -> f64 {
    let t = (-2.0 * above.ln()).sqrt();
    let numerator = 2.515_517 + t * (0.802_853 + t * 0.010_328);
    let denominator = 1.0 + t * (1.432_788 + t * (0.189_269 + t * 0.001_308));
    t - numerator / denominator
}
