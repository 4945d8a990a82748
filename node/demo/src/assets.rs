//! The embedded component and satellite image that both demos use.

/// The service's component, which finds bright targets on open water.
pub const COMPONENT: &[u8] =
    include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../components/dist/sea-watch.wasm"));
/// The version in the workload's release.
pub const VERSION: &str = "0.1.0";
/// The input image: Landsat 7 over the Bahamas, CC0. See the SOURCE.md next to it.
pub const IMAGE: &[u8] =
    include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../components/sea-watch/scene/RGB.byte.tif"));
