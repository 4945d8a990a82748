//! Determines the host that a request is for (RFC 9112 section 3.2, RFC 9113 section 8.3.1).
//!
//! Intermediaries such as caches and filters also act on the host, so a request with an ambiguous host is
//! rejected.

use http::Version;
use http::header::HOST;
use http::request::Parts;
use http::uri::Authority;
use std::net::Ipv6Addr;

/// Maximum number of characters of an invalid host name that are quoted in an error response.
const QUOTED_HOST_CHARS_MAX: usize = 80;

/// An error in the host that a request specifies.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    #[error("the request has {} Host headers: send only one", .count)]
    MultipleHostHeaders { count: usize },
    #[error(
        "an HTTP/1.1 request must have a Host header: add the name of the service, such as `Host: \
         hello.mesh`"
    )]
    MissingHostHeader,
    #[error(
        "an HTTP/1.1 request must have a Host header, even if its target includes the host: add the header"
    )]
    HostOnlyInRequestTarget,
    #[error("the request has no host: set `:authority` in HTTP/2")]
    MissingAuthority,
    #[error("`:authority` is {authority:?}, but the Host header is {host_header:?}: send only one of them")]
    AuthorityMismatch { authority: String, host_header: String },
    #[error(
        "{request_part} has the invalid host {truncated_host:?}: use a name or an address, such as hello.mesh:8080"
    )]
    Malformed { request_part: &'static str, truncated_host: String },
}

/// Returns the request's host and optional port, from the request target or else the `Host` header. Returns
/// `None` if there is no host and the HTTP version allows that. An error describes the problem with the
/// request.
pub fn request_host(parts: &Parts) -> Result<Option<String>, HostError> {
    let mut headers = parts.headers.get_all(HOST).into_iter();
    let header = match (headers.next(), headers.count()) {
        (None, _) => None,
        (Some(header), 0) => {
            Some(validate_host("the Host header", &String::from_utf8_lossy(header.as_bytes()))?)
        }
        (_, more) => return Err(HostError::MultipleHostHeaders { count: more + 1 }),
    };
    let target =
        parts.uri.authority().map(|authority| validate_host("the request's target", authority.as_str()));
    let target = target.transpose()?;
    match (target, header) {
        (None, None) if parts.version == Version::HTTP_11 => Err(HostError::MissingHostHeader),
        // HTTP/1.1 requires the header even with an absolute target, although the target takes precedence.
        (Some(_), None) if parts.version == Version::HTTP_11 => Err(HostError::HostOnlyInRequestTarget),
        (None, None) if parts.version == Version::HTTP_2 => Err(HostError::MissingAuthority),
        (Some(target), Some(header))
            if parts.version == Version::HTTP_2 && !is_same_host(&target, &header) =>
        {
            Err(HostError::AuthorityMismatch { authority: target, host_header: header })
        }
        (target, header) => Ok(target.or(header)),
    }
}

/// Validates a host name or IP address with an optional port. An empty string is valid.
fn validate_host(source: &'static str, text: &str) -> Result<String, HostError> {
    if text.is_empty() || is_valid_authority(text) {
        return Ok(text.strip_suffix(':').unwrap_or(text).to_owned());
    }
    let shown: String = text.chars().take(QUOTED_HOST_CHARS_MAX).collect();
    Err(HostError::Malformed { request_part: source, truncated_host: shown })
}

fn is_valid_authority(text: &str) -> bool {
    let Ok(authority) = text.parse::<Authority>() else { return false };
    let host = authority.host();
    let Some(port) = text.strip_prefix(host) else { return false };
    let is_port_valid = match port.strip_prefix(':') {
        Some(digits) => {
            digits.bytes().all(|b| b.is_ascii_digit()) && (digits.is_empty() || digits.parse::<u16>().is_ok())
        }
        None => port.is_empty(),
    };
    let is_host_valid = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => !host.is_empty() && !host.contains(['[', ']']),
    };
    is_port_valid && is_host_valid
}

/// Returns whether two hosts are equal, ignoring case and the default ports 80 and 443.
fn is_same_host(a: &str, b: &str) -> bool {
    let normalize = |text: &str| {
        let text = text.strip_suffix(":80").or_else(|| text.strip_suffix(":443")).unwrap_or(text);
        text.to_ascii_lowercase()
    };
    normalize(a) == normalize(b)
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::Request;

    fn host(version: Version, target: &str, hosts: &[&[u8]]) -> Result<Option<String>, String> {
        let (mut parts, ()) = Request::builder().version(version).uri(target).body(()).unwrap().into_parts();
        for host in hosts {
            parts.headers.append(HOST, http::HeaderValue::from_bytes(host).unwrap());
        }
        request_host(&parts).map_err(|e| e.to_string())
    }

    fn found(text: &str) -> Result<Option<String>, String> {
        Ok(Some(text.to_owned()))
    }

    #[test]
    fn the_host_header_is_required_in_http_1_1_and_optional_in_http_1_0() {
        assert_eq!(host(Version::HTTP_11, "/", &[b"hello.mesh:8080"]), found("hello.mesh:8080"));
        assert_eq!(
            host(Version::HTTP_11, "/", &[b""]),
            found(""),
            "a target without an authority has an empty Host header"
        );
        assert!(host(Version::HTTP_11, "/", &[]).unwrap_err().contains("add the name of the service"));
        assert!(host(Version::HTTP_11, "http://a/", &[]).unwrap_err().contains("Host header"));
        assert!(host(Version::HTTP_11, "/", &[b"a", b"a"]).unwrap_err().contains("2 Host headers"));
        assert_eq!(host(Version::HTTP_10, "/", &[]), Ok(None));
        assert!(host(Version::HTTP_10, "/", &[b"a", b"b"]).is_err());
    }

    #[test]
    fn the_host_of_an_absolute_target_takes_precedence() {
        assert_eq!(
            host(Version::HTTP_11, "http://target.mesh:1/x", &[b"header.mesh"]),
            found("target.mesh:1")
        );
        assert!(
            host(Version::HTTP_11, "http://target.mesh/x", &[b"a b"]).is_err(),
            "the header is still validated"
        );
    }

    #[test]
    fn http_2_requires_one_unambiguous_host() {
        assert_eq!(host(Version::HTTP_2, "http://a.mesh/", &[]), found("a.mesh"));
        assert_eq!(host(Version::HTTP_2, "/", &[b"a.mesh"]), found("a.mesh"));
        assert_eq!(host(Version::HTTP_2, "http://a.mesh/", &[b"A.mesh:80"]), found("a.mesh"));
        assert!(host(Version::HTTP_2, "http://a.mesh/", &[b"b.mesh"]).unwrap_err().contains("b.mesh"));
        assert!(host(Version::HTTP_2, "/", &[]).unwrap_err().contains(":authority"));
    }

    #[test]
    fn an_invalid_host_is_rejected_and_quoted_in_the_error() {
        for valid in [
            "a",
            "a.b:1",
            "127.0.0.1",
            "[::1]",
            "[2001:db8::1]:443",
            "under_score",
            "a.",
            "xn--bcher-kva.example",
        ] {
            assert_eq!(host(Version::HTTP_11, "/", &[valid.as_bytes()]), found(valid));
        }
        assert_eq!(host(Version::HTTP_11, "/", &[b"a:"]), found("a"), "a port may be empty");
        let long = "a/".repeat(4_000);
        for invalid in [
            "a b", "a, b", "http://a", "a/b", "user@a", "a:b", "a:1:2", "a:65536", ":80", "[::1", "[]",
            "[a]", "[::1]x", "a[::1]", "a%00", "\u{fc}", &long,
        ] {
            let error = host(Version::HTTP_11, "/", &[invalid.as_bytes()]).unwrap_err();
            assert!(error.contains("has the invalid host") && error.len() < 400, "{invalid:?}: {error}");
        }
    }
}
