//! Which host a request is for (RFC 9112 section 3.2, RFC 9113 section 8.3.1).
//!
//! What is between the client and a guest, a cache or a filter, decides by the host too:
//! a request that two of them could read in two ways is refused.

use http::header::HOST;
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderValue, Version};
use std::net::Ipv6Addr;

/// Characters of a host that an answer repeats.
const SHOWN_CHARS_MAX: usize = 80;

/// Why a request's host is invalid.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    #[error("the request has {} Host headers: send one", .count)]
    Repeated { count: usize },
    #[error(
        "a request of HTTP/1.1 has a Host header, and this one has none: \
                 add the name of the service, such as `Host: hello.mesh`"
    )]
    Missing,
    #[error("a request of HTTP/1.1 has a Host header, also where its target names the host: add it")]
    OnlyInTarget,
    #[error("the request names no host: HTTP/2 has `:authority` for it")]
    MissingAuthority,
    #[error("`:authority` names {target:?}, and the Host header {header:?}: send one of them")]
    Mismatch { target: String, header: String },
    #[error("{place} names {shown:?}, which is no host: write a name or an address, such as hello.mesh:8080")]
    Malformed { place: &'static str, shown: String },
}

/// The host, with its port if it was given: the target's, or else the `Host` header's. `None`
/// where a client may name none. An error says what is wrong with the request.
pub fn named(parts: &Parts) -> Result<Option<String>, HostError> {
    let headers: Vec<&HeaderValue> = parts.headers.get_all(HOST).iter().collect();
    let header = match headers[..] {
        [] => None,
        [header] => Some(well_formed("the Host header", &String::from_utf8_lossy(header.as_bytes()))?),
        _ => return Err(HostError::Repeated { count: headers.len() }),
    };
    let target =
        parts.uri.authority().map(|authority| well_formed("the request's target", authority.as_str()));
    let target = target.transpose()?;
    match (target, header) {
        (None, None) if parts.version == Version::HTTP_11 => Err(HostError::Missing),
        // HTTP/1.1 wants the header beside an absolute target too, and then the target counts.
        (Some(_), None) if parts.version == Version::HTTP_11 => Err(HostError::OnlyInTarget),
        (None, None) if parts.version == Version::HTTP_2 => Err(HostError::MissingAuthority),
        (Some(target), Some(header)) if parts.version == Version::HTTP_2 && !same(&target, &header) => {
            Err(HostError::Mismatch { target, header })
        }
        (target, header) => Ok(target.or(header)),
    }
}

/// A host name or an address, with or without a port; nothing at all is one too.
fn well_formed(place: &'static str, text: &str) -> Result<String, HostError> {
    if text.is_empty() || is_authority(text) {
        return Ok(text.strip_suffix(':').unwrap_or(text).to_owned());
    }
    let shown: String = text.chars().take(SHOWN_CHARS_MAX).collect();
    Err(HostError::Malformed { place, shown })
}

fn is_authority(text: &str) -> bool {
    let Ok(authority) = text.parse::<Authority>() else { return false };
    let host = authority.host();
    let Some(port) = text.strip_prefix(host) else { return false };
    let port_is_fine = match port.strip_prefix(':') {
        Some(digits) => {
            digits.bytes().all(|b| b.is_ascii_digit()) && (digits.is_empty() || digits.parse::<u16>().is_ok())
        }
        None => port.is_empty(),
    };
    let host_is_fine = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => !host.is_empty() && !host.contains(['[', ']']),
    };
    port_is_fine && host_is_fine
}

/// Whether both name one host: in any case, and with or without the port that goes without
/// saying.
fn same(a: &str, b: &str) -> bool {
    let plain = |text: &str| {
        let text = text.strip_suffix(":80").or_else(|| text.strip_suffix(":443")).unwrap_or(text);
        text.to_ascii_lowercase()
    };
    plain(a) == plain(b)
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::Request;

    fn host(version: Version, target: &str, hosts: &[&[u8]]) -> Result<Option<String>, String> {
        let (mut parts, ()) = Request::builder().version(version).uri(target).body(()).unwrap().into_parts();
        for host in hosts {
            parts.headers.append(HOST, HeaderValue::from_bytes(host).unwrap());
        }
        named(&parts).map_err(|e| e.to_string())
    }

    fn found(text: &str) -> Result<Option<String>, String> {
        Ok(Some(text.to_owned()))
    }

    #[test]
    fn http_1_1_wants_one_host_header_and_http_1_0_none() {
        assert_eq!(host(Version::HTTP_11, "/", &[b"hello.mesh:8080"]), found("hello.mesh:8080"));
        assert_eq!(
            host(Version::HTTP_11, "/", &[b""]),
            found(""),
            "a target without authority has an empty one"
        );
        assert!(host(Version::HTTP_11, "/", &[]).unwrap_err().contains("add the name of the service"));
        assert!(host(Version::HTTP_11, "http://a/", &[]).unwrap_err().contains("Host header"));
        assert!(host(Version::HTTP_11, "/", &[b"a", b"a"]).unwrap_err().contains("2 Host headers"));
        assert_eq!(host(Version::HTTP_10, "/", &[]), Ok(None));
        assert!(host(Version::HTTP_10, "/", &[b"a", b"b"]).is_err());
    }

    #[test]
    fn the_host_of_an_absolute_target_counts() {
        assert_eq!(
            host(Version::HTTP_11, "http://target.mesh:1/x", &[b"header.mesh"]),
            found("target.mesh:1")
        );
        assert!(
            host(Version::HTTP_11, "http://target.mesh/x", &[b"a b"]).is_err(),
            "the header is checked all the same"
        );
    }

    #[test]
    fn http_2_names_its_host_once() {
        assert_eq!(host(Version::HTTP_2, "http://a.mesh/", &[]), found("a.mesh"));
        assert_eq!(host(Version::HTTP_2, "/", &[b"a.mesh"]), found("a.mesh"));
        assert_eq!(host(Version::HTTP_2, "http://a.mesh/", &[b"A.mesh:80"]), found("a.mesh"));
        assert!(host(Version::HTTP_2, "http://a.mesh/", &[b"b.mesh"]).unwrap_err().contains("b.mesh"));
        assert!(host(Version::HTTP_2, "/", &[]).unwrap_err().contains(":authority"));
    }

    #[test]
    fn what_is_no_host_is_refused_with_its_text() {
        for fine in [
            "a",
            "a.b:1",
            "127.0.0.1",
            "[::1]",
            "[2001:db8::1]:443",
            "under_score",
            "a.",
            "xn--bcher-kva.example",
        ] {
            assert_eq!(host(Version::HTTP_11, "/", &[fine.as_bytes()]), found(fine));
        }
        assert_eq!(host(Version::HTTP_11, "/", &[b"a:"]), found("a"), "a port may be empty");
        let long = "a/".repeat(4_000);
        for wrong in [
            "a b", "a, b", "http://a", "a/b", "user@a", "a:b", "a:1:2", "a:65536", ":80", "[::1", "[]",
            "[a]", "[::1]x", "a[::1]", "a%00", "\u{fc}", &long,
        ] {
            let said = host(Version::HTTP_11, "/", &[wrong.as_bytes()]).unwrap_err();
            assert!(said.contains("is no host") && said.len() < 400, "{wrong:?}: {said}");
        }
    }
}
