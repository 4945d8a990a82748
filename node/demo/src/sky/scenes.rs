//! What the satellites photograph: parts of a real satellite image of the sea, as PNG.

use crate::assets::IMAGE;
use crate::error::DemoError;
use bytes::Bytes;
use std::io::Cursor;
use tiff::decoder::{Decoder, DecodingResult};

/// Columns and rows of a photo.
pub const SIZE: (u32, u32) = (240, 180);
/// Where photos begin in the image: over deep water, with something bright on it.
const CORNERS: [(u32, u32); 8] =
    [(405, 180), (360, 420), (345, 150), (405, 420), (465, 180), (345, 375), (375, 165), (390, 390)];

/// What photos are.
pub const MEDIA_TYPE: &str = "image/png";

/// All photos.
pub fn photos() -> Result<Vec<Bytes>, DemoError> {
    let built = |e: tiff::TiffError| DemoError::Built(format!("the satellite image: {e}"));
    let mut decoder = Decoder::new(Cursor::new(IMAGE)).map_err(built)?;
    let (width, _) = decoder.dimensions().map_err(built)?;
    let DecodingResult::U8(samples) = decoder.read_image().map_err(built)? else {
        return Err(DemoError::Built("the satellite image has no samples of 8 bits".to_owned()));
    };
    CORNERS.iter().map(|corner| photo(&samples, width as usize, *corner)).collect()
}

/// A part of an image with three bands.
fn photo(samples: &[u8], width: usize, (left, top): (u32, u32)) -> Result<Bytes, DemoError> {
    let built = |what: &str| DemoError::Built(format!("a photo: {what}"));
    let rows = (top..top + SIZE.1).map(|row| {
        let begins = (row as usize * width + left as usize) * 3;
        samples.get(begins..begins + SIZE.0 as usize * 3)
    });
    let pixels = rows.collect::<Option<Vec<&[u8]>>>().ok_or_else(|| built("it lies outside"))?.concat();
    let mut bytes = Vec::new();
    let mut encoder = png::Encoder::new(&mut bytes, SIZE.0, SIZE.1);
    encoder.set_color(png::ColorType::Rgb);
    let written = encoder.write_header().and_then(|mut writer| writer.write_image_data(&pixels));
    written.map_err(|e| built(&e.to_string()))?;
    Ok(bytes.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_photo_is_another_one_and_fits_into_a_message() {
        let photos = photos().unwrap();
        assert_eq!(photos.len(), CORNERS.len());
        for (i, photo) in photos.iter().enumerate() {
            assert!(photo.len() < 1_000_000 && !photos[..i].contains(photo), "{i}: {} bytes", photo.len());
        }
    }
}
