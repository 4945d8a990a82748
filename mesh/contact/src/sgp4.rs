//! The SGP4 propagator for near-Earth satellites (periods below 225 minutes). It follows Hoots and Roehrich,
//! "Spacetrack Report 3", and Vallado et al., "Revisiting Spacetrack Report 3", AIAA 2006-6753, and uses the
//! WGS-72 constants with which element sets are generated. Most local variables are named as in the report.
//!
//! The `sgp4` crate is used only as the reference in tests. Its `libm` feature calls `num_traits::Float`,
//! which switches to the platform's trigonometry as soon as any crate in the build enables `num-traits/std`.
//! Many crates do, and results would then differ between machines.

use crate::{Elements, Vec3};
use orbweave_model::Wall;
use std::f64::consts::TAU;
use std::time::Duration;
use thiserror::Error;

const EARTH_MU_KM3_PER_S2: f64 = 398_600.8;
const EARTH_RADIUS_KM: f64 = 6_378.135;
const HARMONIC_J2: f64 = 0.001_082_616;
const HARMONIC_J3: f64 = -0.000_002_538_81;
const HARMONIC_J4: f64 = -0.000_001_655_97;
const J3_TO_J2_RATIO: f64 = HARMONIC_J3 / HARMONIC_J2;
const TWO_THIRDS: f64 = 2.0 / 3.0;
/// Shortest orbital period, in minutes, that needs the deep-space model (SDP4), because lunar and solar
/// perturbations become significant.
const DEEP_SPACE_PERIOD_MINUTES: f64 = 225.0;
/// Maximum time before or after the epoch for which elements are propagated: ten years.
const PROPAGATION_MINUTES_MAX: f64 = 10.0 * 365.25 * 1_440.0;
const KEPLER_ITERATIONS_MAX: u32 = 10;
const KEPLER_TOLERANCE_RAD: f64 = 1e-12;

/// An SGP4 propagator: coefficients derived once from a satellite's elements, from which positions are
/// computed.
#[derive(Debug, Clone, PartialEq)]
pub struct Propagator {
    epoch_ns: i128,
    bstar_drag_term: f64,
    eccentricity: f64,
    inclination_rad: f64,
    sin_inclination: f64,
    cos_inclination: f64,
    ascending_node_rad: f64,
    argument_of_perigee_rad: f64,
    mean_anomaly_rad: f64,
    /// Brouwer mean motion, in radians per minute.
    mean_motion_rad_per_min: f64,
    /// Semi-major axis at the epoch, in Earth radii.
    semi_major_axis: f64,
    three_cos_sq_inclination_minus_one: f64,
    sin_sq_inclination: f64,
    seven_cos_sq_inclination_minus_one: f64,
    drag_coeff_c1: f64,
    drag_coeff_c4: f64,
    mean_anomaly_rate: f64,
    argument_of_perigee_rate: f64,
    ascending_node_rate: f64,
    ascending_node_drag_coeff: f64,
    mean_anomaly_t2_coeff: f64,
    long_period_longitude_coeff: f64,
    long_period_eccentricity_coeff: f64,
    /// Higher-order drag terms. `None` for a perigee below 220 km, where the SGP4 model omits them.
    higher_order_drag: Option<HigherOrderDragTerms>,
}

/// The higher-order drag terms of SGP4.
#[derive(Debug, Clone, PartialEq)]
struct HigherOrderDragTerms {
    drag_parameter_eta: f64,
    perigee_drag_coeff: f64,
    mean_anomaly_drag_coeff: f64,
    mean_anomaly_drag_at_epoch: f64,
    sin_mean_anomaly: f64,
    drag_coeff_c5: f64,
    axis_decay_t2_coeff: f64,
    axis_decay_t3_coeff: f64,
    axis_decay_t4_coeff: f64,
    mean_anomaly_t3_coeff: f64,
    mean_anomaly_t4_coeff: f64,
    mean_anomaly_t5_coeff: f64,
}

impl Propagator {
    /// Creates a propagator from orbital elements.
    pub fn new(elements: &Elements) -> Result<Self, PropagatorError> {
        let ecc = elements.eccentricity;
        let inclination = elements.inclination_deg.to_radians();
        let perigee = elements.perigee_deg.to_radians();
        let anomaly = elements.mean_anomaly_deg.to_radians();
        let kozai = elements.mean_motion * TAU / 1_440.0;
        let all_finite =
            [inclination, perigee, anomaly, elements.node_deg, elements.bstar].iter().all(|x| x.is_finite());
        if !(all_finite && (0.0..1.0).contains(&ecc) && kozai.is_finite() && kozai > 0.0) {
            return Err(PropagatorError::Elements);
        }

        let (sin_i, cos_i) = (libm::sin(inclination), libm::cos(inclination));
        let cos_i2 = cos_i * cos_i;
        let omeosq = 1.0 - ecc * ecc;
        let rteosq = omeosq.sqrt();
        let motion = kozai_to_brouwer_mean_motion(kozai, cos_i2, rteosq * omeosq);
        if !(motion.is_finite() && motion > 0.0) {
            return Err(PropagatorError::Elements);
        }
        let period_min = TAU / motion;
        if period_min >= DEEP_SPACE_PERIOD_MINUTES {
            return Err(PropagatorError::DeepSpace { period_min: period_min as u32 });
        }

        let axis = libm::pow(sqrt_gravitational_parameter() / motion, TWO_THIRDS);
        let po = axis * omeosq;
        let posq = po * po;
        let con42 = 1.0 - 5.0 * cos_i2;
        let con41 = -con42 - cos_i2 - cos_i2;
        let rp = axis * (1.0 - ecc);
        // Some published test cases start with a perigee below ground, so reject only an apogee below ground.
        if axis * (1.0 + ecc) < 1.0 {
            return Err(PropagatorError::Elements);
        }

        let (sfour, qzms24) = atmospheric_density_parameters(rp);
        let tsi = 1.0 / (axis - sfour);
        let eta = axis * ecc * tsi;
        let etasq = eta * eta;
        let eeta = ecc * eta;
        let psisq = (1.0 - etasq).abs();
        let coef = qzms24 * tsi * tsi * tsi * tsi;
        let coef1 = coef / (psisq * psisq * psisq * psisq.sqrt());
        let cc2 = coef1
            * motion
            * (axis * (1.0 + 1.5 * etasq + eeta * (4.0 + etasq))
                + 0.375 * HARMONIC_J2 * tsi / psisq * con41 * (8.0 + 3.0 * etasq * (8.0 + etasq)));
        let cc1 = elements.bstar * cc2;
        let x1mth2 = 1.0 - cos_i2;
        let cc4 = 2.0
            * motion
            * coef1
            * axis
            * omeosq
            * (eta * (2.0 + 0.5 * etasq) + ecc * (0.5 + 2.0 * etasq)
                - HARMONIC_J2 * tsi / (axis * psisq)
                    * (-3.0 * con41 * (1.0 - 2.0 * eeta + etasq * (1.5 - 0.5 * eeta))
                        + 0.75 * x1mth2 * (2.0 * etasq - eeta * (1.0 + etasq)) * libm::cos(2.0 * perigee)));

        let cos_i4 = cos_i2 * cos_i2;
        let temp1 = 1.5 * HARMONIC_J2 / posq * motion;
        let temp2 = 0.5 * temp1 * HARMONIC_J2 / posq;
        let temp3 = -0.468_75 * HARMONIC_J4 / posq / posq * motion;
        let xhdot1 = -temp1 * cos_i;
        // A retrograde equatorial orbit would divide by zero.
        let one_plus_cos = if (cos_i + 1.0).abs() > 1.5e-12 { 1.0 + cos_i } else { 1.5e-12 };

        let delmo_root = 1.0 + eta * libm::cos(anomaly);
        let drag = (rp >= 220.0 / EARTH_RADIUS_KM + 1.0).then(|| {
            let eccentric = ecc > 1e-4;
            let cc3 = if eccentric { -2.0 * coef * tsi * J3_TO_J2_RATIO * motion * sin_i / ecc } else { 0.0 };
            let cc1sq = cc1 * cc1;
            let d2 = 4.0 * axis * tsi * cc1sq;
            let temp = d2 * tsi * cc1 / 3.0;
            let d3 = (17.0 * axis + sfour) * temp;
            let d4 = 0.5 * temp * axis * tsi * (221.0 * axis + 31.0 * sfour) * cc1;
            HigherOrderDragTerms {
                drag_parameter_eta: eta,
                perigee_drag_coeff: elements.bstar * cc3 * libm::cos(perigee),
                mean_anomaly_drag_coeff: if eccentric {
                    -TWO_THIRDS * coef * elements.bstar / eeta
                } else {
                    0.0
                },
                mean_anomaly_drag_at_epoch: delmo_root * delmo_root * delmo_root,
                sin_mean_anomaly: libm::sin(anomaly),
                drag_coeff_c5: 2.0 * coef1 * axis * omeosq * (1.0 + 2.75 * (etasq + eeta) + eeta * etasq),
                axis_decay_t2_coeff: d2,
                axis_decay_t3_coeff: d3,
                axis_decay_t4_coeff: d4,
                mean_anomaly_t3_coeff: d2 + 2.0 * cc1sq,
                mean_anomaly_t4_coeff: 0.25 * (3.0 * d3 + cc1 * (12.0 * d2 + 10.0 * cc1sq)),
                mean_anomaly_t5_coeff: 0.2
                    * (3.0 * d4 + 12.0 * cc1 * d3 + 6.0 * d2 * d2 + 15.0 * cc1sq * (2.0 * d2 + cc1sq)),
            }
        });

        Ok(Self {
            epoch_ns: elements.epoch_ns,
            bstar_drag_term: elements.bstar,
            eccentricity: ecc,
            inclination_rad: inclination,
            sin_inclination: sin_i,
            cos_inclination: cos_i,
            ascending_node_rad: elements.node_deg.to_radians(),
            argument_of_perigee_rad: perigee,
            mean_anomaly_rad: anomaly,
            mean_motion_rad_per_min: motion,
            semi_major_axis: axis,
            three_cos_sq_inclination_minus_one: con41,
            sin_sq_inclination: x1mth2,
            seven_cos_sq_inclination_minus_one: 7.0 * cos_i2 - 1.0,
            drag_coeff_c1: cc1,
            drag_coeff_c4: cc4,
            mean_anomaly_rate: motion
                + 0.5 * temp1 * rteosq * con41
                + 0.0625 * temp2 * rteosq * (13.0 - 78.0 * cos_i2 + 137.0 * cos_i4),
            argument_of_perigee_rate: -0.5 * temp1 * con42
                + 0.0625 * temp2 * (7.0 - 114.0 * cos_i2 + 395.0 * cos_i4)
                + temp3 * (3.0 - 36.0 * cos_i2 + 49.0 * cos_i4),
            ascending_node_rate: xhdot1
                + (0.5 * temp2 * (4.0 - 19.0 * cos_i2) + 2.0 * temp3 * (3.0 - 7.0 * cos_i2)) * cos_i,
            ascending_node_drag_coeff: 3.5 * omeosq * xhdot1 * cc1,
            mean_anomaly_t2_coeff: 1.5 * cc1,
            long_period_longitude_coeff: -0.25 * J3_TO_J2_RATIO * sin_i * (3.0 + 5.0 * cos_i) / one_plus_cos,
            long_period_eccentricity_coeff: -0.5 * J3_TO_J2_RATIO * sin_i,
            higher_order_drag: drag,
        })
    }

    /// Returns the epoch of the elements.
    pub fn epoch(&self) -> Wall {
        Wall(u64::try_from(self.epoch_ns / 1_000_000).unwrap_or(0))
    }

    /// Returns the orbital period, derived from the mean motion.
    pub fn period(&self) -> Duration {
        Duration::try_from_secs_f64(TAU / self.mean_motion_rad_per_min * 60.0).unwrap_or(Duration::MAX)
    }

    /// Returns the position at a wall time, in the inertial frame (true equator, mean equinox).
    pub fn inertial(&self, wall: Wall) -> Result<Vec3, PropagatorError> {
        let since_ns = i128::from(wall.0) * 1_000_000 - self.epoch_ns;
        self.after(since_ns as f64 / 60e9)
    }

    /// Returns the inertial position `t` minutes after the epoch. `t` may be negative.
    pub fn after(&self, t: f64) -> Result<Vec3, PropagatorError> {
        if t.is_nan() || t.abs() > PROPAGATION_MINUTES_MAX {
            return Err(PropagatorError::TooFar);
        }
        let secular = self.apply_long_term_gravity_and_drag(t)?;
        self.apply_periodic_perturbations(secular)
    }

    /// Applies the secular (long-term) effects of gravity and drag.
    fn apply_long_term_gravity_and_drag(&self, t: f64) -> Result<SecularElements, PropagatorError> {
        let t2 = t * t;
        let drifted = self.mean_anomaly_rad + self.mean_anomaly_rate * t;
        let mut anomaly = drifted;
        let mut perigee = self.argument_of_perigee_rad + self.argument_of_perigee_rate * t;
        let node =
            self.ascending_node_rad + self.ascending_node_rate * t + self.ascending_node_drag_coeff * t2;
        let mut axis_factor = 1.0 - self.drag_coeff_c1 * t;
        let mut eccentricity_decay = self.bstar_drag_term * self.drag_coeff_c4 * t;
        let mut anomaly_correction = self.mean_anomaly_t2_coeff * t2;
        if let Some(drag) = &self.higher_order_drag {
            let root = 1.0 + drag.drag_parameter_eta * libm::cos(drifted);
            let shift = drag.perigee_drag_coeff * t
                + drag.mean_anomaly_drag_coeff * (root * root * root - drag.mean_anomaly_drag_at_epoch);
            anomaly += shift;
            perigee -= shift;
            let (t3, t4) = (t2 * t, t2 * t2);
            axis_factor = axis_factor
                - drag.axis_decay_t2_coeff * t2
                - drag.axis_decay_t3_coeff * t3
                - drag.axis_decay_t4_coeff * t4;
            eccentricity_decay +=
                self.bstar_drag_term * drag.drag_coeff_c5 * (libm::sin(anomaly) - drag.sin_mean_anomaly);
            anomaly_correction = anomaly_correction
                + drag.mean_anomaly_t3_coeff * t3
                + t4 * (drag.mean_anomaly_t4_coeff + t * drag.mean_anomaly_t5_coeff);
        }
        let eccentricity = self.eccentricity - eccentricity_decay;
        if !(-0.001..1.0).contains(&eccentricity) {
            return Err(PropagatorError::Decayed);
        }
        anomaly += self.mean_motion_rad_per_min * anomaly_correction;
        Ok(SecularElements {
            semi_major_axis: self.semi_major_axis * axis_factor * axis_factor,
            eccentricity: eccentricity.max(1e-6),
            mean_anomaly_rad: anomaly % TAU,
            argument_of_perigee_rad: perigee % TAU,
            ascending_node_rad: node % TAU,
        })
    }

    /// Applies the periodic perturbations and returns the resulting position.
    fn apply_periodic_perturbations(&self, s: SecularElements) -> Result<Vec3, PropagatorError> {
        let inverse = 1.0 / (s.semi_major_axis * (1.0 - s.eccentricity * s.eccentricity));
        let axn = s.eccentricity * libm::cos(s.argument_of_perigee_rad);
        let ayn = s.eccentricity * libm::sin(s.argument_of_perigee_rad)
            + inverse * self.long_period_eccentricity_coeff;
        let u = (s.mean_anomaly_rad
            + s.argument_of_perigee_rad
            + inverse * self.long_period_longitude_coeff * axn)
            % TAU;
        let (sin_e, cos_e) = solve_kepler(u, axn, ayn);

        let ecose = axn * cos_e + ayn * sin_e;
        let esine = axn * sin_e - ayn * cos_e;
        let el2 = axn * axn + ayn * ayn;
        let pl = s.semi_major_axis * (1.0 - el2);
        if pl.is_nan() || pl <= 0.0 {
            return Err(PropagatorError::Decayed);
        }
        let rl = s.semi_major_axis * (1.0 - ecose);
        let betal = (1.0 - el2).sqrt();
        let temp = esine / (1.0 + betal);
        let sin_u = s.semi_major_axis / rl * (sin_e - ayn - axn * temp);
        let cos_u = s.semi_major_axis / rl * (cos_e - axn + ayn * temp);
        let sin_2u = (cos_u + cos_u) * sin_u;
        let cos_2u = 1.0 - 2.0 * sin_u * sin_u;
        let temp1 = 0.5 * HARMONIC_J2 / pl;
        let temp2 = temp1 / pl;

        let radius = rl * (1.0 - 1.5 * temp2 * betal * self.three_cos_sq_inclination_minus_one)
            + 0.5 * temp1 * self.sin_sq_inclination * cos_2u;
        if radius.is_nan() || radius < 1.0 {
            return Err(PropagatorError::Decayed);
        }
        let latitude =
            libm::atan2(sin_u, cos_u) - 0.25 * temp2 * self.seven_cos_sq_inclination_minus_one * sin_2u;
        let node = s.ascending_node_rad + 1.5 * temp2 * self.cos_inclination * sin_2u;
        let inclination =
            self.inclination_rad + 1.5 * temp2 * self.cos_inclination * self.sin_inclination * cos_2u;

        let (sin_l, cos_l) = (libm::sin(latitude), libm::cos(latitude));
        let (sin_n, cos_n) = (libm::sin(node), libm::cos(node));
        let (sin_i, cos_i) = (libm::sin(inclination), libm::cos(inclination));
        let km = radius * EARTH_RADIUS_KM;
        Ok(Vec3 {
            x: km * (cos_n * cos_l - sin_n * cos_i * sin_l),
            y: km * (sin_n * cos_l + cos_n * cos_i * sin_l),
            z: km * sin_i * sin_l,
        })
    }
}

struct SecularElements {
    semi_major_axis: f64,
    eccentricity: f64,
    mean_anomaly_rad: f64,
    argument_of_perigee_rad: f64,
    ascending_node_rad: f64,
}

/// Returns the square root of the gravitational parameter, in units of Earth radii and minutes.
fn sqrt_gravitational_parameter() -> f64 {
    60.0 / (EARTH_RADIUS_KM * EARTH_RADIUS_KM * EARTH_RADIUS_KM / EARTH_MU_KM3_PER_S2).sqrt()
}

/// Converts the Kozai mean motion of an element set to the Brouwer mean motion that SGP4 uses.
fn kozai_to_brouwer_mean_motion(kozai: f64, cos_i2: f64, omeosq_three_halves: f64) -> f64 {
    let ak = libm::pow(sqrt_gravitational_parameter() / kozai, TWO_THIRDS);
    let d1 = 0.75 * HARMONIC_J2 * (3.0 * cos_i2 - 1.0) / omeosq_three_halves;
    let del = d1 / (ak * ak);
    let adel = ak * (1.0 - del * del - del * (1.0 / 3.0 + 134.0 * del * del / 81.0));
    kozai / (1.0 + d1 / (adel * adel))
}

/// Returns the two atmospheric density parameters for a perigee radius in Earth radii.
fn atmospheric_density_parameters(perigee_radius: f64) -> (f64, f64) {
    let perigee_km = (perigee_radius - 1.0) * EARTH_RADIUS_KM;
    let s_km = if perigee_km < 98.0 {
        20.0
    } else if perigee_km < 156.0 {
        perigee_km - 78.0
    } else {
        78.0
    };
    let q = (120.0 - s_km) / EARTH_RADIUS_KM;
    (s_km / EARTH_RADIUS_KM + 1.0, q * q * q * q)
}

/// Solves Kepler's equation by Newton's method, and returns the sine and cosine of the eccentric longitude.
fn solve_kepler(u: f64, axn: f64, ayn: f64) -> (f64, f64) {
    let mut longitude = u;
    let (mut sin, mut cos) = (libm::sin(u), libm::cos(u));
    for _ in 0..KEPLER_ITERATIONS_MAX {
        let step = (u - ayn * cos + axn * sin - longitude) / (1.0 - cos * axn - sin * ayn);
        let step = step.clamp(-0.95, 0.95);
        longitude += step;
        if step.abs() < KEPLER_TOLERANCE_RAD {
            break;
        }
        (sin, cos) = (libm::sin(longitude), libm::cos(longitude));
    }
    (sin, cos)
}

/// An error from SGP4 initialization or propagation.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum PropagatorError {
    /// The elements do not describe a valid Earth orbit.
    #[error("the orbital elements do not describe an Earth orbit; fetch them again")]
    Elements,
    /// The orbit needs the deep-space model (SDP4), which is not implemented.
    #[error(
        "the orbital period of {period_min} minutes is 225 or more and needs the deep-space model (SDP4), \
         which is not supported; describe the satellite's contacts with a pass table"
    )]
    DeepSpace {
        /// Orbital period in minutes.
        period_min: u32,
    },
    /// The orbit has decayed by the requested time.
    #[error(
        "the orbital elements predict that the orbit has decayed by the requested time; fetch newer \
         elements"
    )]
    Decayed,
    /// The requested time is more than ten years from the epoch.
    #[error(
        "the requested time is more than ten years from the date of the orbital elements; fetch newer \
         elements"
    )]
    TooFar,
}
