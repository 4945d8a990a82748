//! The photos that the satellites take: crops of a real satellite image of the sea, encoded as PNG.

use crate::assets::IMAGE;
use crate::error::DemoError;
use bytes::Bytes;
use std::io::Cursor;
use tiff::decoder::{Decoder, DecodingResult};

/// Width and height of a photo, in pixels.
pub const SIZE: (u32, u32) = (240, 180);
/// Top-left corner of each photo in the source image. Each photo shows deep water with something bright on
/// it.
const CORNERS: [(u32, u32); 8] =
    [(405, 180), (360, 420), (345, 150), (405, 420), (465, 180), (345, 375), (375, 165), (390, 390)];

/// The media type of the photos.
pub const MEDIA_TYPE: &str = "image/png";

/// Returns all photos, encoded as PNG.
pub fn photos() -> Result<Vec<Bytes>, DemoError> {
    let invalid = |e: tiff::TiffError| DemoError::Built(format!("the satellite image: {e}"));
    let mut decoder = Decoder::new(Cursor::new(IMAGE)).map_err(invalid)?;
    let (width, _) = decoder.dimensions().map_err(invalid)?;
    let DecodingResult::U8(samples) = decoder.read_image().map_err(invalid)? else {
        return Err(DemoError::Built("the satellite image does not have 8-bit samples".to_owned()));
    };
    CORNERS.iter().map(|corner| crop_photo(&samples, width as usize, *corner)).collect()
}

/// Crops a photo from a three-band image and encodes it as PNG.
fn crop_photo(samples: &[u8], width: usize, (left, top): (u32, u32)) -> Result<Bytes, DemoError> {
    let invalid = |what: &str| DemoError::Built(format!("a photo: {what}"));
    let rows = (top..top + SIZE.1).map(|row| {
        let start = (row as usize * width + left as usize) * 3;
        samples.get(start..start + SIZE.0 as usize * 3)
    });
    let pixels = rows
        .collect::<Option<Vec<&[u8]>>>()
        .ok_or_else(|| invalid("it extends beyond the source image"))?
        .concat();
    let mut bytes = Vec::new();
    let mut encoder = png::Encoder::new(&mut bytes, SIZE.0, SIZE.1);
    encoder.set_color(png::ColorType::Rgb);
    let written = encoder.write_header().and_then(|mut writer| writer.write_image_data(&pixels));
    written.map_err(|e| invalid(&e.to_string()))?;
    Ok(bytes.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn photos_are_distinct_and_fit_into_a_message() {
        let photos = photos().unwrap();
        assert_eq!(photos.len(), CORNERS.len());
        for (i, photo) in photos.iter().enumerate() {
            assert!(photo.len() < 1_000_000 && !photos[..i].contains(photo), "{i}: {} bytes", photo.len());
        }
    }
}
