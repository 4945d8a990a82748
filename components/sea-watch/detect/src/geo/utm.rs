use super::LonLat;

/// One zone of the Universal Transverse Mercator projection on WGS 84.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Utm {
    zone: u8,
    south: bool,
}

const SEMI_MAJOR_AXIS_M: f64 = 6_378_137.0;
const FLATTENING: f64 = 1.0 / 298.257_223_563;
const SCALE: f64 = 0.9996;
const FALSE_EASTING_M: f64 = 500_000.0;
const FALSE_NORTHING_SOUTH_M: f64 = 10_000_000.0;
/// Upper bound on the distance of any valid coordinate from the zone's origin.
const OFFSET_M_MAX: f64 = 20_000_000.0;

impl Utm {
    /// Returns the zone for an EPSG code: 32601 to 32660 in the north, 32701 to 32760 in the south.
    pub(crate) fn from_epsg(code: u16) -> Option<Self> {
        let (south, zone) = match code {
            32601..=32660 => (false, code - 32600),
            32701..=32760 => (true, code - 32700),
            _ => return None,
        };
        Some(Self { zone: u8::try_from(zone).ok()?, south })
    }

    /// Converts UTM coordinates to longitude and latitude. Uses Krüger's series in the third flattening n, to
    /// third order (Krüger 1912; Karney 2011, "Transverse Mercator with an accuracy of a few nanometers").
    /// The truncation error, of order n⁴, is under a millimetre inside a zone.
    pub(crate) fn lon_lat(self, easting: f64, northing: f64) -> LonLat {
        const N: f64 = FLATTENING / (2.0 - FLATTENING);
        const N2: f64 = N * N;
        const N3: f64 = N2 * N;
        const UNIT_M: f64 = SCALE * SEMI_MAJOR_AXIS_M / (1.0 + N) * (1.0 + N2 / 4.0 + N2 * N2 / 64.0);
        const BETA: [f64; 3] =
            [N / 2.0 - 2.0 / 3.0 * N2 + 37.0 / 96.0 * N3, N2 / 48.0 + N3 / 15.0, 17.0 / 480.0 * N3];
        const DELTA: [f64; 3] =
            [2.0 * N - 2.0 / 3.0 * N2 - 2.0 * N3, 7.0 / 3.0 * N2 - 8.0 / 5.0 * N3, 56.0 / 15.0 * N3];
        let false_northing = if self.south { FALSE_NORTHING_SOUTH_M } else { 0.0 };
        let xi = (northing - false_northing).clamp(-OFFSET_M_MAX, OFFSET_M_MAX) / UNIT_M;
        let eta = (easting - FALSE_EASTING_M).clamp(-OFFSET_M_MAX, OFFSET_M_MAX) / UNIT_M;
        let correction = sine_series((xi, eta), BETA);
        let (xi, eta) = (xi - correction.0, eta - correction.1);
        let (sinh, cosh) = sinh_cosh(eta);
        let (sin, cos) = xi.sin_cos();
        let conformal_latitude = (sin / cosh).clamp(-1.0, 1.0).asin();
        let latitude = conformal_latitude + sine_series((conformal_latitude, 0.0), DELTA).0;
        let centre = f64::from(self.zone) * 6.0 - 183.0;
        LonLat { longitude: centre + sinh.atan2(cos).to_degrees(), latitude: latitude.to_degrees() }
    }
}

/// Returns the sum of aⱼ·sin(2jζ) for a complex ζ, computing the multiple angles with the addition formulas.
fn sine_series((real, imaginary): (f64, f64), coefficients: [f64; 3]) -> (f64, f64) {
    let (sin, cos) = (2.0 * real).sin_cos();
    let (sinh, cosh) = sinh_cosh(2.0 * imaginary);
    let first = ((sin * cosh, cos * sinh), (cos * cosh, -sin * sinh));
    let (mut sine, mut cosine) = first;
    let mut total = (0.0, 0.0);
    for coefficient in coefficients {
        total = sum(total, (coefficient * sine.0, coefficient * sine.1));
        (sine, cosine) = (
            sum(product(sine, first.1), product(cosine, first.0)),
            difference(product(cosine, first.1), product(sine, first.0)),
        );
    }
    total
}

/// Returns the hyperbolic sine and cosine.
fn sinh_cosh(value: f64) -> (f64, f64) {
    let (up, down) = (value.exp(), (-value).exp());
    ((up - down) / 2.0, (up + down) / 2.0)
}

fn product(a: (f64, f64), b: (f64, f64)) -> (f64, f64) {
    (a.0 * b.0 - a.1 * b.1, a.0 * b.1 + a.1 * b.0)
}

fn sum(a: (f64, f64), b: (f64, f64)) -> (f64, f64) {
    (a.0 + b.0, a.1 + b.1)
}

fn difference(a: (f64, f64), b: (f64, f64)) -> (f64, f64) {
    (a.0 - b.0, a.1 - b.1)
}

#[cfg(test)]
mod tests;
