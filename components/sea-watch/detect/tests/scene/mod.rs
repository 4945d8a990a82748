//! Test fixtures: the real scene and a seeded random number generator.
#![allow(dead_code, reason = "each test file uses only some of these helpers")]

use std::io::Cursor;
use std::path::Path;

use tiff::decoder::{Decoder, DecodingResult};

pub const WIDTH: usize = 791;
pub const HEIGHT: usize = 718;

/// Returns the contents of the scene's TIFF file.
pub fn tiff_bytes() -> Vec<u8> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scene/RGB.byte.tif");
    std::fs::read(path).expect("the scene file is next to the crate")
}

/// Returns the scene's samples, three per pixel.
pub fn samples() -> Vec<u8> {
    let file = tiff_bytes();
    let mut decoder = Decoder::new(Cursor::new(&file)).expect("a TIFF");
    match decoder.read_image().expect("an image") {
        DecodingResult::U8(samples) => samples,
        _ => panic!("the scene has 8-bit samples"),
    }
}

/// A SplitMix64 generator (Steele, Lea & Flood 2014), which is good enough for random positions and noise.
pub struct SplitMix64(pub u64);

impl SplitMix64 {
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    pub fn below(&mut self, bound: usize) -> usize {
        (self.next() % bound as u64) as usize
    }

    /// Returns a uniform sample from (0, 1).
    pub fn unit(&mut self) -> f64 {
        ((self.next() >> 11) as f64 + 0.5) / (1_u64 << 53) as f64
    }

    /// Returns a standard normal sample, using the Box–Muller transform.
    pub fn normal(&mut self) -> f64 {
        let radius = (-2.0 * self.unit().ln()).sqrt();
        radius * (std::f64::consts::TAU * self.unit()).cos()
    }
}
