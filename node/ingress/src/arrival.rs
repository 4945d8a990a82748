//! What the node that a client reached makes of its request, before the mesh sees it: it is
//! checked, and its headers say what a guest behind several nodes could not find out.

use super::attempt::strip_hop_headers;
use super::forwarded::{self, Sender, list};
use super::frame::HEADERS_MAX;
use super::host;
use super::proxies::TrustedProxies;
use http::header::{CONNECTION, COOKIE, HOST, UPGRADE, VIA};
use http::request::Parts;
use http::uri::Scheme;
use http::{HeaderMap, HeaderValue, Method, StatusCode, Version};
use hyper::ext::Protocol;

/// Makes a client's request ready for the mesh, or says what is wrong with it.
///
/// Afterwards `Host` holds the host that counts, and the extensions the [`Scheme`] that the
/// client used.
pub fn admit(
    parts: &mut Parts,
    sender: Sender,
    proxies: &TrustedProxies,
) -> Result<(), (StatusCode, String)> {
    if parts.headers.len() > HEADERS_MAX {
        let text = format!("the request has {} headers, and {HEADERS_MAX} are allowed", parts.headers.len());
        return Err((StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, text));
    }
    let host = host::named(parts).map_err(|why| (StatusCode::BAD_REQUEST, why.to_string()))?;
    if let Some(protocol) = other_protocol(parts) {
        return Err((StatusCode::NOT_IMPLEMENTED, not_served(&protocol)));
    }
    // First of all: `Connection` may name any header, and would take away ours as well.
    strip_hop_headers(&mut parts.headers);
    join_cookies(&mut parts.headers);
    let https = forwarded::write(&mut parts.headers, sender, host.as_deref(), proxies);
    parts.headers.append(VIA, via(parts.version));
    parts.headers.remove(HOST);
    if let Some(Ok(host)) = host.map(|host| HeaderValue::from_str(&host)) {
        parts.headers.insert(HOST, host);
    }
    parts.extensions.insert(if https { Scheme::HTTPS } else { Scheme::HTTP });
    Ok(())
}

/// What is added to `Via` for a message of this version (RFC 9110, section 7.6.3). All nodes go
/// by one name: together they are one gateway.
pub fn via(version: Version) -> HeaderValue {
    HeaderValue::from_static(match version {
        Version::HTTP_10 => "1.0 orbweave",
        Version::HTTP_2 => "2.0 orbweave",
        _ => "1.1 orbweave",
    })
}

/// Offers that may be passed over: they are other ways to say the same.
const SAME_IN_OTHER_WORDS: [&str; 4] = ["h2c", "h2", "http", "tls"];

/// The protocol that the client wants to go on with, if an answer in HTTP is no use to it.
fn other_protocol(parts: &Parts) -> Option<String> {
    if parts.method == Method::CONNECT {
        let protocol = parts.extensions.get::<Protocol>();
        return Some(protocol.map_or("CONNECT", Protocol::as_str).to_owned());
    }
    // In HTTP/1.0 it means nothing, nor where `Connection` does not name it.
    let asks = parts.version == Version::HTTP_11
        && list(&parts.headers, &CONNECTION).any(|word| word.eq_ignore_ascii_case("upgrade"));
    let may_be_ignored = |offer: &&str| {
        let name = offer.split('/').next().unwrap_or_default();
        SAME_IN_OTHER_WORDS.iter().any(|same| name.eq_ignore_ascii_case(same))
    };
    let mut offers = list(&parts.headers, &UPGRADE).filter(|offer| !may_be_ignored(offer));
    offers.next().filter(|_| asks).map(str::to_owned)
}

fn not_served(protocol: &str) -> String {
    let shown: String = protocol.chars().take(40).collect();
    format!(
        "{shown} is not served here: a component answers requests of HTTP, and cannot take over the connection.\n\
         Ask without it; what a service has to say later can be read as server-sent events, or asked for again."
    )
}

/// HTTP/2 cuts `Cookie` into pieces, which nobody behind it expects (RFC 9113, section 8.2.3).
fn join_cookies(headers: &mut HeaderMap) {
    let pieces: Vec<&[u8]> = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
    if pieces.len() > 1
        && let Ok(whole) = HeaderValue::from_bytes(&pieces.join(&b"; "[..]))
    {
        headers.insert(COOKIE, whole);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::Request;
    use std::net::Ipv4Addr;

    fn parts(version: Version, target: &str, headers: &[(&str, &str)]) -> Parts {
        let mut request = Request::builder().version(version).uri(target);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.body(()).unwrap().into_parts().0
    }

    fn admitted(mut parts: Parts) -> Result<Parts, (StatusCode, String)> {
        let sender = Sender { address: Ipv4Addr::LOCALHOST.into(), https: true };
        admit(&mut parts, sender, &TrustedProxies::default()).map(|()| parts)
    }

    fn header<'p>(parts: &'p Parts, name: &str) -> Vec<&'p str> {
        parts.headers.get_all(name).iter().map(|value| value.to_str().unwrap()).collect()
    }

    #[test]
    fn a_request_goes_on_with_its_host_its_scheme_and_its_way() {
        let target = "http://target.mesh:81/x?y=1";
        let admitted =
            admitted(parts(Version::HTTP_11, target, &[("host", "other.mesh"), ("via", "1.0 old")])).unwrap();
        assert_eq!(header(&admitted, "host"), ["target.mesh:81"]);
        assert_eq!(header(&admitted, "via"), ["1.0 old", "1.1 orbweave"]);
        assert_eq!(header(&admitted, "x-forwarded-for"), ["127.0.0.1"]);
        assert_eq!(admitted.extensions.get(), Some(&Scheme::HTTPS));
    }

    #[test]
    fn a_client_cannot_have_the_forwarding_headers_taken_away() {
        let came = [
            ("host", "a"),
            ("connection", "close, x-forwarded-for, forwarded, via, host"),
            ("x-forwarded-for", "9.9.9.9"),
        ];
        let admitted = admitted(parts(Version::HTTP_11, "/", &came)).unwrap();
        assert_eq!(header(&admitted, "x-forwarded-for"), ["127.0.0.1"]);
        for name in ["forwarded", "via", "host"] {
            assert_eq!(header(&admitted, name).len(), 1, "{name}");
        }
        assert!(header(&admitted, "connection").is_empty());
    }

    #[test]
    fn an_upgrade_is_refused_unless_it_can_be_passed_over() {
        let ask = |version, connection: &str, upgrade: &str| {
            let came = [("host", "a"), ("connection", connection), ("upgrade", upgrade)];
            admitted(parts(version, "/", &came)).map(drop).map_err(|(status, text)| (status.as_u16(), text))
        };
        for offer in ["websocket", "h2c, WebSocket", "irc/6.9"] {
            let (status, text) = ask(Version::HTTP_11, "keep-alive, Upgrade", offer).unwrap_err();
            assert!(status == 501 && text.contains("is not served here"), "{offer}: {text}");
        }
        for offer in ["h2c", "HTTP/2.0", "TLS/1.0, h2c"] {
            assert_eq!(ask(Version::HTTP_11, "Upgrade, HTTP2-Settings", offer), Ok(()), "{offer}");
        }
        assert_eq!(ask(Version::HTTP_11, "close", "websocket"), Ok(()), "it is not meant for us");
        assert_eq!(ask(Version::HTTP_10, "upgrade", "websocket"), Ok(()));
    }

    #[test]
    fn a_tunnel_is_refused_and_its_protocol_named() {
        let mut tunnel = parts(Version::HTTP_2, "https://a/chat", &[]);
        tunnel.method = Method::CONNECT;
        tunnel.extensions.insert(Protocol::from_static("websocket"));
        let (status, text) = admitted(tunnel).unwrap_err();
        assert!(status == 501 && text.starts_with("websocket is not served here"), "{text}");
    }

    #[test]
    fn cookies_in_pieces_are_one_header() {
        let came = [("cookie", "a=1"), ("cookie", "b=2"), ("cookie", "c=3")];
        let admitted = admitted(parts(Version::HTTP_2, "http://a/", &came)).unwrap();
        assert_eq!(header(&admitted, "cookie"), ["a=1; b=2; c=3"]);
    }

    #[test]
    fn more_headers_than_another_node_would_read_are_refused() {
        let many: Vec<String> = (0..=HEADERS_MAX).map(|i| format!("x-{i}")).collect();
        let came: Vec<(&str, &str)> = many.iter().map(|name| (name.as_str(), "1")).collect();
        assert_eq!(admitted(parts(Version::HTTP_2, "http://a/", &came)).unwrap_err().0.as_u16(), 431);
    }
}
