use std::fmt::Write;

use crate::cluster::Target;
use crate::geo::{Georeference, LonLat};

/// The detection results for an image.
#[derive(Clone, Debug, PartialEq)]
pub struct Report {
    /// Image width in pixels.
    pub width: usize,
    /// Image height in pixels.
    pub height: usize,
    /// Geographic location of the image.
    pub georeference: Georeference,
    /// Configured false-alarm probability per pixel.
    pub pfa: f64,
    /// Test statistic above which a pixel raised an alarm.
    pub threshold: f32,
    /// Number of open-water pixels that were tested.
    pub tested: usize,
    /// Detected targets, ordered from top to bottom.
    pub targets: Vec<Target>,
}

/// Media type of [`Report::json`] for a georeferenced image (RFC 7946).
pub const GEOJSON: &str = "application/geo+json";
/// Media type of [`Report::json`] for an image that is not georeferenced.
pub const JSON: &str = "application/json";

/// Number of decimal places for degrees, which gives a precision of about one metre.
const DEGREE_DIGITS: usize = 5;

impl Report {
    /// Returns the media type of [`Report::json`].
    pub fn media_type(&self) -> &'static str {
        match self.georeference {
            Georeference::Known { .. } => GEOJSON,
            Georeference::None | Georeference::Unknown(_) => JSON,
        }
    }

    /// Serializes the report as GeoJSON with one polygon per target, or as plain JSON with pixel bounding
    /// boxes if the image is not georeferenced.
    pub fn json(&self) -> String {
        let mut json = String::with_capacity(512 + 512 * self.targets.len());
        match self.georeference {
            Georeference::Known { .. } => {
                json.push_str("{\"type\":\"FeatureCollection\",\"features\":[");
                self.write_targets(&mut json, |json, target| self.write_feature(json, target));
                json.push_str("],");
            }
            Georeference::None | Georeference::Unknown(_) => {
                json.push_str("{\"targets\":[");
                self.write_targets(&mut json, |json, target| {
                    json.push('{');
                    write_pixel_members(json, target);
                    json.push('}');
                });
                json.push_str("],");
            }
        }
        let _ = write!(
            json,
            "\"image\":{{\"width\":{},\"height\":{}}},\"pfa\":{:e},\"threshold\":{:.2},\
             \"waterPixels\":{},\"count\":{}",
            self.width,
            self.height,
            self.pfa,
            self.threshold,
            self.tested,
            self.targets.len()
        );
        if let Georeference::Unknown(reason) = &self.georeference {
            // The reasons come from this crate and contain nothing that needs escaping.
            let _ = write!(json, ",\"notGeoreferenced\":\"{reason}\"");
        }
        json.push_str("}\n");
        json
    }

    fn write_targets(&self, json: &mut String, write_item: impl Fn(&mut String, &Target)) {
        for (index, target) in self.targets.iter().enumerate() {
            if index > 0 {
                json.push(',');
            }
            write_item(json, target);
        }
    }

    fn write_feature(&self, json: &mut String, target: &Target) {
        let (left, top) = (f64::from(target.left), f64::from(target.top));
        let (right, bottom) = (f64::from(target.right) + 1.0, f64::from(target.bottom) + 1.0);
        // Counterclockwise with north up, as RFC 7946 requires.
        let corners = [(left, top), (left, bottom), (right, bottom), (right, top)];
        let places: Option<Vec<LonLat>> =
            corners.iter().map(|&(x, y)| self.georeference.lon_lat(x, y)).collect();
        json.push_str("{\"type\":\"Feature\",\"geometry\":");
        match places.as_deref() {
            Some(places @ [first, ..]) => {
                json.push_str("{\"type\":\"Polygon\",\"coordinates\":[[");
                for place in places.iter() {
                    write_position(json, place);
                    json.push(',');
                }
                // Close the ring by repeating its first position.
                write_position(json, first);
                json.push_str("]]}");
            }
            // The geotransform maps a corner to invalid coordinates.
            _ => json.push_str("null"),
        }
        json.push_str(",\"properties\":{");
        if let Some(place) = self.georeference.lon_lat(target.column, target.row) {
            json.push_str("\"centre\":");
            write_position(json, &place);
            json.push(',');
        }
        write_pixel_members(json, target);
        json.push_str("}}");
    }
}

fn write_position(json: &mut String, place: &LonLat) {
    json.push('[');
    write_decimal(json, place.longitude, DEGREE_DIGITS);
    json.push(',');
    write_decimal(json, place.latitude, DEGREE_DIGITS);
    json.push(']');
}

fn write_pixel_members(json: &mut String, target: &Target) {
    json.push_str("\"box\":[");
    write_decimal(json, target.left.into(), 0);
    for side in [target.top, target.right, target.bottom] {
        json.push(',');
        write_decimal(json, side.into(), 0);
    }
    json.push_str("],\"centroid\":[");
    write_decimal(json, target.column, 2);
    json.push(',');
    write_decimal(json, target.row, 2);
    json.push_str("],\"pixels\":");
    write_decimal(json, target.pixels.into(), 0);
    json.push_str(",\"snr\":");
    write_decimal(json, target.snr.into(), 1);
    json.push_str(",\"peak\":");
    write_decimal(json, target.peak.into(), 0);
}

/// Appends `value` with `digits` decimal places (at most nine). This is several times faster than `{:.5}`,
/// which rounds exactly, and a report contains thousands of numbers.
fn write_decimal(json: &mut String, value: f64, digits: usize) {
    let scale = 10_f64.powi(digits as i32);
    // A cast from a float saturates.
    let scaled = (value * scale).round() as i64;
    if scaled < 0 {
        json.push('-');
    }
    let mut buffer = [b'0'; 24];
    let mut rest = scaled.unsigned_abs();
    let mut start = buffer.len();
    while rest > 0 || buffer.len() - start <= digits {
        start -= 1;
        buffer[start] = b'0' + (rest % 10) as u8;
        rest /= 10;
    }
    let (whole, fraction) = buffer[start..].split_at(buffer.len() - start - digits);
    json.extend(whole.iter().map(|&digit| char::from(digit)));
    if digits > 0 {
        json.push('.');
        json.extend(fraction.iter().map(|&digit| char::from(digit)));
    }
}

#[cfg(test)]
mod tests;
