//! The role that each route needs, and how its response is filtered.

use super::filter::Filter::{self, Activity, Contacts, Findings, Items, Keys, Lines, Live, Status, Whole};
use http::Method;
use orbweave_trust::access::Role::{self, Admin, Deployer, Viewer};

/// The namespace in which a request needs its role.
#[derive(Clone, Copy)]
pub enum Target {
    /// All namespaces.
    Mesh,
    /// The selected namespace, or else any.
    AnyNamespace,
    /// That of the first parameter in the path.
    PathName,
    /// That of the workload in the body.
    CalledWorkload,
    /// All, except for the report on the zero key, from which `deploy` learns the publishers.
    Key,
    /// That of the record in the body.
    Record,
    /// That of the secret in the body.
    Secret,
}

/// Returns the rule of a route. There is none for tickets, which would make a user a member, for the node's own
/// dashboard tokens, and for stopping the node.
pub fn find(method: &Method, path: &str) -> Option<(Role, Target, Filter)> {
    let listing = |filter| (Viewer, Target::AnyNamespace, filter);
    let named = |role| (role, Target::PathName, Whole);
    let segments: Vec<&str> = path.strip_prefix("/v1").unwrap_or(path).split('/').skip(1).collect();
    Some(match (method.as_str(), &segments[..]) {
        (
            "GET",
            ["nodes" | "zones" | "sites" | "paths" | "versions" | "sky" | "links" | "route"]
            | ["message-storage" | "uplink"]
            | ["nodes", "everywhere" | "forgotten"],
        ) => listing(Whole),
        // These handlers filter their own responses.
        ("GET", ["access" | "grants" | "policies"]) => listing(Whole),
        ("GET", ["audit"]) | ("POST", ["policies", "trials"]) => (Admin, Target::AnyNamespace, Whole),

        (
            "GET",
            ["workloads" | "secrets" | "certificates" | "jobs" | "schedules"]
            | ["secrets", "copies" | "changes"],
        ) => listing(Items("name")),
        ("GET", ["instances" | "messages" | "rollouts" | "stores" | "site-workloads" | "mirrors"]) => {
            listing(Items("workload"))
        }
        ("GET", ["fleet"]) => listing(Filter::Fleet),
        ("GET", ["fleet", "workloads"]) => listing(Items("name")),
        ("GET", ["zone-reports"]) => listing(Filter::ZoneReports),
        ("GET", ["sites", _, "nodes", _, "messages"]) => listing(Items("workload")),
        ("GET", ["workloads", _, "sites", _, "why"]) => named(Viewer),
        ("GET", ["quotas"]) => listing(Filter::Quotas),
        ("GET", ["plugins"]) => listing(Filter::Plugins),
        ("GET", ["status"]) => listing(Status),
        ("GET", ["doctor"]) => listing(Findings),
        ("GET", ["stopped" | "routes"]) => listing(Keys),
        ("GET", ["activity"]) => listing(Activity),
        ("GET", ["contacts"]) => listing(Contacts),
        ("GET", ["logs" | "events"]) => listing(Lines),
        ("GET", ["live"]) => listing(Live),
        ("GET", ["keys", _]) => (Deployer, Target::Key, Whole),

        ("GET", ["workloads" | "jobs" | "schedules" | "stores", _]) => named(Viewer),
        ("GET", ["workloads", _, "why" | "store-voters" | "migration" | "outages"]) => named(Viewer),
        ("GET", ["jobs", _, "outputs", _]) => named(Viewer),
        ("GET", ["workloads", _, "spec" | "history" | "conflicts" | "components", ..]) => named(Deployer),
        ("GET", ["jobs", _, "ticket"] | ["schedules", _, "next"]) => named(Deployer),
        ("POST", ["plans" | "reviews", _] | ["workloads", _, "lineage"]) => named(Deployer),
        ("GET", ["messages", _, "aside", ..]) => named(Viewer),
        ("POST", ["messages", _, "retries" | "discards"]) => named(Deployer),
        // This route returns only sizes, as the listing of stores does.
        ("GET", ["store-data", _, "database"]) => named(Viewer),
        (_, ["store-data", ..]) => named(Admin),

        ("POST", ["blobs"]) => (Deployer, Target::AnyNamespace, Whole),
        ("POST", ["calls"]) => (Deployer, Target::CalledWorkload, Whole),
        ("POST", ["records"]) => (Deployer, Target::Record, Whole),
        ("POST", ["secrets"]) => (Deployer, Target::Secret, Whole),
        ("GET", ["metrics"] | ["nodes", _, "cordon" | "drain" | "needed-by"]) => {
            (Viewer, Target::Mesh, Whole)
        }
        (_, ["site-exports" | "site-imports", ..]) => (Admin, Target::Mesh, Whole),
        _ => return None,
    })
}
