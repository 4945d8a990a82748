//! Redirects plain HTTP requests to HTTPS.

use super::forwarded::FORWARDED_HOST;
use http::HeaderValue;
use http::request::Parts;
use http::uri::Authority;

const HTTP_PORT_DEFAULT: u16 = 80;
const HTTPS_PORT_DEFAULT: u16 = 443;

/// The ports of a node that redirects to HTTPS.
#[derive(Debug, Clone, Copy)]
pub struct HttpsRedirect {
    /// The port of the HTTP listener.
    pub http_port: u16,
    /// The port of the HTTPS listener, or `None` if only a proxy serves HTTPS.
    pub https_port: Option<u16>,
}

impl HttpsRedirect {
    /// Returns the HTTPS URL of a validated request, or `None` if the request has no usable host.
    pub(super) fn location(self, request: &Parts) -> Option<HeaderValue> {
        // The host that the client requested, either from this node or from a trusted proxy.
        let requested: Authority = request.headers.get(FORWARDED_HOST)?.to_str().ok()?.parse().ok()?;
        // A client that used another port came through a proxy or a port mapping. The node's own HTTPS port
        // is then probably not the one that clients use either.
        let is_direct = requested.port_u16().unwrap_or(HTTP_PORT_DEFAULT) == self.http_port;
        let port = self.https_port.filter(|port| is_direct && *port != HTTPS_PORT_DEFAULT);
        let port = port.map(|port| format!(":{port}")).unwrap_or_default();
        let target = request.uri.path_and_query().map(|target| target.as_str());
        let target = target.filter(|target| target.starts_with('/')).unwrap_or("/");
        HeaderValue::try_from(format!("https://{}{port}{target}", requested.host())).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_location_has_the_port_at_which_the_client_reaches_https() {
        for (http_port, https_port, host, target, expected) in [
            (80, Some(443), "a.example", "/x?y=1", Some("https://a.example/x?y=1")),
            (80, Some(8443), "a.example", "/", Some("https://a.example:8443/")),
            (8080, Some(8083), "[::1]:8080", "//b.example", Some("https://[::1]:8083//b.example")),
            (8080, Some(8083), "a.example", "/", Some("https://a.example/")),
            (8080, None, "a.example:8080", "*", Some("https://a.example/")),
            (80, Some(443), "", "/", None),
            (80, Some(443), "a.example/path", "/", None),
        ] {
            let request = http::Request::get(target).header(FORWARDED_HOST, host).body(()).unwrap();
            let location = HttpsRedirect { http_port, https_port }.location(&request.into_parts().0);
            assert_eq!(location.as_ref().map(|url| url.to_str().unwrap()), expected, "{host} {target}");
        }
    }
}
