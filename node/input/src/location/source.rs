//! Where a component comes from: a file, or an image in a registry. One text names either, and an
//! existing file wins.

use super::reference::{IMAGE_SCHEME, Reference, ReferenceError};
use orbweave_failure::Failure;
use std::path::{Path, PathBuf};

/// Extensions of components and modules.
const FILE_EXTENSIONS: &[&str] = &["wasm", "wat"];

/// Where a component comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    /// A file.
    File(PathBuf),
    /// An image in a registry.
    Registry(Reference),
}

impl Source {
    /// What a text means that was given as a component.
    pub fn of(given: &Path) -> Result<Self, Failure> {
        let text = given.to_string_lossy();
        if is_there(given) {
            return Ok(Self::File(given.to_owned()));
        }
        if text.starts_with("http://") || text.starts_with("https://") {
            return Err(Failure::new(format!("{text} is a web address, and no component is read from one"))
                .fix("download it and name the file, or name an image in a registry: registry.example/team/app:1.2"));
        }
        if let Some(path) = text.strip_prefix("file://") {
            let path = path.strip_prefix("localhost").filter(|rest| rest.starts_with('/')).unwrap_or(path);
            return Err(Failure::new(format!("{text} is a URL, and a file is named by its path"))
                .fix(format!("leave out file:// and write {path}")));
        }
        match text.parse() {
            Ok(reference) if !is_path(Path::new(""), given) => Ok(Self::Registry(reference)),
            Err(error @ ReferenceError::Malformed(_)) if !is_path(Path::new(""), given) => {
                Err(Failure::new(format!("{text} is no file, and as an image in a registry it {error}"))
                    .fix("correct the path or the reference: REGISTRY/NAME:TAG"))
            }
            parsed => Err(missing(given, parsed.is_ok())),
        }
    }
}

/// A component as a manifest in `folder` names it: a path is relative to that folder, an image is not.
pub fn within(folder: &Path, given: &Path) -> PathBuf {
    let file = folder.join(given);
    let text = given.to_string_lossy();
    let names_registry = text.parse::<Reference>() != Err(ReferenceError::NoRegistry);
    match text.contains("://") {
        _ if is_there(&file) => file,
        true => given.to_owned(),
        false if is_path(folder, given) || !names_registry => file,
        // With its scheme, no file of the current folder can be taken for it later.
        false => format!("{IMAGE_SCHEME}{text}").into(),
    }
}

/// Also what may not be looked at is there.
fn is_there(path: &Path) -> bool {
    path.try_exists().unwrap_or(true)
}

/// Whether a text that names no file in `folder` can only have meant one.
fn is_path(folder: &Path, given: &Path) -> bool {
    let text = given.to_string_lossy();
    if text.starts_with(IMAGE_SCHEME) {
        return false;
    }
    let last = text.rsplit('/').next().unwrap_or_default();
    let extension = last.rsplit_once('.').map(|(_, extension)| extension.to_lowercase());
    let is_file_name = !last.contains([':', '@'])
        && extension.is_some_and(|extension| FILE_EXTENSIONS.contains(&extension.as_str()));
    let is_in_folder = given.components().next().is_some_and(|first| folder.join(first).is_dir());
    text.starts_with(['.', '/', '~']) || is_file_name || is_in_folder
}

fn missing(given: &Path, is_reference: bool) -> Failure {
    let text = given.display().to_string();
    let path = "build it, or correct the path: in a manifest it is relative to the manifest's folder";
    let fix = if let Some(fix) = of_windows(&text).or_else(|| in_other_case(given)) {
        fix
    } else if is_reference && !text.contains(':') {
        format!("{path}; for an image in a registry write its tag too: {text}:latest")
    } else if !is_reference
        && text.contains([':', '@'])
        && format!("registry.example/{text}").parse::<Reference>().is_ok()
    {
        format!("{path}; for an image write the registry too: registry.example/{text}")
    } else {
        path.to_owned()
    };
    Failure::new(format!("cannot read the component {text}: there is no such file")).fix(fix)
}

/// What to write for a path of Windows. A manifest's folder may stand in front of it.
fn of_windows(text: &str) -> Option<String> {
    let is_drive = |part: &str| matches!(part.as_bytes(), [letter, b':'] if letter.is_ascii_alphabetic());
    if let Some(drive) = text.split(['/', '\\']).find(|part| is_drive(part)) {
        return Some(format!(
            "{drive} is a drive of Windows: write the file's path on this machine, with / and no backslashes; in a manifest it is relative to the manifest's folder"
        ));
    }
    let written = text.split('/').find(|part| part.contains('\\'))?;
    Some(format!(
        "backslashes do not separate folders here: write {} for {written}",
        written.replace('\\', "/")
    ))
}

/// What to write where the first part of a path that is missing is there in other capitals.
fn in_other_case(given: &Path) -> Option<String> {
    let absent = given.ancestors().take_while(|path| path.file_name().is_some() && !is_there(path)).last()?;
    let written = absent.file_name()?.to_str()?;
    let entries = std::fs::read_dir(Path::new(".").join(absent.parent()?)).ok()?;
    let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let name = names.filter(|name| name != written && name.to_lowercase() == written.to_lowercase()).min()?;
    Some(format!("upper and lower case differ here: write {name} for {written}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image(text: &str) -> Source {
        Source::Registry(text.parse().unwrap())
    }

    #[test]
    fn a_file_wins_and_what_looks_like_a_path_is_one() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        std::fs::create_dir_all(root.join("registry.example/team")).unwrap();
        std::fs::write(root.join("registry.example/team/app:1"), "").unwrap();
        let named = |text: &str| Source::of(&within(root, Path::new(text)));
        let file = root.join("registry.example/team/app:1");
        assert_eq!(named("registry.example/team/app:1").unwrap(), Source::File(file));
        assert_eq!(named("other.example/team/app:1").unwrap(), image("other.example/team/app:1"));
        assert_eq!(named("localhost:5000/app").unwrap(), image("localhost:5000/app:latest"));
        assert_eq!(named("oci://registry.example/team/app:2").unwrap(), image("registry.example/team/app:2"));
        for path in
            ["main.wasm", "../a.b/main.wasm", "v1.2/main.wasm", "registry.example/team/app:2", "app:1"]
        {
            let said = named(path).unwrap_err().to_string();
            assert!(said.contains(&format!("{path}: there is no such file")), "{path}: {said}");
        }
    }

    #[test]
    fn a_refusal_says_what_to_write() {
        for (text, what) in [
            ("ghcr.io/Team/app:1", "has the name \"Team/app\""),
            ("https://example.org/main.wasm", "is a web address"),
            ("ghcr.io/team/app.wasm", "ghcr.io/team/app.wasm:latest"),
            ("app:1", "registry.example/app:1"),
        ] {
            let said = Source::of(Path::new(text)).unwrap_err().to_string();
            assert!(said.contains(what), "{text}: {said}");
        }
    }

    #[test]
    fn a_path_as_other_systems_write_it_is_told_its_spelling() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("x.wasm"), "").unwrap();
        let named = |text: &str| Source::of(&within(folder.path(), Path::new(text)));
        for (text, what) in [
            (r"C:\w\x.wasm", "C: is a drive of Windows"),
            (r".\x.wasm", r"write ./x.wasm for .\x.wasm"),
            ("file:///tmp/x.wasm", "leave out file:// and write /tmp/x.wasm"),
        ] {
            let said = named(text).unwrap_err().to_string();
            assert!(said.contains(what) && !said.contains("registry.example"), "{text}: {said}");
        }
        // Some file systems find it as it is.
        if let Err(failure) = named("X.wasm") {
            assert!(failure.to_string().contains("write x.wasm for X.wasm"), "{failure}");
        }
    }
}
