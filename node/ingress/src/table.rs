//! The route table, which maps requests to workloads and workloads to their replicas.
//!
//! The driver builds a new table whenever its view of the mesh changes. Readers hold a snapshot.

use crate::failure::CallFailure;
use orbweave_model::isolation::{DEFAULT, Isolation, SEPARATOR};
use orbweave_model::{NodeId, WorkloadName};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Suffix of a workload's default host name, `<workload>.mesh`. The default applies if the workload's route
/// has neither a host nor a path. Manifests cannot define such a route, but specifications created by other
/// means can.
pub const MESH_SUFFIX: &str = ".mesh";

/// A running replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Replica {
    /// The node that runs the replica.
    pub node: NodeId,
    /// The replica's slot number.
    pub slot: u32,
    /// The measured round-trip time to the replica's node, in microseconds. Zero for the local node.
    pub rtt_us: u32,
}

/// The host and path that route HTTP requests to a workload.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HttpRoute {
    /// The host name, without port.
    pub host: Option<String>,
    /// The path prefix, matched in whole segments.
    pub path: Option<String>,
    /// Whether a request may be sent again to another replica.
    pub idempotent: bool,
}

/// A workload and its live replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteEntry {
    /// The name of the workload.
    pub name: WorkloadName,
    /// The HTTP route, or `None` if the workload is only reached through function calls.
    pub http: Option<HttpRoute>,
    /// The time limit of a request, including retries.
    pub deadline: Duration,
    /// The replicas on live nodes in this zone. The route table keeps them sorted.
    pub replicas: Vec<Replica>,
    /// The relay nodes through which replicas in other zones are reached, best first.
    pub beyond: Vec<NodeId>,
}

impl RouteEntry {
    /// Returns whether a request may be retried on another replica.
    pub fn idempotent(&self) -> bool {
        self.http.as_ref().is_some_and(|http| http.idempotent)
    }

    /// Returns whether `node` runs the replica in `slot`.
    pub fn has(&self, node: NodeId, slot: u32) -> bool {
        self.replicas.binary_search_by_key(&(node, slot), |r| (r.node, r.slot)).is_ok()
    }

    /// Returns whether `node` runs any replica of the workload.
    pub fn runs_on(&self, node: NodeId) -> bool {
        self.replicas.iter().any(|r| r.node == node)
    }
}

/// The routes of all workloads, sorted by name, and the set of nodes that are declared down.
#[derive(Debug, Clone, Default)]
pub struct RouteTable {
    entries: Vec<Arc<RouteEntry>>,
    down_nodes: BTreeSet<NodeId>,
    may_be_missing_workloads: bool,
    stripped_prefixes: BTreeMap<WorkloadName, String>,
    isolation: Arc<Isolation>,
    /// The workloads whose routes only other workloads can reach.
    internal: BTreeSet<WorkloadName>,
    /// This site's workload for each service that runs in each site.
    site_workloads: BTreeMap<WorkloadName, WorkloadName>,
}

impl RouteTable {
    /// Creates a table from the given entries.
    pub fn new(entries: impl IntoIterator<Item = RouteEntry>) -> Self {
        let mut entries: Vec<_> = entries
            .into_iter()
            .map(|mut entry| {
                if let Some(host) = entry.http.as_mut().and_then(|http| http.host.as_mut()) {
                    host.make_ascii_lowercase();
                }
                entry.replicas.sort_unstable();
                Arc::new(entry)
            })
            .collect();
        entries.sort_by(|a, b| a.name.cmp(&b.name));
        Self { entries, ..Self::default() }
    }

    /// Sets the nodes that are declared down.
    #[must_use]
    pub fn with_down(self, down: BTreeSet<NodeId>) -> Self {
        Self { down_nodes: down, ..self }
    }

    /// Sets whether the node has received all of the mesh's workloads since it started.
    #[doc(hidden)]
    #[must_use]
    pub fn with_initial_sync_complete(self, has_caught_up: bool) -> Self {
        Self { may_be_missing_workloads: !has_caught_up, ..self }
    }

    /// Sets the path prefixes that are removed from the requests to workloads.
    #[doc(hidden)]
    #[must_use]
    pub fn with_stripped_prefixes(self, stripped_prefixes: BTreeMap<WorkloadName, String>) -> Self {
        Self { stripped_prefixes, ..self }
    }

    /// Sets the namespaces, and the workloads whose routes only other workloads can reach.
    #[doc(hidden)]
    #[must_use]
    pub fn with_isolation(self, isolation: Arc<Isolation>, internal: BTreeSet<WorkloadName>) -> Self {
        Self { isolation, internal, ..self }
    }

    /// Sets this site's workload for each service that runs in each site.
    #[doc(hidden)]
    #[must_use]
    pub fn with_site_workloads(self, site_workloads: BTreeMap<WorkloadName, WorkloadName>) -> Self {
        Self { site_workloads, ..self }
    }

    /// Returns the workload that a name stands for in this site.
    pub(crate) fn name_in_site<'a>(&'a self, name: &'a WorkloadName) -> &'a WorkloadName {
        self.site_workloads.get(name).unwrap_or(name)
    }

    fn entry_in_site<'a>(&'a self, entry: &'a Arc<RouteEntry>) -> &'a Arc<RouteEntry> {
        self.site_workloads.get(&entry.name).and_then(|name| self.workload(name)).unwrap_or(entry)
    }

    /// Returns the namespaces and the permissions between them.
    #[doc(hidden)]
    pub fn isolation(&self) -> &Isolation {
        &self.isolation
    }

    pub(crate) fn is_internal(&self, workload: &WorkloadName) -> bool {
        self.internal.contains(workload)
    }

    /// Returns the prefix that is removed from a request's `target` before a workload sees it, and the rest.
    pub(crate) fn split_prefix<'t>(
        &self,
        workload: &WorkloadName,
        target: &'t str,
    ) -> Option<(&str, &'t str)> {
        let prefix = self.stripped_prefixes.get(workload)?;
        let rest =
            target.strip_prefix(prefix).filter(|rest| rest.is_empty() || rest.starts_with(['/', '?']))?;
        Some((prefix, rest))
    }

    /// Returns the workload for a request from another workload: the one whose route has this `.mesh` host, or
    /// else the one with this name. Other hosts are never matched, or a route could capture requests to them.
    pub(crate) fn find_internal(&self, caller: &str, host: &str, path: &str) -> Option<&Arc<RouteEntry>> {
        let namespaces = &self.isolation.namespaces;
        let host = match namespaces.resolve(namespaces.owner(caller), &normalize_host(host)) {
            (DEFAULT, host) => host.to_owned(),
            (namespace, host) => format!("{namespace}{SEPARATOR}{host}"),
        };
        let name = host.strip_suffix(MESH_SUFFIX)?;
        let has_host = |entry: &&Arc<RouteEntry>| entry.http.as_ref().is_some_and(|http| http.host.is_some());
        // A route that is limited to a path does not open the workload's other paths.
        let by_name = || {
            let entry = self.workload(&name.parse().ok()?)?;
            match_path_prefix(entry.http.as_ref()?.path.as_deref().unwrap_or_default(), path).map(|_| entry)
        };
        self.best_match(Some(&host), path, true)
            .filter(has_host)
            .or_else(by_name)
            .map(|entry| self.entry_in_site(entry))
    }

    /// Returns whether the table has all of the mesh's workloads.
    #[doc(hidden)]
    pub fn is_complete(&self) -> bool {
        !self.may_be_missing_workloads
    }

    /// Returns the failure to report for an unknown workload or route if the node has not received all
    /// workloads yet. Returns `None` once the table is complete.
    pub(crate) fn failure_if_incomplete(&self) -> Option<CallFailure> {
        let why = "this node has just started and has not received all workloads yet";
        self.may_be_missing_workloads.then(|| CallFailure::NoCapacity(why.to_owned()))
    }

    /// Returns whether `node` is declared down. A draining node is not down, because it finishes its
    /// requests.
    pub fn is_down(&self, node: NodeId) -> bool {
        self.down_nodes.contains(&node)
    }

    /// Returns the entry of the named workload.
    pub fn workload(&self, name: &WorkloadName) -> Option<&Arc<RouteEntry>> {
        let i = self.entries.binary_search_by(|e| e.name.cmp(name)).ok()?;
        self.entries.get(i)
    }

    /// Returns another workload whose route has the same host and path as `http`, together with the formatted
    /// route.
    pub fn rival(&self, name: &WorkloadName, http: &HttpRoute) -> Option<(&WorkloadName, String)> {
        let wanted = route_key(&self.isolation, name, http);
        let conflicts = |e: &&Arc<RouteEntry>| {
            e.name != *name
                && e.http.as_ref().is_some_and(|http| route_key(&self.isolation, &e.name, http) == wanted)
        };
        self.entries.iter().find(conflicts).map(|e| (&e.name, format_route(&wanted)))
    }

    /// Returns the routes that more than one workload uses. Such conflicts arise when the workloads are
    /// deployed on different sides of a network partition.
    pub fn conflicts(&self) -> Vec<Conflict> {
        let mut by_key: BTreeMap<RouteKey, Vec<WorkloadName>> = BTreeMap::new();
        for entry in &self.entries {
            if let Some(http) = &entry.http {
                by_key
                    .entry(route_key(&self.isolation, &entry.name, http))
                    .or_default()
                    .push(entry.name.clone());
            }
        }
        let shared = by_key.into_iter().filter(|(_, workloads)| workloads.len() > 1);
        shared.map(|(key, workloads)| Conflict { place: format_route(&key), workloads }).collect()
    }

    /// Returns the workload for a request's `Host` header and path. A route with a host takes precedence over
    /// one without, then the longest path wins, then the first workload by name.
    pub fn find(&self, host: Option<&str>, path: &str) -> Option<&Arc<RouteEntry>> {
        self.best_match(host, path, false).map(|entry| self.entry_in_site(entry))
    }

    fn best_match(&self, host: Option<&str>, path: &str, is_from_workload: bool) -> Option<&Arc<RouteEntry>> {
        let (host, namespaces) = (host.map(normalize_host), &self.isolation.namespaces);
        let owner = host.as_deref().map_or(DEFAULT, |host| namespaces.host_owner(host));
        self.entries
            .iter()
            .filter_map(|e| Some((rank_route_match(e, host.as_deref(), path)?, e)))
            // A route without a host matches only the hosts of its own namespace.
            .filter(|((names_host, _), e)| *names_host || namespaces.owner(e.name.as_str()) == owner)
            .filter(|(_, e)| is_from_workload || !self.is_internal(&e.name))
            .min_by_key(|(rank, e)| (Reverse(*rank), &e.name))
            .map(|(_, e)| e)
    }
}

/// A route that more than one workload uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Conflict {
    /// The route's host and path, formatted for display.
    pub place: String,
    /// The workloads, sorted by name. The first one receives the requests.
    pub workloads: Vec<WorkloadName>,
}

/// The normalized host and path of a route. A host of `None` matches any host.
type RouteKey = (Option<String>, String);

fn route_key(isolation: &Isolation, name: &WorkloadName, http: &HttpRoute) -> RouteKey {
    let host = match (&http.host, &http.path) {
        (Some(host), _) => Some(host.to_ascii_lowercase()),
        (None, None) => Some(format!("{name}{MESH_SUFFIX}")),
        (None, Some(_)) => Some(isolation.namespaces.owner(name.as_str()))
            .filter(|owner| *owner != DEFAULT)
            .map(|owner| format!("{owner}{SEPARATOR}*")),
    };
    (host, http.path.as_deref().unwrap_or_default().trim_end_matches('/').to_owned())
}

fn format_route((host, path): &RouteKey) -> String {
    format!("{}{}", host.as_deref().unwrap_or("*"), if path.is_empty() { "/" } else { path })
}

/// Ranks how well a route matches a request, first by host and then by path length. Returns `None` if it does
/// not match.
fn rank_route_match(entry: &RouteEntry, host: Option<&str>, path: &str) -> Option<(bool, usize)> {
    let http = entry.http.as_ref()?;
    let host_matches = match &http.host {
        Some(wanted) => (host? == wanted).then_some(true)?,
        None if http.path.is_none() => {
            (host?.strip_suffix(MESH_SUFFIX)? == entry.name.as_str()).then_some(true)?
        }
        None => false,
    };
    let path_length = match &http.path {
        Some(prefix) => match_path_prefix(prefix, path)?,
        None => 0,
    };
    Some((host_matches, path_length))
}

/// Returns the length of `prefix` if it matches `path` in whole segments: `/a` matches `/a` and `/a/b`, but
/// not `/ab`.
fn match_path_prefix(prefix: &str, path: &str) -> Option<usize> {
    let prefix = prefix.trim_end_matches('/');
    let rest = path.strip_prefix(prefix)?;
    (rest.is_empty() || rest.starts_with('/')).then_some(prefix.len())
}

/// Normalizes a `Host` header: converts it to lower case and removes the port and any trailing dot.
fn normalize_host(header: &str) -> String {
    let end = match header.rfind(']') {
        Some(bracket) => bracket + 1,
        None => header.find(':').unwrap_or(header.len()),
    };
    header.get(..end).unwrap_or(header).trim_end_matches('.').to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(name: &str, host: Option<&str>, path: Option<&str>) -> RouteEntry {
        RouteEntry {
            name: name.parse().unwrap(),
            http: Some(HttpRoute {
                host: host.map(str::to_owned),
                path: path.map(str::to_owned),
                idempotent: false,
            }),
            deadline: Duration::from_secs(1),
            replicas: Vec::new(),
            beyond: Vec::new(),
        }
    }

    fn find_name(table: &RouteTable, host: &str, path: &str) -> Option<String> {
        table.find(Some(host), path).map(|e| e.name.to_string())
    }

    #[test]
    fn a_host_matches_in_any_case_and_with_any_port() {
        let table = RouteTable::new([entry("hello", Some("Hello.Mesh"), None)]);
        for host in ["hello.mesh", "HELLO.mesh:8080", "hello.mesh.", "hello.mesh.:1"] {
            assert_eq!(find_name(&table, host, "/x").as_deref(), Some("hello"), "{host}");
        }
        assert_eq!(find_name(&table, "hello.mesh.evil", "/"), None);
        assert_eq!(table.find(None, "/"), None);
    }

    #[test]
    fn the_longest_path_of_whole_segments_wins_and_a_named_host_goes_first() {
        let table = RouteTable::new([
            entry("a", None, Some("/a")),
            entry("ab", None, Some("/a/b/")),
            entry("host", Some("h"), None),
        ]);
        assert_eq!(find_name(&table, "x", "/a").as_deref(), Some("a"));
        assert_eq!(find_name(&table, "x", "/a/b/c").as_deref(), Some("ab"));
        assert_eq!(find_name(&table, "x", "/a/bc").as_deref(), Some("a"));
        assert_eq!(find_name(&table, "x", "/ab"), None);
        assert_eq!(find_name(&table, "h", "/a/b").as_deref(), Some("host"));
    }

    #[test]
    fn a_route_without_host_and_path_is_reached_by_the_name_of_its_workload() {
        let table = RouteTable::new([entry("hello", None, None)]);
        assert_eq!(find_name(&table, "hello.mesh:80", "/").as_deref(), Some("hello"));
        assert_eq!(find_name(&table, "hello", "/"), None);
    }

    #[test]
    fn routes_conflict_only_if_host_and_path_are_equal() {
        let table = RouteTable::new([
            entry("b", Some("Shop.mesh"), None),
            entry("a", Some("shop.mesh"), Some("/")),
            entry("api", Some("shop.mesh"), Some("/api")),
            entry("hello", None, None),
            entry("paths", None, Some("/p/")),
        ]);
        let names = |names: &[&str]| names.iter().map(|n| n.parse().unwrap()).collect::<Vec<WorkloadName>>();
        let conflict = Conflict { place: "shop.mesh/".to_owned(), workloads: names(&["a", "b"]) };
        assert_eq!(table.conflicts(), [conflict]);
        assert_eq!(
            find_name(&table, "shop.mesh", "/x").as_deref(),
            Some("a"),
            "the first workload by name receives the request"
        );
        let conflict_with = |name: &str, host: Option<&str>, path: Option<&str>| {
            let wanted = entry(name, host, path);
            let found = table.rival(&wanted.name, wanted.http.as_ref().unwrap());
            found.map(|(name, route)| format!("{name} {route}"))
        };
        assert_eq!(
            conflict_with("c", Some("SHOP.mesh"), Some("/api/")).as_deref(),
            Some("api shop.mesh/api")
        );
        assert_eq!(conflict_with("c", Some("hello.mesh"), None).as_deref(), Some("hello hello.mesh/"));
        assert_eq!(conflict_with("c", None, Some("/p")).as_deref(), Some("paths */p"));
        assert_eq!(
            conflict_with("api", Some("shop.mesh"), Some("/api")),
            None,
            "a workload does not conflict with itself"
        );
        assert_eq!(conflict_with("c", Some("shop.mesh"), Some("/other")), None);
        assert_eq!(conflict_with("c", None, None), None);
    }

    #[test]
    fn malformed_hosts_match_nothing() {
        let table = RouteTable::new([entry("hello", Some("hello.mesh"), None)]);
        for host in ["", ":", "]", "[::1]:80", "[", "ü:ü", "."] {
            assert_eq!(find_name(&table, host, "/"), None, "{host:?}");
        }
    }

    #[test]
    fn a_workload_without_route_is_found_by_name_only() {
        let table = RouteTable::new([RouteEntry { http: None, ..entry("quiet", None, None) }]);
        assert_eq!(find_name(&table, "quiet.mesh", "/"), None);
        assert!(table.workload(&"quiet".parse().unwrap()).is_some());
    }
}
