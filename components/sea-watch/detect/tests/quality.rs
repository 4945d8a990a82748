//! Tests the two properties of a CFAR detector: it finds real targets, and its false alarms stay near the
//! configured rate.

mod scene;

use scene::{HEIGHT, SplitMix64, WIDTH};
use sea_watch_detect::{Analysis, Raster, Settings, analyse};

/// Brightness added to every band of a one-pixel inserted target, on a scale of 0 to 255.
const CONTRAST: u8 = 60;
const TARGETS: usize = 200;

/// Minimum distance in pixels from an inserted target to other targets and existing alarms, so that each is
/// detected independently.
const SPACING_MIN: usize = 8;

fn analyse_samples(samples: &[u8], settings: &Settings) -> Analysis {
    let raster =
        Raster::from_samples(WIDTH, HEIGHT, 3, samples).expect("the sample count matches the dimensions");
    analyse(&raster, settings).expect("the settings are in range")
}

fn is_alarm(analysis: &Analysis, column: usize, row: usize) -> bool {
    analysis.score(column, row).is_some_and(|score| score > analysis.threshold)
}

#[test]
fn of_200_targets_inserted_on_open_water_at_least_95_percent_are_found() {
    let settings = Settings::default();
    let plain = scene::samples();
    let before = analyse_samples(&plain, &settings);
    let quiet = |column: usize, row: usize| {
        before.score(column, row).is_some()
            && (row.saturating_sub(SPACING_MIN)..=row + SPACING_MIN).all(|row| {
                (column.saturating_sub(SPACING_MIN)..=column + SPACING_MIN)
                    .all(|column| !is_alarm(&before, column, row))
            })
    };
    let mut rng = SplitMix64(20_261_121);
    let mut places: Vec<(usize, usize)> = Vec::new();
    while places.len() < TARGETS {
        let (column, row) = (rng.below(WIDTH), rng.below(HEIGHT));
        let apart = |&(c, r): &(usize, usize)| c.abs_diff(column).max(r.abs_diff(row)) > SPACING_MIN;
        if places.iter().all(apart) && quiet(column, row) {
            places.push((column, row));
        }
    }
    for contrast in [CONTRAST / 3, CONTRAST / 2, CONTRAST] {
        let mut samples = plain.clone();
        for &(column, row) in &places {
            let pixel = 3 * (row * WIDTH + column);
            for sample in &mut samples[pixel..pixel + 3] {
                *sample = sample.saturating_add(contrast);
            }
        }
        let after = analyse_samples(&samples, &settings);
        let hits = places.iter().filter(|&&(column, row)| is_alarm(&after, column, row)).count();
        println!("contrast {contrast}: {hits} of {TARGETS} found");
        if contrast == CONTRAST {
            assert!(hits * 100 >= TARGETS * 95, "{hits} of {TARGETS} found");
        }
    }
}

/// Returns the ratio of actual to expected false alarms, over the pixels for which `empty` is true.
fn false_alarm_ratio(
    analysis: &Analysis,
    (width, height): (usize, usize),
    pfa: f64,
    empty: impl Fn(usize, usize) -> bool,
) -> f64 {
    let (mut alarms, mut pixels) = (0_u32, 0_u32);
    for row in 0..height {
        for column in (0..width).filter(|&column| empty(column, row)) {
            pixels += 1;
            alarms += u32::from(is_alarm(analysis, column, row));
        }
    }
    let expected = pfa * f64::from(pixels);
    println!("pfa {pfa:e}: {alarms} alarms on {pixels} pixels, {expected:.1} expected");
    f64::from(alarms) / expected
}

#[test]
fn false_alarms_on_the_scenes_empty_water_are_between_half_and_twice_the_configured_rate() {
    // The scene's 26,000 pixels of empty water are too few for lower rates, which the synthetic tests cover.
    for pfa in [1e-2, 3e-3, 1e-3] {
        let settings = Settings { pfa, ..Settings::default() };
        let analysis = analyse_samples(&scene::samples(), &settings);
        let ratio = false_alarm_ratio(&analysis, (WIDTH, HEIGHT), pfa, |column, row| {
            analysis.is_empty_water(column, row)
        });
        assert!((0.5..=2.0).contains(&ratio), "at {pfa:e} the ratio is {ratio}");
    }
}

/// Side length of a synthetic sea, in pixels.
const SIDE: usize = 2_000;

/// Generates a sea of 8-bit samples: a slow swell in brightness, plus noise from `noise`.
fn synthetic_sea(seed: u64, mut noise: impl FnMut(&mut SplitMix64) -> f64) -> Raster {
    let mut rng = SplitMix64(seed);
    let mut samples = Vec::with_capacity(3 * SIDE * SIDE);
    for row in 0..SIDE {
        for column in 0..SIDE {
            let swell = (row as f64 / 170.0).sin() + (column as f64 / 230.0).sin();
            for band in [12.0, 16.0, 20.0] {
                let level = band + swell + noise(&mut rng);
                samples.push(level.round().clamp(1.0, 255.0) as u8);
            }
        }
    }
    Raster::from_samples(SIDE, SIDE, 3, &samples).expect("the sample count matches the dimensions")
}

fn assert_false_alarm_rate(sea: &Raster) {
    for pfa in [1e-3, 1e-4, 1e-5] {
        let settings = Settings { pfa, ..Settings::default() };
        let analysis = analyse(sea, &settings).expect("the settings are in range");
        // The sea has no targets, so every pixel is empty water.
        let ratio = false_alarm_ratio(&analysis, (SIDE, SIDE), pfa, |_, _| true);
        assert!((0.5..=2.0).contains(&ratio), "at {pfa:e} the ratio is {ratio}");
    }
}

#[test]
fn the_false_alarm_rate_holds_for_narrow_gaussian_noise() {
    // As narrow as the noise in the scene's deep water, where half of the samples have one of two values.
    assert_false_alarm_rate(&synthetic_sea(1, |rng| 1.5 * rng.normal()));
}

#[test]
fn the_false_alarm_rate_holds_for_skewed_noise() {
    // Exponential: the sum of three bands is then a gamma distribution of shape 3.
    assert_false_alarm_rate(&synthetic_sea(2, |rng| -1.5 * rng.unit().ln()));
}
