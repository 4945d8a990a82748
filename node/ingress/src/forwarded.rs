//! The headers that identify a request's client to the guest: `Forwarded` (RFC 7239) and the older, more
//! widely used `X-Forwarded-…` headers.
//!
//! The node that receives the request writes them. Incoming values are kept only if they come from a trusted
//! proxy, and are removed otherwise. A trusted proxy is assumed to write or remove `X-Forwarded-For`. If that
//! header lists different senders than `Forwarded`, then `Forwarded` is treated as forged by the client and
//! passed through by the proxy.

use super::proxies::TrustedProxies;
use http::{HeaderMap, HeaderName, HeaderValue, header::FORWARDED};
use std::fmt::{self, Write};
use std::net::IpAddr;

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
pub(super) const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// Maximum number of hops listed in a request's forwarding headers. The most distant hops are dropped.
const FORWARDED_HOPS_MAX: usize = 32;

/// The remote end of a client connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RemoteClient {
    /// The remote IP address.
    pub address: IpAddr,
    /// Whether the connection uses TLS.
    pub is_https: bool,
}

/// Writes the forwarding headers with the request's senders, host and protocol. Returns `true` if the client
/// used HTTPS, either to this node or to a trusted proxy.
pub fn write_forwarding_headers(
    headers: &mut HeaderMap,
    sender: RemoteClient,
    host: Option<&str>,
    proxies: &TrustedProxies,
) -> bool {
    if !proxies.contains(sender.address) {
        remove_untrusted_headers(headers);
        let address = sender.address.to_canonical().to_string();
        let element = only_element(&address, host, sender.is_https);
        insert_forwarding_headers(headers, element, address, sender.is_https, host);
        return sender.is_https;
    }
    let mut hops = previous_hops(headers);
    let header_values = |name: &HeaderName| {
        comma_separated_header_items(headers, name).map(str::to_owned).collect::<Vec<_>>()
    };
    let (protocols, hosts) = (header_values(&FORWARDED_PROTO), header_values(&FORWARDED_HOST));
    hops.push(ForwardedHop::new(sender, host));
    hops.drain(..hops.len().saturating_sub(FORWARDED_HOPS_MAX));
    // The client is the nearest sender that is not a trusted proxy. Information from more distant hops cannot
    // be verified.
    let client = hops.iter().rposition(|hop| !hop.node.is_trusted_proxy(proxies)).unwrap_or(0);
    let client_value = |values: Vec<String>| match values.len() == hops.len() - 1 {
        true => values.get(client).or(values.last()).cloned(),
        false => values.first().cloned(),
    };
    let protocol = client_value(protocols).or_else(|| hops[client].parameter("proto"));
    let https = protocol.as_ref().map_or(sender.is_https, |protocol| protocol.eq_ignore_ascii_case("https"));
    let requested_host = client_value(hosts).or_else(|| hops[client].parameter("host"));
    if client + 1 < hops.len() {
        hops[client].set_parameter("host", requested_host.as_deref());
        hops[client].set_parameter("proto", protocol.map(|_| protocol_name(https)));
    }

    let senders: Vec<String> = hops.iter().map(|hop| hop.node.to_string()).collect();
    let elements: Vec<String> = hops.iter().map(ToString::to_string).collect();
    insert_forwarding_headers(
        headers,
        elements.join(", "),
        senders.join(", "),
        https,
        requested_host.as_deref().or(host),
    );
    https
}

/// Formats the same text as [`ForwardedHop`] with one allocation, because nearly every request needs it.
fn only_element(address: &str, host: Option<&str>, https: bool) -> String {
    let (open, close) = if address.contains(':') { ("\"[", "]\"") } else { ("", "") };
    let mut element = String::with_capacity(96);
    element.extend(["for=", open, address, close]);
    if let Some(host) = host.filter(|host| !host.is_empty()) {
        let _ = write!(element, ";host={}", QuotedValue(host));
    }
    element.extend([";proto=", protocol_name(https)]);
    element
}

/// Returns the nearest sender that is not a trusted proxy, according to `X-Forwarded-For`.
pub fn client_address(headers: &HeaderMap, sender: RemoteClient, proxies: &TrustedProxies) -> IpAddr {
    let mut client = sender.address.to_canonical();
    if !proxies.contains(client) {
        return client;
    }
    let mut earlier: Vec<&str> = comma_separated_header_items(headers, &FORWARDED_FOR).collect();
    while proxies.contains(client)
        && let Some(Ok(address)) = earlier.pop().map(str::parse)
    {
        client = address;
    }
    client
}

fn insert_forwarding_headers(
    headers: &mut HeaderMap,
    elements: String,
    senders: String,
    https: bool,
    host: Option<&str>,
) {
    let values = [
        (FORWARDED, HeaderValue::try_from(elements).ok()),
        (FORWARDED_FOR, HeaderValue::try_from(senders).ok()),
        (FORWARDED_PROTO, Some(HeaderValue::from_static(protocol_name(https)))),
        (FORWARDED_HOST, host.and_then(|host| HeaderValue::from_str(host).ok())),
    ];
    // All values were read from headers or generated here, so they are valid.
    for (name, value) in values {
        if let Some(value) = value {
            headers.insert(name, value);
        }
    }
}

fn protocol_name(https: bool) -> &'static str {
    if https { "https" } else { "http" }
}

/// Removes the forwarding headers of an untrusted sender. Also matches names with `_` in place of `-`,
/// because programs that receive headers as environment variables cannot distinguish the two.
fn remove_untrusted_headers(headers: &mut HeaderMap) {
    let is_forwarding_header = |name: &HeaderName| {
        let name = name.as_str().replace('_', "-");
        name == "forwarded" || name == "x-real-ip" || name.starts_with("x-forwarded")
    };
    let candidates = headers.keys().filter(|name| name.as_str().starts_with(['f', 'x']));
    let untrusted: Vec<HeaderName> = candidates.filter(|name| is_forwarding_header(name)).cloned().collect();
    for name in untrusted {
        headers.remove(name);
    }
}

/// Returns the hops before the trusted proxy that sent the request, most distant first.
fn previous_hops(headers: &HeaderMap) -> Vec<ForwardedHop> {
    let forwarded: Vec<&str> = header_strings(headers, &FORWARDED).collect();
    let hops = parse_forwarded(&forwarded.join(",")).unwrap_or_default();
    let senders: Vec<ForwardedNode> =
        comma_separated_header_items(headers, &FORWARDED_FOR).map(ForwardedNode::parse).collect();
    if senders.is_empty() || senders.iter().eq(hops.iter().map(|hop| &hop.node)) {
        return hops;
    }
    senders.into_iter().map(|node| ForwardedHop { node, parameters: Vec::new() }).collect()
}

/// Iterates over the items of a comma-separated header.
pub(super) fn comma_separated_header_items<'h>(
    headers: &'h HeaderMap,
    name: &HeaderName,
) -> impl Iterator<Item = &'h str> + use<'h> {
    header_strings(headers, name)
        .flat_map(|text| text.split(','))
        .map(str::trim)
        .filter(|value| !value.is_empty())
}

fn header_strings<'h>(headers: &'h HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'h str> + use<'h> {
    headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok())
}

/// One element of a `Forwarded` header. It describes one client or proxy that the request passed through.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ForwardedHop {
    node: ForwardedNode,
    parameters: Vec<(String, String)>,
}

impl ForwardedHop {
    fn new(sender: RemoteClient, host: Option<&str>) -> Self {
        let mut hop =
            Self { node: ForwardedNode::Address(sender.address.to_canonical()), parameters: Vec::new() };
        hop.set_parameter("host", host.filter(|host| !host.is_empty()));
        hop.set_parameter("proto", Some(protocol_name(sender.is_https)));
        hop
    }

    fn parameter(&self, name: &str) -> Option<String> {
        self.parameters.iter().find(|(n, _)| n == name).map(|(_, value)| value.clone())
    }

    fn set_parameter(&mut self, name: &str, value: Option<&str>) {
        let Some(value) = value else { return };
        self.parameters.retain(|(n, _)| n != name);
        self.parameters.push((name.to_owned(), value.to_owned()));
    }
}

impl fmt::Display for ForwardedHop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.node {
            ForwardedNode::Address(IpAddr::V6(v6)) => write!(f, "for=\"[{v6}]\"")?,
            node => write!(f, "for={node}")?,
        }
        self.parameters.iter().try_for_each(|(name, value)| write!(f, ";{name}={}", QuotedValue(value)))
    }
}

/// The identifier of a client or proxy in a forwarding header: an IP address or an obfuscated name.
#[derive(Debug, Clone, PartialEq, Eq)]
enum ForwardedNode {
    Address(IpAddr),
    ObfuscatedName(String),
}

impl ForwardedNode {
    /// Parses a sender in the format of `Forwarded` or `X-Forwarded-For`, ignoring its port.
    fn parse(text: &str) -> Self {
        let host = match text.strip_prefix('[') {
            Some(rest) => rest.split(']').next().unwrap_or_default(),
            None if text.matches(':').count() == 1 => text.split(':').next().unwrap_or_default(),
            None => text,
        };
        match host.parse::<IpAddr>() {
            Ok(address) => Self::Address(address.to_canonical()),
            Err(_) if host.starts_with('_') && host.bytes().all(is_token_char) => {
                Self::ObfuscatedName(host.to_owned())
            }
            Err(_) => Self::ObfuscatedName("unknown".to_owned()),
        }
    }

    fn is_trusted_proxy(&self, proxies: &TrustedProxies) -> bool {
        matches!(self, Self::Address(address) if proxies.contains(*address))
    }
}

/// Formats the sender for `X-Forwarded-For`.
impl fmt::Display for ForwardedNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => address.fmt(f),
            Self::ObfuscatedName(name) => f.write_str(name),
        }
    }
}

/// Parses the elements of a `Forwarded` header. Returns `None` if it is malformed.
fn parse_forwarded(text: &str) -> Option<Vec<ForwardedHop>> {
    let mut hops = Vec::new();
    for element in split_outside_quotes(text, ',')? {
        let mut hop = ForwardedHop {
            node: ForwardedNode::ObfuscatedName("unknown".to_owned()),
            parameters: Vec::new(),
        };
        for pair in split_outside_quotes(element, ';')?.into_iter().filter(|pair| !pair.trim().is_empty()) {
            let (name, value) = pair.trim().split_once('=')?;
            let (name, value) = (name.to_ascii_lowercase(), unquote(value)?);
            if name.is_empty() || !name.bytes().all(is_token_char) {
                return None;
            }
            match name.as_str() {
                "for" => hop.node = ForwardedNode::parse(&value),
                _ => hop.set_parameter(&name, Some(&value)),
            }
        }
        hops.push(hop);
    }
    Some(hops)
}

/// Splits `text` at each separator outside quotes. Returns `None` if a quote is not closed.
fn split_outside_quotes(text: &str, separator: char) -> Option<Vec<&str>> {
    let (mut quoted, mut escaped) = (false, false);
    let parts = text.split(|c: char| {
        let is_separator = c == separator && !quoted;
        match c {
            _ if escaped => escaped = false,
            '\\' if quoted => escaped = true,
            '"' => quoted = !quoted,
            _ => {}
        }
        is_separator
    });
    let parts = parts.filter(|part| !part.trim().is_empty()).collect();
    (!quoted).then_some(parts)
}

fn unquote(value: &str) -> Option<String> {
    let Some(inner) = value.strip_prefix('"') else {
        // Many proxies omit the quotes that a value with a port requires.
        return (!value.contains([' ', '\t', '"'])).then(|| value.to_owned());
    };
    let (mut text, mut escaped) = (String::new(), false);
    for c in inner.strip_suffix('"')?.chars() {
        if c == '\\' && !escaped {
            escaped = true;
        } else {
            escaped = false;
            text.push(c);
        }
    }
    Some(text)
}

/// Formats a parameter value, quoting it if necessary.
struct QuotedValue<'a>(&'a str);

impl fmt::Display for QuotedValue<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.0.is_empty() && self.0.bytes().all(is_token_char) {
            return f.write_str(self.0);
        }
        f.write_char('"')?;
        let mut start = 0;
        for (at, _) in self.0.match_indices(['"', '\\']) {
            write!(f, "{}\\", &self.0[start..at])?;
            start = at;
        }
        f.write_str(&self.0[start..])?;
        f.write_char('"')
    }
}

/// Returns whether `byte` is a token character (RFC 9110, section 5.6.2).
fn is_token_char(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENT: RemoteClient =
        RemoteClient { address: IpAddr::V4(std::net::Ipv4Addr::new(198, 51, 100, 7)), is_https: false };

    /// Processes a request from `sender`. Returns the four forwarding headers and whether the client used
    /// HTTPS.
    fn forwarded_headers(
        sender: RemoteClient,
        proxies: &str,
        incoming: &[(&str, &str)],
    ) -> (String, String, String, String, bool) {
        let mut headers = HeaderMap::new();
        for (name, value) in incoming {
            headers.append(name.parse::<HeaderName>().unwrap(), value.parse().unwrap());
        }
        let proxies =
            TrustedProxies(proxies.split_whitespace().map(|range| range.parse().unwrap()).collect());
        let https = write_forwarding_headers(&mut headers, sender, Some("hello.mesh:8080"), &proxies);
        let text = |name| {
            assert!(headers.get_all(&name).iter().count() <= 1, "{name} must appear at most once");
            headers.get(&name).map_or("", |value| value.to_str().unwrap()).to_owned()
        };
        (text(FORWARDED), text(FORWARDED_FOR), text(FORWARDED_HOST), text(FORWARDED_PROTO), https)
    }

    fn expected_headers(
        forwarded: &str,
        senders: &str,
        host: &str,
        protocol: &str,
    ) -> (String, String, String, String, bool) {
        (forwarded.to_owned(), senders.to_owned(), host.to_owned(), protocol.to_owned(), protocol == "https")
    }

    #[test]
    fn a_guest_reads_the_true_address_whatever_its_client_claims() {
        let true_address = expected_headers(
            "for=198.51.100.7;host=\"hello.mesh:8080\";proto=http",
            "198.51.100.7",
            "hello.mesh:8080",
            "http",
        );
        assert_eq!(forwarded_headers(CLIENT, "", &[]), true_address);
        let claims = [
            ("forwarded", "for=192.0.2.1;proto=https"),
            ("x-forwarded-for", "192.0.2.1"),
            ("x-forwarded-for", "192.0.2.2"),
            ("x-forwarded-proto", "https"),
            ("x-forwarded-host", "bank.example"),
        ];
        assert_eq!(forwarded_headers(CLIENT, "", &claims), true_address);
        assert_eq!(
            forwarded_headers(CLIENT, "10.0.0.0/8", &claims),
            true_address,
            "the sender is not among the trusted proxies"
        );
    }

    #[test]
    fn alternative_forwarding_header_names_are_removed() {
        let mut headers = HeaderMap::new();
        for name in [
            "x-real-ip",
            "x_forwarded_for",
            "x-forwarded-port",
            "x-forwarded_prefix",
            "x_real_ip",
            "x-request-id",
        ] {
            headers.insert(name.parse::<HeaderName>().unwrap(), HeaderValue::from_static("1"));
        }
        remove_untrusted_headers(&mut headers);
        assert_eq!(headers.keys().map(HeaderName::as_str).collect::<Vec<_>>(), ["x-request-id"]);
    }

    #[test]
    fn ipv6_addresses_use_the_format_of_each_header() {
        let sender = |address: &str| RemoteClient { address: address.parse().unwrap(), is_https: true };
        let (forwarded, senders, ..) = forwarded_headers(sender("2001:db8::7"), "", &[]);
        assert_eq!(forwarded, "for=\"[2001:db8::7]\";host=\"hello.mesh:8080\";proto=https");
        assert_eq!(senders, "2001:db8::7");
        assert_eq!(
            forwarded_headers(sender("::ffff:192.0.2.3"), "", &[]).1,
            "192.0.2.3",
            "an IPv4-mapped address from a dual-stack socket"
        );
    }

    #[test]
    fn headers_from_a_trusted_proxy_are_kept_and_its_address_is_appended() {
        let incoming = [
            ("x-forwarded-for", "192.0.2.1"),
            ("x-forwarded-proto", "https"),
            ("x-forwarded-host", "shop.example"),
        ];
        let expected = expected_headers(
            "for=192.0.2.1;host=shop.example;proto=https, for=198.51.100.7;host=\"hello.mesh:8080\";proto=http",
            "192.0.2.1, 198.51.100.7",
            "shop.example",
            "https",
        );
        assert_eq!(forwarded_headers(CLIENT, "198.51.100.0/24", &incoming), expected);
        let incoming = [
            ("forwarded", "For=\"[2001:db8::1]:4711\"; by=_edge;proto=https"),
            ("forwarded", "for=203.0.113.1:80"),
        ];
        let (forwarded, senders, _, protocol, _) =
            forwarded_headers(CLIENT, "198.51.100.0/24 203.0.113.0/24", &incoming);
        assert_eq!(
            forwarded,
            "for=\"[2001:db8::1]\";by=_edge;proto=https, for=203.0.113.1, \
             for=198.51.100.7;host=\"hello.mesh:8080\";proto=http"
        );
        assert_eq!(
            (senders.as_str(), protocol.as_str()),
            ("2001:db8::1, 203.0.113.1, 198.51.100.7", "https")
        );
    }

    #[test]
    fn a_proxy_that_lists_no_client_is_treated_as_the_client() {
        assert_eq!(forwarded_headers(CLIENT, "198.51.100.7", &[]).1, "198.51.100.7");
        let (_, _, _, protocol, https) =
            forwarded_headers(CLIENT, "198.51.100.7", &[("x-forwarded-proto", "https")]);
        assert_eq!((protocol.as_str(), https), ("https", true));
    }

    #[test]
    fn a_forwarded_header_that_the_proxy_passed_through_is_ignored() {
        // A proxy that only writes `X-Forwarded-For` passes its client's `Forwarded` header through.
        let incoming = [("forwarded", "for=10.0.0.1;proto=https"), ("x-forwarded-for", "192.0.2.66")];
        let (forwarded, senders, _, protocol, _) = forwarded_headers(CLIENT, "198.51.100.7", &incoming);
        assert!(forwarded.starts_with("for=192.0.2.66, for=198.51.100.7;"), "{forwarded}");
        assert_eq!((senders.as_str(), protocol.as_str()), ("192.0.2.66, 198.51.100.7", "http"));
    }

    #[test]
    fn the_protocol_comes_from_the_nearest_untrusted_hop() {
        // The outer proxy's client pretends to be a third proxy that received the request over HTTPS.
        let incoming = [
            ("x-forwarded-for", "10.0.0.1, 192.0.2.66, 203.0.113.5"),
            ("x-forwarded-proto", "https, http, https"),
        ];
        assert!(!forwarded_headers(CLIENT, "198.51.100.7 203.0.113.5", &incoming).4);
        assert!(forwarded_headers(CLIENT, "198.51.100.7", &incoming).4);
    }

    #[test]
    fn malformed_senders_become_unknown_and_long_hop_lists_are_truncated() {
        for malformed in ["for=\"", "for", "=a", "for=a b", "for=\"a\\", ";;,,", "for=<script>"] {
            let (forwarded, ..) = forwarded_headers(CLIENT, "198.51.100.7", &[("forwarded", malformed)]);
            assert!(
                forwarded.ends_with("for=198.51.100.7;host=\"hello.mesh:8080\";proto=http"),
                "{malformed}: {forwarded}"
            );
        }
        let senders =
            forwarded_headers(CLIENT, "198.51.100.7", &[("x-forwarded-for", "me, _hidden, [::1, 1.2.3")]).1;
        assert_eq!(senders, "unknown, _hidden, ::1, unknown, 198.51.100.7");
        let many = "192.0.2.1,".repeat(5_000);
        let senders = forwarded_headers(CLIENT, "198.51.100.7", &[("x-forwarded-for", &many)]).1;
        assert_eq!(senders.split(", ").count(), FORWARDED_HOPS_MAX);
        assert!(senders.ends_with("192.0.2.1, 198.51.100.7"));
    }

    #[test]
    fn a_quoted_value_may_contain_separators() {
        let hops = parse_forwarded(r#"for=192.0.2.1;ext="a,b;c\"d" , for=unknown"#).unwrap();
        assert_eq!((hops.len(), hops[0].parameter("ext").unwrap()), (2, "a,b;c\"d".to_owned()));
        assert_eq!(hops[0].to_string(), r#"for=192.0.2.1;ext="a,b;c\"d""#);
    }
}
