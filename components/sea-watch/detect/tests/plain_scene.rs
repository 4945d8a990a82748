//! Tests the detections on the unmodified scene.

mod scene;

use std::path::Path;

use sea_watch_detect::{GEOJSON, Georeference, JSON, Report, Settings, detect};

/// Formats one target per line: first column, first row, last column, last row.
fn format_boxes(report: &Report) -> String {
    let line = |target: &sea_watch_detect::Target| {
        format!("{} {} {} {}\n", target.left, target.top, target.right, target.bottom)
    };
    report.targets.iter().map(line).collect()
}

/// `UPDATE_GOLDEN=1 cargo test -p sea-watch-detect` rewrites the file.
#[test]
fn boxes_on_the_plain_scene_match_the_expected_file() {
    let report = detect(&scene::tiff_bytes(), &Settings::default()).expect("the scene is readable");
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/expected/plain-scene-boxes.txt");
    let boxes = format_boxes(&report);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, &boxes).expect("the file can be written");
    }
    let expected = std::fs::read_to_string(&path).expect("the file is committed");
    assert_eq!(boxes, expected);
}

#[test]
fn the_scene_yields_geojson_at_its_location() {
    let report = detect(&scene::tiff_bytes(), &Settings::default()).expect("the scene is readable");
    // The expected bounds come from rasterio's `rio bounds`: west from the upper left corner, north from the
    // upper right.
    let west = report.georeference.lon_lat(0.0, 0.0).expect("it is georeferenced").longitude;
    let right = scene::WIDTH as f64;
    let north = report.georeference.lon_lat(right, 0.0).expect("it is georeferenced").latitude;
    assert!((west + 78.958_649_965_45).abs() < 1e-8, "{west}");
    assert!((north - 25.550_873_767_43).abs() < 1e-8, "{north}");
    assert_eq!(report.media_type(), GEOJSON);
    let json = report.json();
    assert!(json.starts_with("{\"type\":\"FeatureCollection\",\"features\":[{\"type\":\"Feature\""));
    assert_eq!(json.matches("\"Polygon\"").count(), report.targets.len());
    assert!(json.contains("\"image\":{\"width\":791,\"height\":718}"));
}

#[test]
fn the_same_pixels_as_png_give_the_same_boxes_in_pixels() {
    let mut png = Vec::new();
    let mut encoder = png::Encoder::new(&mut png, scene::WIDTH as u32, scene::HEIGHT as u32);
    encoder.set_color(png::ColorType::Rgb);
    let mut writer = encoder.write_header().expect("failed to write the header");
    writer.write_image_data(&scene::samples()).expect("the sample count matches the dimensions");
    writer.finish().expect("failed to finish the PNG");

    let tiff_report = detect(&scene::tiff_bytes(), &Settings::default()).expect("the scene is readable");
    let png_report = detect(&png, &Settings::default()).expect("the PNG is readable");
    assert_eq!(png_report.georeference, Georeference::None);
    assert_eq!(png_report.targets, tiff_report.targets);
    assert_eq!(png_report.media_type(), JSON);
    assert!(png_report.json().starts_with("{\"targets\":[{\"box\":["));
}
