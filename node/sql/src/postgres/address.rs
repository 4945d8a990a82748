//! Parses PostgreSQL's URLs and `key=value` strings. Errors never include the input, which may contain a
//! password.

use percent_encoding::percent_decode_str;
use std::fmt;
use std::net::Ipv6Addr;

const DEFAULT_PORT: u16 = 5432;
const ADDRESS_BYTES_MAX: usize = 8 * 1024;
const SERVERS_MAX: usize = 16;
/// Upper limit of `pool_max_conns`. It leaves some of a workload's connections for cancelling statements.
const POOL_SIZE_MAX: usize = 48;
/// Options that change neither the server that is reached nor the meaning of statements.
const IGNORED_OPTIONS: [&str; 8] = [
    "application_name",
    "channel_binding",
    "connect_timeout",
    "keepalives",
    "keepalives_idle",
    "sslnegotiation",
    "sslrootcert",
    "target_session_attrs",
];

/// The servers, database and options of a connection string.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Address {
    /// The primary and its standbys, in any order. Never empty.
    pub servers: Vec<Server>,
    /// The database.
    pub database: Option<String>,
    /// The user.
    pub user: Option<String>,
    /// The password.
    pub password: Option<String>,
    /// Whether `sslmode` requires or disables TLS. `None` if it is absent or does neither.
    pub requires_tls: Option<bool>,
    /// The maximum number of connections, from `pool_max_conns`.
    pub pool_size: Option<usize>,
    has_ignored_options: bool,
}

/// A host and port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Server {
    /// A name in lower case, or an IP address without brackets.
    pub host: String,
    /// The port.
    pub port: u16,
}

impl Address {
    /// Parses the URL of an entry in a manifest.
    pub fn of_manifest(url: &str) -> Result<Self, &'static str> {
        if strip_scheme(url).is_none() {
            return Err("not a PostgreSQL URL: write postgres://HOST:PORT/DATABASE");
        }
        let address = Self::parse(url)?;
        if address.password.is_some() {
            Err("the URL contains a password, which all members could read: put the login in a secret")
        } else if address.database.is_none() {
            Err("the URL names no database: write postgres://HOST:PORT/DATABASE")
        } else if address.has_ignored_options {
            Err("the URL has an unsupported option: use only sslmode=verify-full, sslmode=disable and \
                 pool_max_conns")
        } else {
            Ok(address)
        }
    }

    /// Parses a URL or a `key=value` string.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        if text.len() > ADDRESS_BYTES_MAX {
            return Err("the address is longer than 8 KiB");
        }
        let options = strip_scheme(text).map_or_else(|| split_key_values(text), split_url)?;
        let (mut address, mut hosts, mut ports) = (Self::default(), String::new(), String::new());
        for (key, value) in options.into_iter().filter(|(_, value)| !value.is_empty()) {
            match (key.as_str(), value.as_str()) {
                _ if value.contains('\0') => return Err("the address contains a NUL character"),
                ("host", _) => hosts = value,
                ("port", _) => ports = value,
                ("dbname", _) => address.database = Some(value),
                ("user", _) => address.user = Some(value),
                ("password", _) => address.password = Some(value),
                ("sslmode", "disable") => address.requires_tls = Some(false),
                ("sslmode", "require" | "verify-ca" | "verify-full") => address.requires_tls = Some(true),
                ("sslmode", "allow" | "prefer") => address.has_ignored_options = true,
                ("sslmode", _) => return Err("unknown sslmode: use verify-full or disable"),
                ("pool_max_conns", _) => {
                    let size = value.parse().ok().filter(|size| (1..=POOL_SIZE_MAX).contains(size));
                    address.pool_size = Some(size.ok_or("pool_max_conns must be from 1 to 48")?);
                }
                (key, _) if IGNORED_OPTIONS.contains(&key) => address.has_ignored_options = true,
                _ => {
                    return Err("the address has an unsupported option: use only host, port, dbname, user, \
                                password and sslmode");
                }
            }
        }
        address.servers = pair_hosts_and_ports(&hosts, &ports)?;
        Ok(address)
    }

    /// Returns whether connections use TLS, which only `sslmode=disable` turns off.
    pub fn uses_tls(&self) -> bool {
        self.requires_tls != Some(false)
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("Address");
        fields.field("servers", &self.servers).field("database", &self.database).finish_non_exhaustive()
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

fn strip_scheme(text: &str) -> Option<&str> {
    text.strip_prefix("postgres://").or_else(|| text.strip_prefix("postgresql://"))
}

/// Converts `USER:PASSWORD@HOST:PORT,HOST:PORT/DATABASE?KEY=VALUE` to options.
fn split_url(url: &str) -> Result<Vec<(String, String)>, &'static str> {
    let (login, rest) = url.rsplit_once('@').unwrap_or(("", url));
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    if user.contains(['/', '?']) {
        return Err("the URL has a misplaced `@`: write it as %40");
    }
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (servers, database) = rest.split_once('/').unwrap_or((rest, ""));
    let (hosts, ports): (Vec<_>, Vec<_>) = servers
        .split(',')
        .map(|server| server.rsplit_once(':').filter(|_| !server.ends_with(']')).unwrap_or((server, "")))
        .unzip();
    let (hosts, ports) = (hosts.join(","), ports.join(","));
    let mut options = vec![
        ("user", user),
        ("password", password),
        ("host", &hosts),
        ("port", &ports),
        ("dbname", database),
    ];
    for option in query.split('&').filter(|option| !option.is_empty()) {
        options.push(option.split_once('=').ok_or("an option of the URL has no value: write KEY=VALUE")?);
    }
    let decode = |(key, value): (&str, &str)| match percent_decode_str(value).decode_utf8() {
        Ok(value) => Ok((key.to_owned(), value.into_owned())),
        Err(_) => Err("the URL is not valid UTF-8 after percent-decoding"),
    };
    options.into_iter().map(decode).collect()
}

/// Splits `KEY=VALUE KEY='QUOTED VALUE'`. A backslash escapes the next character.
fn split_key_values(text: &str) -> Result<Vec<(String, String)>, &'static str> {
    let (mut options, mut rest) = (Vec::new(), text.trim_start());
    while !rest.is_empty() {
        let (key, after) = rest.split_once('=').ok_or("the address is neither a URL nor KEY=VALUE pairs")?;
        let after = after.trim_start();
        let quoted = after.strip_prefix('\'');
        let (mut characters, mut value) = (quoted.unwrap_or(after).chars(), String::new());
        loop {
            match (characters.next(), quoted.is_some()) {
                (Some('\\'), _) => value.extend(characters.next()),
                (Some('\''), true) | (None, false) => break,
                (Some(space), false) if space.is_whitespace() => break,
                (Some(other), _) => value.push(other),
                (None, true) => return Err("the address has an unclosed quote"),
            }
        }
        options.push((key.trim_end().to_owned(), value));
        rest = characters.as_str().trim_start();
    }
    Ok(options)
}

fn pair_hosts_and_ports(hosts: &str, ports: &str) -> Result<Vec<Server>, &'static str> {
    let (count, ports) = (hosts.split(',').count(), ports.split(',').collect::<Vec<_>>());
    if count > SERVERS_MAX {
        return Err("the address has more than 16 servers");
    }
    if ports.len() != 1 && ports.len() != count {
        return Err("the address needs one port, or one for each host");
    }
    let server = |(host, port): (&str, &str)| {
        let is_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
        let host = match host.trim_start_matches('[').trim_end_matches(']').parse::<Ipv6Addr>() {
            Ok(address) => address.to_string(),
            Err(_) if (1..=253).contains(&host.len()) && host.chars().all(is_name) => {
                host.to_ascii_lowercase()
            }
            Err(_) => return Err("the address needs a host name or an IP address"),
        };
        let port = if port.is_empty() { Some(DEFAULT_PORT) } else { port.parse().ok().filter(|&n| n != 0) };
        Ok(Server { host, port: port.ok_or("the port must be from 1 to 65535")? })
    };
    hosts.split(',').zip(ports.into_iter().cycle()).map(server).collect()
}
