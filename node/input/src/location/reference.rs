//! References to images in registries, as in `registry.example/team/app:1.2`.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// Maximum length of a repository name, according to the OCI distribution specification.
const REPOSITORY_BYTES_MAX: usize = 255;
/// Maximum length of a tag, according to the OCI distribution specification.
const TAG_BYTES_MAX: usize = 128;
/// Maximum length of a registry's host name and port.
const REGISTRY_BYTES_MAX: usize = 262;
/// Number of hexadecimal digits in a SHA-256 digest.
const DIGEST_HEX_DIGITS: usize = 64;

/// Host name of Docker Hub, the default registry.
const DOCKER_HUB: &str = "docker.io";
/// Other host names of Docker Hub.
const DOCKER_HUB_ALIASES: &[&str] = &["index.docker.io", "registry-1.docker.io", "registry.hub.docker.com"];
/// The optional URL scheme of an image reference. Some tools add it to distinguish an image reference from a
/// file path.
pub const IMAGE_SCHEME: &str = "oci://";
/// The tag used when a reference has neither a tag nor a digest.
const DEFAULT_TAG: &str = "latest";

/// A reference to an image in a registry.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Reference {
    /// The registry's host, with its port if one was given.
    pub registry: String,
    /// The repository name within the registry, such as `team/app`.
    pub repository: String,
    /// The image's tag. If the reference also has a digest, the tag is only informational.
    pub tag: Option<String>,
    /// The digest: `sha256:` followed by 64 hexadecimal digits.
    pub digest: Option<String>,
}

impl Reference {
    /// Returns the version to request from the registry: the digest, or else the tag.
    pub fn version(&self) -> &str {
        self.digest.as_deref().or(self.tag.as_deref()).unwrap_or(DEFAULT_TAG)
    }

    /// Returns a reference to the same repository, pinned to `digest`.
    pub fn at(&self, digest: &str) -> Self {
        Self { tag: None, digest: Some(digest.to_owned()), ..self.clone() }
    }

    /// Returns the last segment of the repository name, such as `app`.
    pub fn name(&self) -> &str {
        self.repository.rsplit('/').next().unwrap_or(&self.repository)
    }

    /// Returns whether the registry's host is a loopback address or a `localhost` name.
    pub fn is_on_loopback(&self) -> bool {
        let host = registry_host(&self.registry);
        let is_local = host.eq_ignore_ascii_case("localhost") || host.to_lowercase().ends_with(".localhost");
        is_local || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
    }

    /// Returns the host that serves the registry's API.
    pub fn endpoint(&self) -> &str {
        if self.registry == DOCKER_HUB { "registry-1.docker.io" } else { &self.registry }
    }

    /// Returns the registry's key in Docker's credential configuration.
    pub fn credentials_key(&self) -> &str {
        if self.registry == DOCKER_HUB { "https://index.docker.io/v1/" } else { &self.registry }
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.registry, self.repository)?;
        self.tag.iter().try_for_each(|tag| write!(f, ":{tag}"))?;
        self.digest.iter().try_for_each(|digest| write!(f, "@{digest}"))
    }
}

/// An error parsing an image reference.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReferenceError {
    /// The input does not start with a registry, so it may be a path.
    #[error("does not specify a registry: write REGISTRY/NAME:TAG, as in registry.example/team/app:1.2")]
    NoRegistry,
    /// The input specifies a registry, but is otherwise malformed.
    #[error("{0}")]
    Malformed(String),
}

impl FromStr for Reference {
    type Err = ReferenceError;

    fn from_str(text: &str) -> Result<Self, ReferenceError> {
        let text = text.strip_prefix(IMAGE_SCHEME).unwrap_or(text);
        if let Some((scheme @ ("http" | "https" | "docker"), _)) = text.split_once("://") {
            return Err(ReferenceError::Malformed(format!("begins with {scheme}://: remove that prefix")));
        }
        let (registry, rest) = match text.split_once('/') {
            Some((first, rest)) if is_registry_host(first) => (canonical_registry(first), rest),
            // A two-part name with a tag or digest but no host refers to Docker Hub.
            Some((_, rest)) if rest.contains([':', '@']) && !text.starts_with(['.', '/', '~']) => {
                (DOCKER_HUB.to_owned(), text)
            }
            _ => return Err(ReferenceError::NoRegistry),
        };
        let malformed = |why: String| Err(ReferenceError::Malformed(why));
        let (rest, digest) = match rest.split_once('@') {
            Some((rest, digest)) => (rest, Some(digest.to_owned())),
            None => (rest, None),
        };
        if let Some(digest) = digest.as_deref().filter(|digest| !is_digest(digest)) {
            return malformed(format!(
                "has the invalid digest {:?}: write sha256: and {DIGEST_HEX_DIGITS} lowercase hexadecimal \
                 digits",
                truncate_for_error(digest)
            ));
        }
        let (name, tag) = match rest.split_once(':') {
            Some((name, tag)) => (name, Some(tag.to_owned())),
            None => (rest, None),
        };
        if let Some(tag) = tag.as_deref().filter(|tag| !is_valid_tag(tag)) {
            return malformed(format!(
                "has the invalid tag {:?}: 1 to {TAG_BYTES_MAX} letters, digits, '_', '.' and '-' are \
                 allowed",
                truncate_for_error(tag)
            ));
        }
        if !is_valid_repository_name(name) {
            return malformed(format!(
                "has the invalid name {:?}: lowercase letters and digits are allowed, with '.', '_', '-' \
                 and '/' between them",
                truncate_for_error(name)
            ));
        }
        let name = if registry == DOCKER_HUB && !name.contains('/') {
            format!("library/{name}")
        } else {
            name.to_owned()
        };
        let tag = if tag.is_none() && digest.is_none() { Some(DEFAULT_TAG.to_owned()) } else { tag };
        Ok(Self { registry, repository: name, tag, digest })
    }
}

/// Returns whether the first segment of a reference is a registry: it has a dot or a port, or is `localhost`.
fn is_registry_host(text: &str) -> bool {
    let host = registry_host(text);
    let port = &text[host_end_index(text)..];
    let is_port = port.strip_prefix(':').is_some_and(|port| port.parse::<u16>().is_ok());
    let is_address = text.starts_with('[') && host.parse::<IpAddr>().is_ok();
    let is_name = !host.is_empty()
        && host.bytes().all(|b| b.is_ascii_alphanumeric() || b"-.".contains(&b))
        && host.split('.').all(|label| !label.is_empty() && !label.starts_with('-') && !label.ends_with('-'));
    text.len() <= REGISTRY_BYTES_MAX
        && (is_address || is_name)
        && (port.is_empty() || is_port)
        && (is_address || is_port || host.contains('.') || host == "localhost")
}

/// Returns the index at which the host ends in `host:port` or `[address]:port`.
fn host_end_index(registry: &str) -> usize {
    match registry.strip_prefix('[').and_then(|rest| rest.find(']')) {
        Some(length) => length + 2,
        None => registry.find(':').unwrap_or(registry.len()),
    }
}

fn registry_host(registry: &str) -> &str {
    let host = &registry[..host_end_index(registry)];
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

fn canonical_registry(registry: &str) -> String {
    let registry = registry.to_lowercase();
    if DOCKER_HUB_ALIASES.contains(&registry.as_str()) { DOCKER_HUB.to_owned() } else { registry }
}

pub(crate) fn is_digest(text: &str) -> bool {
    let is_hex = |b: u8| b.is_ascii_digit() || (b'a'..=b'f').contains(&b);
    text.strip_prefix("sha256:").is_some_and(|hex| hex.len() == DIGEST_HEX_DIGITS && hex.bytes().all(is_hex))
}

fn is_valid_tag(text: &str) -> bool {
    let is_word = |b: u8| b.is_ascii_alphanumeric() || b == b'_';
    text.len() <= TAG_BYTES_MAX
        && text.bytes().next().is_some_and(is_word)
        && text.bytes().all(|b| is_word(b) || b".-".contains(&b))
}

fn is_valid_repository_name(text: &str) -> bool {
    let is_lower_alphanumeric = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    let is_part = |part: &str| {
        part.bytes().next().is_some_and(is_lower_alphanumeric)
            && part.bytes().next_back().is_some_and(is_lower_alphanumeric)
            && part.bytes().all(|b| is_lower_alphanumeric(b) || b"._-".contains(&b))
    };
    text.len() <= REPOSITORY_BYTES_MAX && text.split('/').all(is_part)
}

fn truncate_for_error(text: &str) -> String {
    text.chars().take(80).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIGEST: &str = "sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

    fn parse(text: &str) -> Reference {
        text.parse().unwrap_or_else(|e| panic!("{text}: {e}"))
    }

    #[test]
    fn each_reference_form_parses_to_its_canonical_form() {
        let pinned = format!("ghcr.io/team/app:1@{DIGEST}");
        for (text, canonical_text, version) in [
            ("registry.example/team/app:1.2", "registry.example/team/app:1.2", "1.2"),
            ("localhost:5000/app", "localhost:5000/app:latest", "latest"),
            ("localhost/app:1", "localhost/app:1", "1"),
            ("[::1]:5000/app:1", "[::1]:5000/app:1", "1"),
            ("oci://GHCR.io/team/app:RC1", "ghcr.io/team/app:RC1", "RC1"),
            ("team/app:1", "docker.io/team/app:1", "1"),
            ("index.docker.io/app:1", "docker.io/library/app:1", "1"),
            (&pinned, &pinned, DIGEST),
        ] {
            let reference = parse(text);
            assert_eq!(
                (reference.to_string().as_str(), reference.version()),
                (canonical_text, version),
                "{text}"
            );
            assert_eq!(parse(canonical_text), reference);
        }
    }

    #[test]
    fn text_without_a_registry_is_not_a_reference() {
        for text in ["main.wasm", "dist/main.wasm", "team/app", "app:1", "../a/b:1", "/a/b:1", "", "a b/c"] {
            assert_eq!(text.parse::<Reference>(), Err(ReferenceError::NoRegistry), "{text}");
        }
    }

    #[test]
    fn the_error_identifies_the_malformed_part() {
        for (text, expected) in [
            ("ghcr.io/Team/app:1", "has the invalid name \"Team/app\""),
            ("ghcr.io/team/app:", "has the invalid tag \"\""),
            ("ghcr.io/team/app:a b", "has the invalid tag \"a b\""),
            ("ghcr.io/team/app@sha256:12", "has the invalid digest \"sha256:12\""),
            ("http://127.0.0.1:5000/team/app:2", "begins with http://: remove that prefix"),
            ("https://ghcr.io/team/app", "begins with https://: remove that prefix"),
            ("docker://ghcr.io/team/app:1", "begins with docker://: remove that prefix"),
            ("ghcr.io/", "has the invalid name \"\""),
            ("ghcr.io/a//b", "has the invalid name \"a//b\""),
        ] {
            let error = text.parse::<Reference>().unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn only_unambiguously_local_hosts_count_as_loopback() {
        for (text, is_local) in [
            ("localhost:5000/a", true),
            ("a.localhost/b", true),
            ("127.0.0.2:80/a", true),
            ("[::1]:80/a", true),
            ("localhost.example/a", false),
            ("10.0.0.1:5000/a", false),
            ("127.0.0.1.example/a", false),
        ] {
            assert_eq!(parse(text).is_on_loopback(), is_local, "{text}");
        }
    }
}
