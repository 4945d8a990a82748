//! Proposes entries of `uses.postgres`. An entry names its database, which Spin's manifest does not, so the
//! addresses are taken from the component's settings and, failing that, from the text in its code.

use super::draft::{Draft, Service, Setting, workload_name};
use super::yaml::Yaml;
use crate::component::interfaces::POSTGRES_INTERFACES;
use crate::manifest::foreign::source::Field;
use orbweave_sql::postgres::{Address, Server};
use std::collections::BTreeMap;

/// With more addresses than this, a component's code probably contains the examples of a library.
const ADDRESSES_IN_CODE_MAX: usize = 3;
/// Maximum number of addresses that are read from a component's code, including copies.
const CANDIDATES_MAX: usize = 1000;
/// The texts with which an address can start.
const ADDRESS_STARTS: [&str; 6] = ["postgres://", "postgresql://", "host=", "user=", "dbname=", "port="];
const ENTRY_ADVICE: &str = "add `NAME: { url: \"postgres://HOST:PORT/DATABASE\" }` to `uses.postgres`";

/// What a Spin component's settings reveal about its databases.
#[derive(Default)]
pub(super) struct Clues {
    allowed: Vec<AllowedServer>,
    addresses: Vec<Address>,
}

/// An entry of `allowed_outbound_hosts` that allows PostgreSQL.
struct AllowedServer {
    origin: String,
    host: String,
    /// `None` for any port.
    port: Option<u16>,
    is_only_for_postgres: bool,
}

impl Clues {
    /// Records an entry of `allowed_outbound_hosts`. Returns whether it allows nothing but PostgreSQL.
    pub fn allow(&mut self, origin: &Field, address: &str) -> bool {
        let Some((scheme @ ("postgres" | "*"), authority)) = address.split_once("://") else { return false };
        let authority = authority.trim_end_matches('/');
        let split = authority.rsplit_once(':').filter(|_| !authority.ends_with(']'));
        let (host, port) = split.unwrap_or((authority, "5432"));
        let is_only_for_postgres = scheme == "postgres";
        if port == "*" || port.parse::<u16>().is_ok() {
            let host = host.trim_matches(['[', ']']).to_ascii_lowercase();
            let (origin, port) = (origin.path.clone(), port.parse().ok());
            self.allowed.push(AllowedServer { origin, host, port, is_only_for_postgres });
            return is_only_for_postgres;
        }
        false
    }

    /// Records the value of a variable, if it is an address.
    pub fn note_value(&mut self, value: &str) {
        self.addresses.extend(Address::parse(value));
    }

    /// Returns the names and URLs of the allowed databases, with the fields that allow them.
    fn allowed_databases(&self, addresses: &[Address]) -> BTreeMap<(String, String), String> {
        let allowing = |server: &Server| {
            self.allowed.iter().find(|allowed| {
                let suffix = allowed.host.strip_prefix('*');
                allowed.port.is_none_or(|port| port == server.port)
                    && suffix.map_or(allowed.host == server.host, |suffix| server.host.ends_with(suffix))
            })
        };
        let entry = |address: &Address| {
            let allowed = address.servers.iter().map(allowing).collect::<Option<Vec<_>>>()?;
            let database = address.database.as_ref().or(address.user.as_ref())?;
            Some((
                (workload_name(database), manifest_url(address, database)),
                allowed.first()?.origin.clone(),
            ))
        };
        addresses.iter().filter_map(entry).collect()
    }
}

/// Proposes the databases of Spin's components, once these have been read.
pub(super) fn propose_from_clues(draft: &mut Draft) {
    let differences: Vec<_> = draft.services.iter_mut().flat_map(propose_for_service).collect();
    differences.into_iter().for_each(|(field, message)| draft.differ_at(&field, message));
}

fn propose_for_service(service: &mut Service) -> Vec<(String, String)> {
    let (clues, component) = (&service.postgres, service.component.as_ref());
    let is_unused =
        component.is_some_and(|of| !POSTGRES_INTERFACES.iter().any(|name| of.interfaces.imports(name)));
    if clues.allowed.is_empty() || is_unused {
        return Vec::new();
    }
    let mut found = clues.allowed_databases(&clues.addresses);
    if let Some(component) = component.filter(|_| found.is_empty()) {
        let in_code = clues.allowed_databases(&addresses_in_code(&component.bytes));
        found.extend(Some(in_code).filter(|all| all.len() <= ADDRESSES_IN_CODE_MAX).into_iter().flatten());
    }
    if found.is_empty() {
        let message = format!("names no database: for each one that the component opens, {ENTRY_ADVICE}");
        let specific = clues.allowed.iter().filter(|allowed| allowed.is_only_for_postgres);
        return specific.map(|allowed| (allowed.origin.clone(), message.clone())).collect();
    }
    let mut differences = Vec::new();
    let mut previous_name = None;
    for (index, ((name, url), origin)) in found.into_iter().enumerate() {
        let is_taken = previous_name.replace(name.clone()).is_some_and(|previous| previous == name);
        let name = if is_taken { format!("{name}-{index}") } else { name };
        let spec = Yaml::from(url.as_str()).under(&["uses", "postgres", &name, "url"]);
        service.settings.push(Setting { origin: origin.clone(), spec, needs_evidence: false });
        let message = format!(
            "allows {url}, which the component seems to open: check that entry of `uses.postgres`. A server \
             without a public address needs `--allow-network` on the nodes"
        );
        differences.push((origin, message));
    }
    differences
}

/// Proposes the database of a wasmCloud component, whose login belongs to the host or provider.
pub(super) fn propose_default(draft: &mut Draft, service: usize, origin: &Field, url: Option<&str>) {
    let address = url.and_then(|url| Address::parse(url).ok());
    let Some(url) = address.and_then(|address| Some(manifest_url(&address, address.database.as_ref()?)))
    else {
        return draft.differ(origin, format!("names no server and database: {ENTRY_ADVICE}"));
    };
    let secret = format!("{}-postgres", draft.name);
    let entry = Yaml::map([("url", url.as_str().into()), ("secret", secret.as_str().into())]);
    draft.set(service, origin, &["uses", "postgres", "default"], entry);
    let message =
        format!("became {url}: check the address, and store the login with `orbweave secret set {secret}`");
    draft.differ(origin, message);
}

/// Formats an address without its login. Without `sslmode`, only a server on the same machine is assumed to lack TLS.
fn manifest_url(address: &Address, database: &str) -> String {
    let is_local = |server: &Server| {
        server.host == "localhost" || server.host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
    };
    let uses_tls = address.requires_tls.unwrap_or_else(|| !address.servers.iter().all(is_local));
    let servers: Vec<String> = address.servers.iter().map(ToString::to_string).collect();
    let escape = |byte: u8| match byte.is_ascii_alphanumeric() || b"_-.".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    let database: String = database.bytes().map(escape).collect();
    format!("postgres://{}/{database}{}", servers.join(","), if uses_tls { "" } else { "?sslmode=disable" })
}

fn addresses_in_code(bytes: &[u8]) -> Vec<Address> {
    let is_quote = |byte: &u8| matches!(byte, b'"' | b'\'' | b'`');
    let is_end = |byte: &u8| !matches!(byte, b' '..=b'~') || is_quote(byte);
    let texts = bytes.split_inclusive(is_end).filter(|text| text.len() > "host=a user=b".len());
    let candidates = texts.filter_map(|text| {
        let (last, inner) = text.split_last()?;
        let text = str::from_utf8(if is_end(last) { inner } else { text }).ok()?;
        let text = &text[ADDRESS_STARTS.iter().filter_map(|start| text.find(start)).min()?..];
        Some((text, is_quote(last), Address::parse(text).ok()?))
    });
    let candidates: Vec<_> = candidates.take(CANDIDATES_MAX).collect();
    // An interpreter's snapshot has its source with quotes, and copies of strings that run into the next object.
    let is_overrun =
        |text: &str| candidates.iter().any(|(of, is_quoted, _)| *is_quoted && text.starts_with(of));
    let genuine = candidates.iter().filter(|(text, is_quoted, _)| *is_quoted || !is_overrun(text));
    genuine.map(|(.., address)| address.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_that_the_source_allows_become_entries_and_never_with_their_login() {
        let allowed = |host: &str, port| AllowedServer {
            origin: "hosts".to_owned(),
            host: host.to_owned(),
            port,
            is_only_for_postgres: true,
        };
        let clues = Clues {
            allowed: vec![allowed("localhost", Some(5432)), allowed("*.example.com", None)],
            addresses: Vec::new(),
        };
        let code =
            b"\0\xe4Xuser=me dbname=spin_dev host=localhost password=battery\0 open('postgres://me:battery@\
            db.example.com:6432/shop'); \0postgres://me:battery@db.example.com:6432/shop3\0 \
            \"postgres://other.test/a\" \"host=localhost port=1 dbname=b\"";
        let urls =
            Vec::from_iter(clues.allowed_databases(&addresses_in_code(code)).into_keys().map(|(_, url)| url));
        assert_eq!(
            urls,
            ["postgres://db.example.com:6432/shop", "postgres://localhost:5432/spin_dev?sslmode=disable"]
        );
        assert!(urls.iter().all(|url| Address::of_manifest(url).is_ok()));
    }
}
