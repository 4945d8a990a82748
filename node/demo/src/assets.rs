//! The embedded component and satellite image that both demos use.

/// The WebAssembly component of the demo's service, which finds bright targets on open water in a satellite
/// image.
pub const SEA_WATCH_COMPONENT: &[u8] =
    include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/assets/sea-watch.wasm"));
/// The version number under which the demo releases its component.
pub const COMPONENT_VERSION: &str = "0.1.0";
/// The satellite image that the demo's service processes: Landsat 7 over the Bahamas, CC0. See the SOURCE.md
/// next to the image file.
pub const SATELLITE_IMAGE: &[u8] =
    include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/assets/RGB.byte.tif"));
