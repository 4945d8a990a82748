//! Tests the rules for individual files and for each crate's lint configuration.

use orbweave_tidy::metadata::Metadata;
use orbweave_tidy::tree::File;
use orbweave_tidy::{assert_clean, calls, files, manifest, tree};
use std::fs;

fn file(path: &str, bytes: &[u8]) -> File {
    File { path: path.to_owned(), bytes: bytes.to_vec() }
}

#[test]
fn no_rust_file_exceeds_the_line_limit() {
    let sources = tree::rust_files();
    assert_clean(&sources.iter().flat_map(|(path, text)| files::length(path, text)).collect::<Vec<_>>());
}

#[test]
fn file_over_the_line_limit_is_reported() {
    assert_clean(&files::length("a.rs", &"\n".repeat(files::LINES_MAX)));
    assert_eq!(files::length("a.rs", &"\n".repeat(files::LINES_MAX + 1)).len(), 1);
}

#[test]
fn every_exempt_file_exists_and_exceeds_the_line_limit() {
    for (path, reason) in files::LENGTH_EXEMPTIONS {
        assert!(tree::read(path).lines().count() > files::LINES_MAX, "{path} need not be listed ({reason})");
    }
}

#[test]
fn no_file_contains_a_machine_specific_path() {
    let all = tree::files();
    assert_clean(&all.iter().flat_map(files::local_paths).collect::<Vec<_>>());
}

#[test]
fn machine_specific_path_is_reported_in_text_and_binaries() {
    let local = ["/ho", "me/someone/x"].concat();
    assert_eq!(
        files::local_paths(&file("a.md", format!("one\nsee {local}\n").as_bytes()))[0].location,
        "a.md:2"
    );
    assert_clean(&files::local_paths(&file("a.md", format!("https://host{local}").as_bytes())));
    let mut binary = vec![0xff, 0xfe, b'q'];
    binary.extend(local.bytes());
    assert_eq!(files::local_paths(&file("a.wasm", &binary)).len(), 1);
}

#[test]
fn every_crate_inherits_the_workspace_lints() {
    let metadata = Metadata::load();
    // Version 0.0.0 marks a scratch crate, which is not part of a release.
    let manifests = metadata.members.values().filter(|m| m.version != "0.0.0").map(|m| &m.manifest);
    let findings: Vec<_> = manifests
        .flat_map(|path| {
            manifest::missing_workspace_lints(
                path,
                &fs::read_to_string(path).expect("cargo has already read this manifest"),
            )
        })
        .collect();
    assert_clean(&findings);
}

#[test]
fn a_crate_with_lints_of_its_own_is_found() {
    assert_clean(&manifest::missing_workspace_lints(
        "a",
        "[package]\nname = \"a\"\n[lints]\nworkspace = true\n",
    ));
    assert_eq!(
        manifest::missing_workspace_lints("a", "[package]\nname = \"a\"\nversion.workspace = true\n").len(),
        1
    );
    assert_eq!(
        manifest::missing_workspace_lints("a", "[dependencies.b]\nworkspace = true\n[lints]\n").len(),
        1
    );
}

#[test]
fn sans_io_crates_share_one_clippy_toml() {
    let common = tree::read("clippy-sans-io.toml");
    let findings: Vec<_> = calls::SANS_IO
        .iter()
        .map(|dir| format!("{dir}/clippy.toml"))
        .flat_map(|path| {
            let own = fs::read_to_string(tree::root().join(&path)).ok();
            manifest::clippy_config_mismatch(&path, own.as_deref(), &common)
        })
        .collect();
    assert_clean(&findings);
}

#[test]
fn a_clippy_toml_that_drifted_or_is_missing_is_found() {
    assert_clean(&manifest::clippy_config_mismatch("a", Some("x = 1"), "x = 1"));
    assert_eq!(manifest::clippy_config_mismatch("a", Some("x = 2"), "x = 1").len(), 1);
    assert_eq!(manifest::clippy_config_mismatch("a", None, "x = 1").len(), 1);
}
