//! Checks that the simulator produces the inputs that a real node receives.

use orbweave_core::interface::Input;
use std::path::Path;
use strum::VariantNames;

/// The inputs that the simulator never produces, each with the tests that cover it instead.
const NOT_SIMULATED: [(&str, &str); 7] = [
    (
        "QueueCommand",
        "operators and telemetry are not simulated: the core's tests of `messages`, and those of real nodes",
    ),
    ("Discovered", "mDNS is not simulated: the core's tests of `links`"),
    ("FailingPlugins", "plugins are not simulated: the core's tests of `agent`, and those of real nodes"),
    ("UplinkUsed", "the driver counts the bytes: the tests of real nodes in `leaves`"),
    ("Downloading", "a simulated download has no parts: the tests of real nodes in `waves` and `one_view`"),
    ("ImportRecords", "site files are not simulated: the tests of real nodes in `site_files`"),
    (
        "SlowTransfer",
        "the driver times its streams: the core's tests of `registers`, and those of real nodes in `sqlite`",
    ),
];

fn sources(dir: &Path) -> String {
    let read =
        |path: &Path| if path.is_dir() { sources(path) } else { std::fs::read_to_string(path).unwrap() };
    std::fs::read_dir(dir).unwrap().map(|entry| read(&entry.unwrap().path())).collect()
}

#[test]
fn every_input_is_produced_or_listed_as_not_simulated() {
    let sources = sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"));
    let produced = |name: &str| {
        let mut uses = sources.split("Input::").skip(1);
        uses.any(|rest| rest.split(|c: char| !c.is_alphanumeric()).next() == Some(name))
    };
    let missing: Vec<&str> = Input::VARIANTS.iter().copied().filter(|name| !produced(name)).collect();
    assert_eq!(missing, NOT_SIMULATED.map(|(name, _)| name), "simulate the input, or list it with its tests");
}
