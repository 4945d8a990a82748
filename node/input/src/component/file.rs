//! Reads component files, and identifies other file types that users pass by mistake.

use crate::words;
use bytes::Bytes;
use orbweave_failure::Failure;
use orbweave_model::limit;
use std::io::Read;
use std::path::Path;

/// Known file types other than WebAssembly binaries: magic bytes, description and suggested fix.
const NON_WASM_FORMATS: &[(&[u8], &str, &str)] = &[
    (b"(module", "WebAssembly as text", "convert the file to binary: `wasm-tools parse FILE -o main.wasm`"),
    (
        b"(component",
        "WebAssembly as text",
        "convert the file to binary: `wasm-tools parse FILE -o main.wasm`",
    ),
    (b"\x7fELF", "a native executable", COMPILE_TO_WASM_HINT),
    (b"\xcf\xfa\xed\xfe", "a native executable", COMPILE_TO_WASM_HINT),
    (b"MZ", "a native executable", COMPILE_TO_WASM_HINT),
    (b"version https://git-lfs", "a Git LFS pointer", "fetch the file: `git lfs pull`"),
    (b"\x1f\x8b", "a gzip file", "unpack the file first"),
    (b"\x28\xb5\x2f\xfd", "a Zstandard file", "unpack the file first"),
    (b"PK", "a ZIP archive", "unpack the archive first"),
    (
        b"apiVersion:",
        "a manifest",
        "deploy the manifest with `orbweave deploy -f FILE`, and name the component in the manifest",
    ),
];
const COMPILE_TO_WASM_HINT: &str =
    "compile the program for WebAssembly: `cargo build --release --target wasm32-wasip2`";

/// Reads a component file, failing if it exceeds the component size limit.
pub fn read(path: &Path) -> Result<Bytes, Failure> {
    let failed = |why: &dyn std::fmt::Display| {
        Failure::new(format!("cannot read the component {}: {why}", path.display()))
    };
    if path.is_dir() {
        return Err(failed(&"it is a directory")
            .fix("specify the .wasm file that the build produced in that directory"));
    }
    let unreadable = |e: std::io::Error| failed(&e).fix("check the file's permissions");
    let file = std::fs::File::open(path).map_err(unreadable)?;
    let mut bytes = Vec::new();
    file.take(limit::COMPONENT_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() as u64 > limit::COMPONENT_BYTES_MAX {
        let max = words::bytes(limit::COMPONENT_BYTES_MAX);
        return Err(Failure::new(format!("{} exceeds the component size limit of {max}", path.display()))
            .fix("leave debug information out of the build, or split the component"));
    }
    Ok(bytes.into())
}

/// Returns the error for a file that is not a WebAssembly binary, naming the file's format if it is
/// recognized.
pub fn not_wasm_failure(bytes: &[u8]) -> Failure {
    if bytes.is_empty() {
        return Failure::new("this file is empty").fix("check whether the build succeeded");
    }
    let text = bytes.trim_ascii_start();
    match NON_WASM_FORMATS.iter().find(|(magic, ..)| text.starts_with(magic)) {
        Some((_, description, fix)) => {
            Failure::new(format!("this is {description}, not a component")).fix(fix)
        }
        None => Failure::new("this is not WebAssembly").fix("specify the .wasm file that the build produced"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_non_wasm_files_are_identified() {
        for (bytes, expected) in [
            (&b""[..], "this file is empty"),
            (b"\n  (module)", "WebAssembly as text"),
            (b"\x7fELF\x02", "a native executable"),
            (b"version https://git-lfs.github.com/spec/v1\n", "git lfs pull"),
            (b"<html>", "this is not WebAssembly"),
        ] {
            let error = not_wasm_failure(bytes).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
