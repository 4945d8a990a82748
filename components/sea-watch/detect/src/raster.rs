/// An image reduced to the detector's inputs: the total brightness and the brightest band of each pixel.
#[derive(Clone, Debug, PartialEq)]
pub struct Raster {
    width: usize,
    height: usize,
    brightness: Vec<u16>,
    band_max: Vec<u8>,
}

impl Raster {
    /// Creates a raster from interleaved 8-bit samples, with `bands` samples per pixel. Uses the first three
    /// bands if there are at least three, and otherwise the first as grey. Returns `None` if the image is
    /// empty or the number of samples does not match its dimensions.
    pub fn from_samples(width: usize, height: usize, bands: usize, samples: &[u8]) -> Option<Self> {
        let pixels = width.checked_mul(height)?;
        if bands == 0 || pixels == 0 || samples.len() != pixels.checked_mul(bands)? {
            return None;
        }
        let rgb = |pixel: &[u8]| match *pixel {
            [red, green, blue, ..] => [red, green, blue],
            [grey, ..] => [grey; 3],
            [] => [0; 3],
        };
        let (mut brightness, mut level) = (vec![0; pixels], vec![0; pixels]);
        let out = brightness.iter_mut().zip(&mut level);
        // Special-case the usual number of bands, because a constant makes the loop faster.
        if bands == 3 {
            samples.chunks_exact(3).zip(out).for_each(|(pixel, out)| reduce_pixel(rgb(pixel), out));
        } else {
            samples.chunks_exact(bands).zip(out).for_each(|(pixel, out)| reduce_pixel(rgb(pixel), out));
        }
        Some(Self { width, height, brightness, band_max: level })
    }

    /// Returns the width in pixels.
    pub fn width(&self) -> usize {
        self.width
    }

    /// Returns the height in pixels.
    pub fn height(&self) -> usize {
        self.height
    }

    /// Returns the sum of the three bands (0 to 765) for each pixel. 0 marks a pixel outside the scene.
    pub fn brightness(&self) -> &[u16] {
        &self.brightness
    }

    /// Returns the value of the brightest band for each pixel.
    pub fn level(&self) -> &[u8] {
        &self.band_max
    }
}

fn reduce_pixel([red, green, blue]: [u8; 3], (brightness, level): (&mut u16, &mut u8)) {
    *brightness = u16::from(red) + u16::from(green) + u16::from(blue);
    *level = red.max(green).max(blue);
}
