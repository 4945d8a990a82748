//! The photos that the satellites take: crops of a real satellite image of the sea, encoded as PNG.

use crate::assets::SATELLITE_IMAGE;
use crate::error::DemoError;
use bytes::Bytes;
use std::io::Cursor;
use tiff::decoder::{Decoder, DecodingResult};

/// Width and height of a photo, in pixels.
pub const PHOTO_SIZE_PIXELS: (u32, u32) = (240, 180);
/// Top-left corner of each photo in the source image. Each photo shows deep water with something bright on
/// it.
const PHOTO_TOP_LEFT_CORNERS: [(u32, u32); 8] =
    [(405, 180), (360, 420), (345, 150), (405, 420), (465, 180), (345, 375), (375, 165), (390, 390)];

/// The media type of the photos.
pub const PHOTO_MEDIA_TYPE: &str = "image/png";

/// Returns all photos, encoded as PNG.
pub fn encode_photos() -> Result<Vec<Bytes>, DemoError> {
    let invalid = |e: tiff::TiffError| DemoError::Built(format!("cannot decode the satellite image: {e}"));
    let mut decoder = Decoder::new(Cursor::new(SATELLITE_IMAGE)).map_err(invalid)?;
    let (width, _) = decoder.dimensions().map_err(invalid)?;
    let DecodingResult::U8(samples) = decoder.read_image().map_err(invalid)? else {
        return Err(DemoError::Built("the satellite image does not have 8-bit samples".to_owned()));
    };
    PHOTO_TOP_LEFT_CORNERS.iter().map(|corner| crop_photo(&samples, width as usize, *corner)).collect()
}

/// Crops a photo from a three-band image and encodes it as PNG.
fn crop_photo(samples: &[u8], width: usize, (left, top): (u32, u32)) -> Result<Bytes, DemoError> {
    let invalid = |what: &str| DemoError::Built(format!("cannot create a photo: {what}"));
    let rows = (top..top + PHOTO_SIZE_PIXELS.1).map(|row| {
        let start = (row as usize * width + left as usize) * 3;
        samples.get(start..start + PHOTO_SIZE_PIXELS.0 as usize * 3)
    });
    let pixels = rows
        .collect::<Option<Vec<&[u8]>>>()
        .ok_or_else(|| invalid("the crop extends beyond the source image"))?
        .concat();
    let mut bytes = Vec::new();
    let mut encoder = png::Encoder::new(&mut bytes, PHOTO_SIZE_PIXELS.0, PHOTO_SIZE_PIXELS.1);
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
        let photos = encode_photos().unwrap();
        assert_eq!(photos.len(), PHOTO_TOP_LEFT_CORNERS.len());
        for (i, photo) in photos.iter().enumerate() {
            assert!(photo.len() < 1_000_000 && !photos[..i].contains(photo), "{i}: {} bytes", photo.len());
        }
    }
}
