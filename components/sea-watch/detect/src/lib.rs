//! A constant false alarm rate (CFAR) detector for bright targets on open water.
//!
//! [`detect`] takes an encoded image (GeoTIFF or PNG, 8 or 16 bits, grey or RGB) and returns the compact
//! objects that stand out from open water. Their bounding boxes are given in pixels, and also in longitude
//! and latitude (WGS 84) if the image is georeferenced. [`Report::json`] returns GeoJSON (RFC 7946) in that
//! case, and plain JSON otherwise.
//!
//! ```
//! use sea_watch_detect::{Settings, detect};
//!
//! let error = detect(b"GIF89a", &Settings::default()).unwrap_err();
//! assert_eq!(error.to_string(), "this is neither a TIFF nor a PNG image: send one of these");
//! ```
//!
//! # Method
//!
//! 1. **Open water** ([`Settings::water_max`]): deep water is dark in every band. A region that is brighter
//!    in any band and covers more than [`Settings::target_pixels_max`] connected pixels is land, surf,
//!    shallows or cloud. Such regions, and pixels outside the scene (all bands 0), are masked with a margin
//!    of the guard window. Smaller bright blobs may be targets and are not masked. A pixel is not tested if
//!    less than half of its training window is clear water, which excludes cloud fields, coasts and straits.
//! 2. **Clutter** (censored cell averaging, after Finn & Johnson 1968): the detector computes the mean and
//!    standard deviation of the brightness (the sum of the bands) in a square ring of training cells around a
//!    guard window. Cells far from the median of their tile of 16 × 16 pixels are censored first, because
//!    neighbouring targets and cloud debris in the ring would hide targets (the ordered-statistic idea of
//!    Rohling 1983). The test statistic is (brightness − mean) divided by the standard deviation.
//! 3. **Threshold** ([`threshold`]): sums of optical noise are nearly normal, but the deviation varies within
//!    a window, haze skews the bright side, and samples are integers. The bright tail is therefore heavier
//!    than a Gaussian's, and a threshold from a normal table gives several times the configured false-alarm
//!    rate. Instead, the tail is measured on the image itself. Quantiles of the statistic over empty water
//!    are fitted with a quadratic in the normal quantile (the form of Cornish & Fisher 1938), which is
//!    straight for a Gaussian and curved for skewed or exponential tails. The fit is evaluated at the
//!    configured rate. Water near any outlier is excluded from the sample, so that targets do not bias the
//!    estimate.
//! 4. **Targets**: adjacent alarm pixels, including diagonal neighbours, form one target.
//!
//! The detector responds only to brightness, so it cannot distinguish a ship from a cloud of the same size.
//!
//! Sources: H. M. Finn and R. S. Johnson, "Adaptive detection mode with threshold control as a function of
//! spatially sampled clutter-level estimates", RCA Review 29 (1968); H. Rohling, "Radar CFAR thresholding in
//! clutter and multiple target situations", IEEE Trans. AES-19 (1983); E. A. Cornish and R. A. Fisher,
//! "Moments and cumulants in the specification of distributions", Revue de l'Institut International de
//! Statistique 5 (1938).

mod cluster;
mod clutter;
mod decode;
mod geo;
mod mask;
mod raster;
mod report;
mod settings;
pub mod threshold;

pub use cluster::{TARGETS_MAX, Target};
pub use decode::{DecodeError, PIXELS_MAX, SIDE_MAX, decode};
pub use geo::utm::Utm;
pub use geo::{Georeference, LonLat, Projection};
pub use raster::Raster;
pub use report::{GEOJSON, JSON, Report};
pub use settings::{Settings, SettingsError};

use clutter::Scores;
use threshold::Tail;

/// An error returned by [`detect`].
#[derive(Debug, thiserror::Error)]
pub enum DetectError {
    /// The image could not be decoded.
    #[error(transparent)]
    Image(#[from] DecodeError),
    /// The settings are inconsistent or out of range.
    #[error(transparent)]
    Settings(#[from] SettingsError),
}

/// Decodes an image and detects the targets in it.
pub fn detect(image: &[u8], settings: &Settings) -> Result<Report, DetectError> {
    settings.check()?;
    let (raster, georeference) = decode(image)?;
    let analysis = analyse(&raster, settings)?;
    Ok(Report {
        width: raster.width(),
        height: raster.height(),
        georeference,
        pfa: settings.pfa,
        threshold: analysis.threshold,
        tested: analysis.tested,
        targets: cluster::find_targets(&raster, &analysis.scores, analysis.threshold),
    })
}

/// Per-pixel results from which [`detect`] selects targets. Also used to measure the detector's quality.
pub struct Analysis {
    scores: Scores,
    empty_water: Vec<bool>,
    /// Measured bright tail of the clutter distribution.
    pub tail: Tail,
    /// Test statistic above which a pixel raises an alarm.
    pub threshold: f32,
    /// Number of open-water pixels that were tested.
    pub tested: usize,
}

impl Analysis {
    /// Returns the test statistic of a pixel, or `None` if the pixel is not open water.
    pub fn score(&self, column: usize, row: usize) -> Option<f32> {
        Some(self.scores.values[self.scores.position(column, row)?])
    }

    /// Returns whether a pixel is open water with no outlier nearby.
    pub fn is_empty_water(&self, column: usize, row: usize) -> bool {
        self.scores.position(column, row).is_some_and(|position| self.empty_water[position])
    }
}

/// Scores every open-water pixel and computes the detection threshold.
pub fn analyse(raster: &Raster, settings: &Settings) -> Result<Analysis, SettingsError> {
    settings.check()?;
    let mask = mask::open_water(raster, settings);
    let scores = clutter::compute_scores(raster, &mask, settings);
    let empty = threshold::empty_water(&scores, &mask);
    let tail = Tail::measure(&scores, &empty);
    Ok(Analysis {
        threshold: tail.threshold(settings.pfa) as f32,
        tested: scores.values.len(),
        scores,
        empty_water: empty,
        tail,
    })
}
