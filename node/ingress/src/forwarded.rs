//! Who a request is from, as its guest reads it: `Forwarded` (RFC 7239), and the
//! `X-Forwarded-…` headers that are older and better known.
//!
//! The node that the client reached writes them. What came with the request counts only
//! from a proxy that the operator named; from anybody else it is a claim, and goes. Such a
//! proxy is taken to write `X-Forwarded-For`, or to remove it: where it names other senders
//! than `Forwarded` does, the latter is what a client made up and the proxy passed on.

use super::proxies::TrustedProxies;
use http::{HeaderMap, HeaderName, HeaderValue, header::FORWARDED};
use std::fmt::{self, Write};
use std::net::IpAddr;

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// Senders of one request that are named; those farther away are left out.
const HOPS_MAX: usize = 32;

/// The other end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sender {
    /// Its address.
    pub address: IpAddr,
    /// Whether it speaks TLS with us.
    pub https: bool,
}

/// Writes into the headers who sent the request, for which host and by which protocol.
/// True when the client began with https, here or at a trusted proxy.
pub fn write(headers: &mut HeaderMap, sender: Sender, host: Option<&str>, proxies: &TrustedProxies) -> bool {
    if !proxies.contains(sender.address) {
        remove_claims(headers);
        let hop = Hop::new(sender, host);
        insert(headers, hop.to_string(), hop.node.to_string(), sender.https, host);
        return sender.https;
    }
    let mut hops = hops_before(headers);
    let words = |name: &HeaderName| list(headers, name).map(str::to_owned).collect::<Vec<_>>();
    let (protocols, hosts) = (words(&FORWARDED_PROTO), words(&FORWARDED_HOST));
    hops.push(Hop::new(sender, host));
    hops.drain(..hops.len().saturating_sub(HOPS_MAX));
    // The nearest sender that is no trusted proxy. What one farther away said of itself, or of
    // others, nobody vouches for.
    let client = hops.iter().rposition(|hop| !hop.node.is_among(proxies)).unwrap_or(0);
    let of_client = |values: Vec<String>| match values.len() == hops.len() - 1 {
        true => values.get(client).or(values.last()).cloned(),
        false => values.first().cloned(),
    };
    let protocol = of_client(protocols).or_else(|| hops[client].get("proto"));
    let https = protocol.as_ref().map_or(sender.https, |protocol| protocol.eq_ignore_ascii_case("https"));
    let host_asked = of_client(hosts).or_else(|| hops[client].get("host"));
    if client + 1 < hops.len() {
        hops[client].set("host", host_asked.as_deref());
        hops[client].set("proto", protocol.map(|_| protocol_name(https)));
    }

    let senders: Vec<String> = hops.iter().map(|hop| hop.node.to_string()).collect();
    let elements: Vec<String> = hops.iter().map(ToString::to_string).collect();
    insert(headers, elements.join(", "), senders.join(", "), https, host_asked.as_deref().or(host));
    https
}

fn insert(headers: &mut HeaderMap, elements: String, senders: String, https: bool, host: Option<&str>) {
    let values = [
        (FORWARDED, HeaderValue::try_from(elements).ok()),
        (FORWARDED_FOR, HeaderValue::try_from(senders).ok()),
        (FORWARDED_PROTO, Some(HeaderValue::from_static(protocol_name(https)))),
        (FORWARDED_HOST, host.and_then(|host| HeaderValue::from_str(host).ok())),
    ];
    // All of it was read from headers, or is ours: it is well formed.
    for (name, value) in values {
        if let Some(value) = value {
            headers.insert(name, value);
        }
    }
}

fn protocol_name(https: bool) -> &'static str {
    if https { "https" } else { "http" }
}

/// Takes away what a stranger says of itself, also where `_` stands for `-`: programs that see
/// headers as environment variables cannot tell the two apart.
fn remove_claims(headers: &mut HeaderMap) {
    let is_claim = |name: &HeaderName| {
        let name = name.as_str().replace('_', "-");
        name == "forwarded" || name == "x-real-ip" || name.starts_with("x-forwarded")
    };
    let candidates = headers.keys().filter(|name| name.as_str().starts_with(['f', 'x']));
    let claims: Vec<HeaderName> = candidates.filter(|name| is_claim(name)).cloned().collect();
    for name in claims {
        headers.remove(name);
    }
}

/// Those who had the request before a trusted proxy sent it here, the farthest first.
fn hops_before(headers: &HeaderMap) -> Vec<Hop> {
    let forwarded: Vec<&str> = texts(headers, &FORWARDED).collect();
    let hops = elements(&forwarded.join(",")).unwrap_or_default();
    let senders: Vec<Node> = list(headers, &FORWARDED_FOR).map(Node::read).collect();
    if senders.is_empty() || senders.iter().eq(hops.iter().map(|hop| &hop.node)) {
        return hops;
    }
    senders.into_iter().map(|node| Hop { node, pairs: Vec::new() }).collect()
}

/// The values of a header that is a list of words.
pub(super) fn list<'h>(headers: &'h HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'h str> + use<'h> {
    texts(headers, name).flat_map(|text| text.split(',')).map(str::trim).filter(|value| !value.is_empty())
}

fn texts<'h>(headers: &'h HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'h str> + use<'h> {
    headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok())
}

/// One who sent the request, and what the next one says of how it came.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Hop {
    node: Node,
    pairs: Vec<(String, String)>,
}

impl Hop {
    fn new(sender: Sender, host: Option<&str>) -> Self {
        let mut hop = Self { node: Node::Address(sender.address.to_canonical()), pairs: Vec::new() };
        hop.set("host", host.filter(|host| !host.is_empty()));
        hop.set("proto", Some(protocol_name(sender.https)));
        hop
    }

    fn get(&self, name: &str) -> Option<String> {
        self.pairs.iter().find(|(n, _)| n == name).map(|(_, value)| value.clone())
    }

    fn set(&mut self, name: &str, value: Option<&str>) {
        let Some(value) = value else { return };
        self.pairs.retain(|(n, _)| n != name);
        self.pairs.push((name.to_owned(), value.to_owned()));
    }
}

impl fmt::Display for Hop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.node {
            Node::Address(IpAddr::V6(v6)) => write!(f, "for=\"[{v6}]\"")?,
            node => write!(f, "for={node}")?,
        }
        self.pairs.iter().try_for_each(|(name, value)| write!(f, ";{name}={}", Quoted(value)))
    }
}

/// A sender: an address, or a name that hides it.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Node {
    Address(IpAddr),
    Name(String),
}

impl Node {
    /// Reads one as either header writes it, without its port.
    fn read(text: &str) -> Self {
        let host = match text.strip_prefix('[') {
            Some(rest) => rest.split(']').next().unwrap_or_default(),
            None if text.matches(':').count() == 1 => text.split(':').next().unwrap_or_default(),
            None => text,
        };
        match host.parse::<IpAddr>() {
            Ok(address) => Self::Address(address.to_canonical()),
            Err(_) if host.starts_with('_') && host.bytes().all(is_token) => Self::Name(host.to_owned()),
            Err(_) => Self::Name("unknown".to_owned()),
        }
    }

    fn is_among(&self, proxies: &TrustedProxies) -> bool {
        matches!(self, Self::Address(address) if proxies.contains(*address))
    }
}

/// As `X-Forwarded-For` writes it.
impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => address.fmt(f),
            Self::Name(name) => f.write_str(name),
        }
    }
}

/// The elements of a `Forwarded` header, or `None` where it is not well formed.
fn elements(text: &str) -> Option<Vec<Hop>> {
    let mut hops = Vec::new();
    for element in split(text, ',')? {
        let mut hop = Hop { node: Node::Name("unknown".to_owned()), pairs: Vec::new() };
        for pair in split(element, ';')?.into_iter().filter(|pair| !pair.trim().is_empty()) {
            let (name, value) = pair.trim().split_once('=')?;
            let (name, value) = (name.to_ascii_lowercase(), unquoted(value)?);
            if name.is_empty() || !name.bytes().all(is_token) {
                return None;
            }
            match name.as_str() {
                "for" => hop.node = Node::read(&value),
                _ => hop.set(&name, Some(&value)),
            }
        }
        hops.push(hop);
    }
    Some(hops)
}

/// Cuts at a character that stands outside quotes; `None` where a quote is not closed.
fn split(text: &str, at: char) -> Option<Vec<&str>> {
    let (mut quoted, mut escaped) = (false, false);
    let parts = text.split(|c: char| {
        let cuts = c == at && !quoted;
        match c {
            _ if escaped => escaped = false,
            '\\' if quoted => escaped = true,
            '"' => quoted = !quoted,
            _ => {}
        }
        cuts
    });
    let parts = parts.filter(|part| !part.trim().is_empty()).collect();
    (!quoted).then_some(parts)
}

fn unquoted(value: &str) -> Option<String> {
    let Some(inner) = value.strip_prefix('"') else {
        // Many leave out the quotes that a port needs.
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

/// A value of a pair, in quotes where it needs them.
struct Quoted<'a>(&'a str);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.0.is_empty() && self.0.bytes().all(is_token) {
            return f.write_str(self.0);
        }
        f.write_char('"')?;
        for c in self.0.chars() {
            if matches!(c, '"' | '\\') {
                f.write_char('\\')?;
            }
            f.write_char(c)?;
        }
        f.write_char('"')
    }
}

/// A character of a token (RFC 9110, section 5.6.2).
fn is_token(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENT: Sender =
        Sender { address: IpAddr::V4(std::net::Ipv4Addr::new(198, 51, 100, 7)), https: false };

    /// The four headers after a request with these came from `sender`, and whether it is https.
    fn written(
        sender: Sender,
        proxies: &str,
        came: &[(&str, &str)],
    ) -> (String, String, String, String, bool) {
        let mut headers = HeaderMap::new();
        for (name, value) in came {
            headers.append(name.parse::<HeaderName>().unwrap(), value.parse().unwrap());
        }
        let proxies =
            TrustedProxies(proxies.split_whitespace().map(|range| range.parse().unwrap()).collect());
        let https = write(&mut headers, sender, Some("hello.mesh:8080"), &proxies);
        let text = |name| {
            assert!(headers.get_all(&name).iter().count() <= 1, "{name} once");
            headers.get(&name).map_or("", |value| value.to_str().unwrap()).to_owned()
        };
        (text(FORWARDED), text(FORWARDED_FOR), text(FORWARDED_HOST), text(FORWARDED_PROTO), https)
    }

    fn told(
        forwarded: &str,
        senders: &str,
        host: &str,
        protocol: &str,
    ) -> (String, String, String, String, bool) {
        (forwarded.to_owned(), senders.to_owned(), host.to_owned(), protocol.to_owned(), protocol == "https")
    }

    #[test]
    fn a_guest_reads_the_true_address_whatever_its_client_claims() {
        let true_address = told(
            "for=198.51.100.7;host=\"hello.mesh:8080\";proto=http",
            "198.51.100.7",
            "hello.mesh:8080",
            "http",
        );
        assert_eq!(written(CLIENT, "", &[]), true_address);
        let claims = [
            ("forwarded", "for=192.0.2.1;proto=https"),
            ("x-forwarded-for", "192.0.2.1"),
            ("x-forwarded-for", "192.0.2.2"),
            ("x-forwarded-proto", "https"),
            ("x-forwarded-host", "bank.example"),
        ];
        assert_eq!(written(CLIENT, "", &claims), true_address);
        assert_eq!(written(CLIENT, "10.0.0.0/8", &claims), true_address, "another one is trusted");
    }

    #[test]
    fn other_names_for_the_same_claim_go_too() {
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
        remove_claims(&mut headers);
        assert_eq!(headers.keys().map(HeaderName::as_str).collect::<Vec<_>>(), ["x-request-id"]);
    }

    #[test]
    fn addresses_of_ipv6_are_written_as_each_header_wants_them() {
        let sender = |address: &str| Sender { address: address.parse().unwrap(), https: true };
        let (forwarded, senders, ..) = written(sender("2001:db8::7"), "", &[]);
        assert_eq!(forwarded, "for=\"[2001:db8::7]\";host=\"hello.mesh:8080\";proto=https");
        assert_eq!(senders, "2001:db8::7");
        assert_eq!(
            written(sender("::ffff:192.0.2.3"), "", &[]).1,
            "192.0.2.3",
            "as a socket for both kinds gives it"
        );
    }

    #[test]
    fn what_a_trusted_proxy_says_stays_and_its_own_address_is_added() {
        let came = [
            ("x-forwarded-for", "192.0.2.1"),
            ("x-forwarded-proto", "https"),
            ("x-forwarded-host", "shop.example"),
        ];
        let expected = told(
            "for=192.0.2.1;host=shop.example;proto=https, for=198.51.100.7;host=\"hello.mesh:8080\";proto=http",
            "192.0.2.1, 198.51.100.7",
            "shop.example",
            "https",
        );
        assert_eq!(written(CLIENT, "198.51.100.0/24", &came), expected);
        let came = [
            ("forwarded", "For=\"[2001:db8::1]:4711\"; by=_edge;proto=https"),
            ("forwarded", "for=203.0.113.1:80"),
        ];
        let (forwarded, senders, _, protocol, _) = written(CLIENT, "198.51.100.0/24 203.0.113.0/24", &came);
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
    fn a_proxy_that_names_nobody_is_the_sender_itself() {
        assert_eq!(written(CLIENT, "198.51.100.7", &[]).1, "198.51.100.7");
        let (_, _, _, protocol, https) = written(CLIENT, "198.51.100.7", &[("x-forwarded-proto", "https")]);
        assert_eq!((protocol.as_str(), https), ("https", true));
    }

    #[test]
    fn a_header_that_the_proxy_only_passed_on_does_not_count() {
        // A proxy that writes `X-Forwarded-For` alone leaves what its client put into `Forwarded`.
        let came = [("forwarded", "for=10.0.0.1;proto=https"), ("x-forwarded-for", "192.0.2.66")];
        let (forwarded, senders, _, protocol, _) = written(CLIENT, "198.51.100.7", &came);
        assert!(forwarded.starts_with("for=192.0.2.66, for=198.51.100.7;"), "{forwarded}");
        assert_eq!((senders.as_str(), protocol.as_str()), ("192.0.2.66, 198.51.100.7", "http"));
    }

    #[test]
    fn the_protocol_is_that_of_the_nearest_stranger() {
        // The client of the outer proxy claims to be a third one, with https.
        let came = [
            ("x-forwarded-for", "10.0.0.1, 192.0.2.66, 203.0.113.5"),
            ("x-forwarded-proto", "https, http, https"),
        ];
        assert!(!written(CLIENT, "198.51.100.7 203.0.113.5", &came).4);
        assert!(written(CLIENT, "198.51.100.7", &came).4);
    }

    #[test]
    fn what_is_not_well_formed_is_unknown_and_long_ways_are_cut() {
        for odd in ["for=\"", "for", "=a", "for=a b", "for=\"a\\", ";;,,", "for=<script>"] {
            let (forwarded, ..) = written(CLIENT, "198.51.100.7", &[("forwarded", odd)]);
            assert!(
                forwarded.ends_with("for=198.51.100.7;host=\"hello.mesh:8080\";proto=http"),
                "{odd}: {forwarded}"
            );
        }
        let senders = written(CLIENT, "198.51.100.7", &[("x-forwarded-for", "me, _hidden, [::1, 1.2.3")]).1;
        assert_eq!(senders, "unknown, _hidden, ::1, unknown, 198.51.100.7");
        let many = "192.0.2.1,".repeat(5_000);
        let senders = written(CLIENT, "198.51.100.7", &[("x-forwarded-for", &many)]).1;
        assert_eq!(senders.split(", ").count(), HOPS_MAX);
        assert!(senders.ends_with("192.0.2.1, 198.51.100.7"));
    }

    #[test]
    fn a_quoted_value_may_hold_what_cuts_others() {
        let hops = elements(r#"for=192.0.2.1;ext="a,b;c\"d" , for=unknown"#).unwrap();
        assert_eq!((hops.len(), hops[0].get("ext").unwrap()), (2, "a,b;c\"d".to_owned()));
        assert_eq!(hops[0].to_string(), r#"for=192.0.2.1;ext="a,b;c\"d""#);
    }
}
