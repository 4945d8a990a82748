//! Files that components are read from, and what people name instead of one.

use crate::words;
use bytes::Bytes;
use orbweave_failure::Failure;
use orbweave_model::limit;
use std::io::Read;
use std::path::Path;

/// How files begin that are no WebAssembly, what they are, and what to do.
const FOREIGN: &[(&[u8], &str, &str)] = &[
    (b"(module", "WebAssembly as text", "turn it into bytes: `wasm-tools parse FILE -o main.wasm`"),
    (b"(component", "WebAssembly as text", "turn it into bytes: `wasm-tools parse FILE -o main.wasm`"),
    (b"\x7fELF", "a program for this machine's processor", COMPILE),
    (b"\xcf\xfa\xed\xfe", "a program for this machine's processor", COMPILE),
    (b"MZ", "a program for this machine's processor", COMPILE),
    (
        b"version https://git-lfs",
        "a pointer of Git LFS, not the file itself",
        "fetch the file: `git lfs pull`",
    ),
    (b"\x1f\x8b", "compressed (gzip)", "unpack it first"),
    (b"\x28\xb5\x2f\xfd", "compressed (Zstandard)", "unpack it first"),
    (b"PK", "an archive (ZIP)", "unpack it first"),
    (b"apiVersion:", "a manifest", "deploy it with `orbweave deploy -f FILE`, and name the component in it"),
];
const COMPILE: &str = "compile it for WebAssembly: `cargo build --release --target wasm32-wasip2`";

/// Reads a file, no more than a component may have.
pub fn read(path: &Path) -> Result<Bytes, Failure> {
    let failed = |why: &dyn std::fmt::Display| {
        Failure::new(format!("cannot read the component {}: {why}", path.display()))
    };
    if path.is_dir() {
        return Err(failed(&"it is a folder").fix("name the .wasm file in it that the build made"));
    }
    let unreadable = |e: std::io::Error| failed(&e).fix("see who may read it");
    let file = std::fs::File::open(path).map_err(unreadable)?;
    let mut bytes = Vec::new();
    file.take(limit::COMPONENT_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() as u64 > limit::COMPONENT_BYTES_MAX {
        let max = words::bytes(limit::COMPONENT_BYTES_MAX);
        return Err(Failure::new(format!(
            "{} is larger than the {max} that a component may have",
            path.display()
        ))
        .fix("leave debug information out of the build, or split the component"));
    }
    Ok(bytes.into())
}

/// What a file is that does not begin as WebAssembly does.
pub fn foreign(bytes: &[u8]) -> Failure {
    if bytes.is_empty() {
        return Failure::new("this file is empty").fix("see whether the build went through");
    }
    let text = bytes.trim_ascii_start();
    match FOREIGN.iter().find(|(magic, ..)| text.starts_with(magic)) {
        Some((_, what, fix)) => Failure::new(format!("this is {what}, and no component")).fix(fix),
        None => Failure::new("this is not WebAssembly")
            .fix("name the component that the build made, a .wasm file"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_people_name_by_mistake_is_told_apart() {
        for (bytes, what) in [
            (&b""[..], "this file is empty"),
            (b"\n  (module)", "WebAssembly as text"),
            (b"\x7fELF\x02", "a program for this machine's processor"),
            (b"version https://git-lfs.github.com/spec/v1\n", "git lfs pull"),
            (b"<html>", "this is not WebAssembly"),
        ] {
            let said = foreign(bytes).to_string();
            assert!(said.contains(what), "{said}");
        }
    }
}
