//! Tests that any input yields a report or an error, without panicking or exceeding the allocation limits.

mod scene;

use std::io::Cursor;

use proptest::prelude::*;
use sea_watch_detect::{DecodeError, DetectError, SIDE_MAX, Settings, decode, detect};
use tiff::encoder::{TiffEncoder, colortype};

const WIDTH: u32 = 23;
const HEIGHT: u32 = 17;

fn samples() -> Vec<u8> {
    (0..WIDTH * HEIGHT * 3).map(|index| (index % 40) as u8).collect()
}

fn small_tiff() -> Vec<u8> {
    let mut file = Cursor::new(Vec::new());
    let mut encoder = TiffEncoder::new(&mut file).expect("failed to write the header");
    encoder
        .write_image::<colortype::RGB8>(WIDTH, HEIGHT, &samples())
        .expect("the sample count matches the dimensions");
    file.into_inner()
}

fn small_png() -> Vec<u8> {
    let mut file = Vec::new();
    let mut encoder = png::Encoder::new(&mut file, WIDTH, HEIGHT);
    encoder.set_color(png::ColorType::Rgb);
    let mut writer = encoder.write_header().expect("failed to write the header");
    writer.write_image_data(&samples()).expect("the sample count matches the dimensions");
    writer.finish().expect("failed to finish the PNG");
    file
}

/// Recomputes the checksum of each PNG chunk, so that corrupted bytes reach the decoder.
fn with_fixed_checksums(mut png: Vec<u8>) -> Vec<u8> {
    let mut start = 8;
    while let Some(length) = png.get(start..start + 4) {
        let length = u32::from_be_bytes(length.try_into().expect("four bytes")) as usize;
        let Some(end) = start.checked_add(8 + length).filter(|end| end + 4 <= png.len()) else {
            break;
        };
        let checksum = crc32(&png[start + 4..end]);
        png[end..end + 4].copy_from_slice(&checksum.to_be_bytes());
        start = end + 4;
    }
    png
}

fn crc32(bytes: &[u8]) -> u32 {
    !bytes.iter().fold(u32::MAX, |crc, &byte| {
        (0..8).fold(crc ^ u32::from(byte), |crc, _| (crc >> 1) ^ (0xEDB8_8320 & (crc & 1).wrapping_neg()))
    })
}

fn assert_no_panic(image: &[u8]) {
    // Both a report and an error are acceptable.
    match detect(image, &Settings::default()) {
        Ok(report) => drop(report.json()),
        Err(error) => assert!(!error.to_string().is_empty()),
    }
}

#[test]
fn the_small_images_are_readable_before_they_are_damaged() {
    for image in [small_tiff(), small_png(), with_fixed_checksums(small_png())] {
        let (raster, _) = decode(&image).expect("undamaged");
        assert_eq!((raster.width(), raster.height()), (WIDTH as usize, HEIGHT as usize));
    }
}

#[test]
fn truncated_images_do_not_panic() {
    for image in [small_tiff(), small_png()] {
        (0..image.len()).for_each(|length| assert_no_panic(&image[..length]));
    }
    let scene = scene::tiff_bytes();
    (0..scene.len()).step_by(9_973).for_each(|length| assert_no_panic(&scene[..length]));
}

#[test]
fn single_bit_flips_do_not_panic() {
    for image in [small_tiff(), small_png()] {
        let is_png = image.starts_with(b"\x89PNG");
        for bit in 0..image.len() * 8 {
            let mut damaged = image.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_no_panic(&damaged);
            if is_png {
                assert_no_panic(&with_fixed_checksums(damaged));
            }
        }
    }
}

#[test]
fn corrupt_tiff_directory_bytes_do_not_panic() {
    let scene = scene::tiff_bytes();
    let directory = u32::from_le_bytes(scene[4..8].try_into().expect("four bytes")) as usize;
    for index in (0..8).chain(directory..directory + 2 + 18 * 12 + 4) {
        for byte in [0, 0x7F, 0xFF] {
            let mut damaged = scene.clone();
            damaged[index] = byte;
            assert_no_panic(&damaged);
        }
    }
}

#[test]
fn oversized_images_are_rejected_from_the_header() {
    let mut png = small_png();
    png[16..20].copy_from_slice(&(SIDE_MAX + 1).to_be_bytes());
    let mut tiff = scene::tiff_bytes();
    let directory = u32::from_le_bytes(tiff[4..8].try_into().expect("four bytes")) as usize;
    // Change the first entry (the width) to a LONG with the maximum value.
    tiff[directory + 4..directory + 6].copy_from_slice(&4_u16.to_le_bytes());
    tiff[directory + 10..directory + 14].copy_from_slice(&u32::MAX.to_le_bytes());
    for image in [with_fixed_checksums(png), tiff] {
        let error = detect(&image, &Settings::default()).expect_err("too large");
        assert!(matches!(error, DetectError::Image(DecodeError::TooLarge { .. })), "{error}");
    }
}

proptest! {
    #[test]
    fn arbitrary_bytes_have_an_answer(
        start in prop::sample::select(vec![&b""[..], b"II*\0", b"MM\0*", b"II+\0", b"\x89PNG\r\n\x1a\n"]),
        rest in prop::collection::vec(any::<u8>(), 0..2_000),
    ) {
        assert_no_panic(&[start, &rest].concat());
    }

    #[test]
    fn an_image_with_several_damaged_bytes_has_an_answer(
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..16),
    ) {
        for mut image in [small_tiff(), small_png()] {
            for (index, byte) in &damage {
                let index = index.index(image.len());
                image[index] = *byte;
            }
            assert_no_panic(&image);
            if image.starts_with(b"\x89PNG") {
                assert_no_panic(&with_fixed_checksums(image));
            }
        }
    }
}
