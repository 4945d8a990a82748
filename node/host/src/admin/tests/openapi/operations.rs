//! The operations of the admin API, grouped as in `docs/reference/CLI.md`.

use super::Body::{Bytes, Gzip, Lines, Text};
use super::Token::{self, Admin, Read};
use super::{Operation, Parameter, schema};
use crate::admin::dashboard::{ASSETS, CodeRequest, TokenResponse};
use orbweave_api::access::{
    AccessView, Evidence, GrantView, LabelledTicketRequest, PolicyView, Review, Violation,
};
use orbweave_api::activity::Activity;
use orbweave_api::backend::RevocationStopReasons;
use orbweave_api::contacts::{ContactsView, RouteView};
use orbweave_api::dashboard::{DashboardRequest, DashboardResponse};
use orbweave_api::drain::{CordonView, DrainView};
use orbweave_api::event::NodeEvent;
use orbweave_api::finding::Finding;
use orbweave_api::fleet::Fleet;
use orbweave_api::job::JobView;
use orbweave_api::line::{Missing, Skipped};
use orbweave_api::log::LogEntry;
use orbweave_api::message::{
    AsideContent, AsideList, AsideOutcome, AsideSelection, MessageStorageView, QueueDetails,
};
use orbweave_api::paths::Paths;
use orbweave_api::plugin::PluginView;
use orbweave_api::secret::{SecretCopies, SecretView};
use orbweave_api::shutdown::ShutdownResponse;
use orbweave_api::sites::{MirrorView, SiteView, SiteWorkloadView};
use orbweave_api::sky::{LinkView, Sky};
use orbweave_api::store_data::{KeyPage, StoreInfo};
use orbweave_api::ticket::{TicketList, TicketRemoval, TicketRemovalRequest};
use orbweave_api::trust::KeyReport;
use orbweave_api::types::{
    BlobResponse, CallRequest, CallResponse, InstanceView, NodeView, Plan, QuotaDetails, Status,
    TicketRequest, TicketResponse, Why, WorkloadDetails, WorkloadRollout, WorkloadView, ZoneView,
};
use orbweave_api::uses::{MigrationView, OutageView};
use orbweave_api::voters::GroupView;
use orbweave_model::{NodeId, PublicKey, WorkloadName};
use schemars::{Schema, SchemaGenerator, json_schema};

const SITE: Parameter = Parameter::new::<String>("site", "The site's zone.");
const ONLY_SITE: Parameter = Parameter::new::<String>("site", "Query only this zone, even if it is a leaf.");
const LEAVES_OF: Parameter = Parameter::new::<String>("workload", "Also query its leaves, if there are few.");
const WORKLOAD: Parameter = Parameter::new::<WorkloadName>("name", "The workload's name.");

pub(super) fn all() -> impl Iterator<Item = Operation> {
    [
        nodes(),
        contacts(),
        workloads(),
        messages(),
        jobs(),
        schedules(),
        stores(),
        store_data(),
        super::databases::all(),
        backup(),
        site_files(),
        secrets(),
        access(),
        monitoring(),
        dashboard(),
    ]
    .into_iter()
    .flatten()
}

fn get(path: &'static str, token: Token, summary: &'static str) -> Operation {
    Operation::new("get", path, token, summary)
}

fn post(path: &'static str, token: Token, summary: &'static str) -> Operation {
    Operation::new("post", path, token, summary)
}

fn nodes() -> Vec<Operation> {
    let id = Parameter::new::<NodeId>("id", "The node's full id.");
    vec![
        get("/v1/status", Read, "Get this node's status").json::<Status>(),
        get("/v1/doctor", Read, "Run the health checks").json::<Vec<Finding>>(),
        get("/v1/paths", Read, "Get this node's addresses and its paths to peers").json::<Paths>(),
        get("/v1/links", Read, "List round-trip times between nodes").json::<Vec<LinkView>>(),
        get("/v1/sky", Read, "Get node locations, orbits and passes").json::<Sky>(),
        get("/v1/plugins", Read, "List the plugins of this zone's nodes").json::<Vec<PluginView>>(),
        get("/v1/zones", Read, "List the zones").json::<Vec<ZoneView>>(),
        get("/v1/sites", Read, "List the sites, with the last contact")
            .with(&[Parameter::new::<String>(
                "requires",
                "Only sites in reach that have a node with these labels.",
            )])
            .json::<Vec<SiteView>>(),
        get("/v1/fleet", Read, "Get the state of all sites, and of their rollouts")
            .with(&[
                Parameter::new::<String>("workload", "Only this workload."),
                Parameter::new::<bool>("summary", "Only the sums, without the lists of sites."),
            ])
            .json::<Fleet>(),
        get("/v1/fleet/workloads", Read, "On a leaf, list the workloads of other leaves")
            .json::<Vec<WorkloadView>>(),
        get("/v1/zone-reports", Read, "List the nodes and replicas of other zones")
            .with(&[LEAVES_OF, ONLY_SITE])
            .json::<orbweave_api::zone_reports::ZoneReports>(),
        get("/v1/workloads/{name}/sites/{site}/why", Read, "Explain a slot's placement in a site")
            .with(&[
                WORKLOAD,
                SITE,
                Parameter::new::<u32>("slot", "By default, the first that does not run."),
            ])
            .json::<Why>(),
        get("/v1/sites/{site}/nodes/{id}/messages", Read, "List the message queues of any node")
            .with(&[SITE, id])
            .json::<Vec<QueueDetails>>(),
        get("/v1/site-workloads", Read, "List the workloads that run in each site")
            .json::<Vec<SiteWorkloadView>>(),
        get("/v1/mirrors", Read, "List the mirrors of stores and containers").json::<Vec<MirrorView>>(),
        get("/v1/uplink", Read, "Get the uplink of this zone, and its traffic")
            .json::<orbweave_api::uplink::UplinkView>(),
        get("/v1/nodes", Read, "List the nodes of this zone").json::<Vec<NodeView>>(),
        get("/v1/nodes/everywhere", Read, "List the nodes of all zones").json::<Vec<NodeView>>(),
        get("/v1/nodes/forgotten", Read, "List the nodes whose records have expired, with their names")
            .json::<std::collections::BTreeMap<NodeId, String>>(),
        get("/v1/nodes/{id}/cordon", Read, "Get a node's cordon state").with(&[id]).json::<CordonView>(),
        get("/v1/nodes/{id}/drain", Read, "Get a node's drain progress").with(&[id]).json::<DrainView>(),
        get("/v1/nodes/{id}/needed-by", Read, "List the workloads whose data is at risk without a node")
            .with(&[id])
            .json::<Vec<WorkloadName>>(),
        post("/v1/tickets", Admin, "Create a join ticket")
            .takes_json::<TicketRequest>()
            .json::<TicketResponse>(),
        get("/v1/tickets", Read, "List the unexpired join tickets, without their tokens")
            .json::<TicketList>(),
        post("/v1/tickets/removals", Admin, "Remove a join ticket on all admitting nodes")
            .takes_json::<TicketRemovalRequest>()
            .json::<TicketRemoval>(),
        post("/v1/shutdown", Admin, "Stop this node").status(202).json::<ShutdownResponse>(),
    ]
}

fn contacts() -> Vec<Operation> {
    let selection = [
        Parameter::new::<NodeId>("node", "Include only this node on scheduled links, or this station."),
        Parameter::new::<String>("without", "Up to 128 comma-separated ids of stations to assume lost."),
        Parameter::new::<u32>("hours", "How far to look ahead, from 1 to 168. The default is 24."),
        Parameter::new::<u32>("limit", "The limit of passes, from 0 to 2000. The default is 20."),
    ];
    let shipment = [
        Parameter::new::<NodeId>("from", "The sender's full id.").required(),
        Parameter::new::<NodeId>("to", "The receiver's full id.").required(),
        Parameter::new::<u64>("bytes", "The size of the data, from 1 byte to 1 TiB. The default is 1."),
    ];
    vec![
        get("/v1/contacts", Read, "List the next passes and the batches that are planned for them")
            .with(&selection)
            .json::<ContactsView>(),
        get("/v1/route", Read, "Find the earliest arrival of data; the status is 422 if there is no route")
            .with(&shipment)
            .json::<RouteView>(),
    ]
}

fn workloads() -> Vec<Operation> {
    let everywhere =
        Parameter::new::<bool>("everywhere", "Also query other nodes for the `sinceMs` of their replicas.");
    let slot = Parameter::new::<u32>("slot", "The slot. The default is 0.");
    vec![
        get("/v1/workloads", Read, "List all workloads, including deleted ones").json::<Vec<WorkloadView>>(),
        get("/v1/workloads/{name}", Read, "Describe a workload; `env` is empty for the read token")
            .with(&[WORKLOAD, everywhere])
            .json::<WorkloadDetails>(),
        get("/v1/workloads/{name}/why", Read, "Explain a slot's placement")
            .with(&[WORKLOAD, slot])
            .json::<Why>(),
        get("/v1/workloads/{name}/spec", Admin, "Get a workload's specification")
            .with(&[WORKLOAD])
            .returns(Bytes("The specification, in CBOR.")),
        get("/v1/workloads/{name}/components/{hash}", Admin, "Download the component of a revision")
            .with(&[WORKLOAD, Parameter::new::<orbweave_model::Hash>("hash", "The component's BLAKE3 hash.")])
            .returns(Bytes("The component of the current or the previous revision.")),
        get("/v1/instances", Read, "List all replicas").with(&[everywhere]).json::<Vec<InstanceView>>(),
        get("/v1/rollouts", Read, "List rolling updates").json::<Vec<WorkloadRollout>>(),
        get("/v1/quotas", Read, "List the quota and usage of each namespace").json::<Vec<QuotaDetails>>(),
        post("/v1/plans/{name}", Admin, "Preview a deployment")
            .with(&[WORKLOAD])
            .takes(Bytes("A specification in CBOR, of up to 64 KiB."))
            .plain_413()
            .json::<Plan>(),
        post("/v1/blobs", Admin, "Upload a component")
            .takes(Bytes("A component of up to 256 MiB."))
            .json::<BlobResponse>(),
        post("/v1/records", Admin, "Submit a signed record")
            .takes(Bytes("A signed record of up to 64 KiB."))
            .plain_413()
            .status(201),
        post("/v1/calls", Admin, "Call an exported function")
            .takes_json::<CallRequest>()
            .json::<CallResponse>(),
    ]
}

fn messages() -> Vec<Operation> {
    let id = Parameter::new::<String>("id", "The message's ID, or a prefix of it.");
    vec![
        get("/v1/messages", Read, "List this node's message queues").json::<Vec<QueueDetails>>(),
        get("/v1/message-storage", Read, "Get this node's storage for messages, and its losses")
            .json::<MessageStorageView>(),
        get("/v1/messages/{name}/aside", Read, "List up to 200 messages that were set aside, on all nodes")
            .with(&[WORKLOAD])
            .json::<AsideList>(),
        get("/v1/messages/{name}/aside/{id}", Read, "Read a message that was set aside")
            .with(&[WORKLOAD, id])
            .json::<AsideContent>(),
        post(
            "/v1/messages/{name}/retries",
            Admin,
            "Deliver messages that were set aside again, on all nodes",
        )
        .with(&[WORKLOAD])
        .takes_json::<AsideSelection>()
        .json::<AsideOutcome>(),
        post("/v1/messages/{name}/discards", Admin, "Delete messages that were set aside on this node")
            .with(&[WORKLOAD])
            .takes_json::<AsideSelection>()
            .json::<AsideOutcome>(),
    ]
}

fn jobs() -> Vec<Operation> {
    let job = Parameter::new::<WorkloadName>("name", "The job's name.");
    let lot = Parameter::new::<u32>("lot", "The number of the batch.");
    vec![
        get("/v1/jobs", Read, "List all jobs").json::<Vec<JobView>>(),
        get("/v1/jobs/{name}", Read, "Describe a job").with(&[job]).json::<JobView>(),
        get("/v1/jobs/{name}/ticket", Admin, "Get a job's ticket")
            .with(&[job])
            .returns(Bytes("The signed ticket.")),
        get("/v1/jobs/{name}/outputs/{lot}", Admin, "Get the output of a batch")
            .with(&[job, lot])
            .returns(Bytes("CBOR: `{0: [{0: status, 1: failure, 2: stdout, 3: stderr, 4: runs}, …]}`.")),
    ]
}

fn stores() -> Vec<Operation> {
    let owner = Parameter::new::<String>("name", "A workload's name, or `shared:NAME`.");
    let across_zones =
        Parameter::new::<bool>("acrossZones", "If given, choose initial voters, in different zones if true.");
    let requires =
        Parameter::new::<String>("requires", "The label conditions of the workload, for initial voters.");
    vec![
        get("/v1/stores", Read, "List the voters and health of all stored data").json::<Vec<GroupView>>(),
        get("/v1/stores/{name}", Read, "Get the voters and health of one workload's or shared store's data")
            .with(&[owner])
            .json::<GroupView>(),
        get("/v1/workloads/{name}/store-voters", Read, "List the voters that a deployment should name")
            .with(&[WORKLOAD, across_zones, requires])
            .json::<Vec<NodeId>>(),
        get("/v1/workloads/{name}/migration", Read, "Get the progress of a provider swap on each node")
            .with(&[WORKLOAD])
            .json::<Vec<MigrationView>>(),
        get("/v1/workloads/{name}/outages", Read, "List a workload's failing external providers")
            .with(&[WORKLOAD])
            .json::<Vec<OutageView>>(),
    ]
}

fn store_data() -> Vec<Operation> {
    let owner = Parameter::new::<WorkloadName>("workload", "The `workload` field from `/v1/stores`.");
    let store = Parameter::new::<String>("store", "The store's name in the manifest.").required();
    let container = Parameter::new::<bool>("container", "True selects a container of objects.");
    let key = Parameter::new::<String>("key", "The key, or the object's name.").required();
    let after = Parameter::new::<String>("after", "The `next` of the previous page.");
    let aside = Parameter::new::<u64>("setAside", "The ID of data that was set aside, to read that.");
    let access = Parameter::new::<String>(
        "access",
        "`mirror` reads this zone's mirror. `restore` writes during a restore.",
    );
    let page = "CBOR: `{0: [[key, value], …], 1: next}`.";
    vec![
        get("/v1/store-data/{workload}", Admin, "List a workload's stores and containers")
            .with(&[owner, aside])
            .json::<Vec<StoreInfo>>(),
        get("/v1/store-data/{workload}/keys", Admin, "List a page of keys")
            .with(&[owner, store, container, after, aside, access])
            .json::<KeyPage>(),
        get("/v1/store-data/{workload}/value", Admin, "Read a value or an object")
            .with(&[owner, store, container, key, aside, access])
            .returns(Bytes("The stored bytes. The response has no `Content-Type` header.")),
        get("/v1/store-data/{workload}/entries", Admin, "Read a page of a key-value store")
            .with(&[owner, store, after, aside, access])
            .returns(Bytes(page)),
        post("/v1/store-data/{workload}/entries", Admin, "Write a page of up to 4 MiB to a key-value store")
            .with(&[owner, store])
            .takes(Bytes(page)),
        post("/v1/store-data/{workload}/object", Admin, "Write an object")
            .with(&[owner, store, container.required(), key])
            .takes(Bytes("The object's contents.")),
        post("/v1/store-data/{workload}/deletions", Admin, "Delete a list of keys of up to 4 MiB")
            .with(&[owner, store, container])
            .takes_json::<Vec<String>>()
            .json::<()>(),
    ]
}

fn backup() -> Vec<Operation> {
    let hash = Parameter::new::<orbweave_model::Hash>("hash", "The blob's BLAKE3 hash.");
    vec![
        get("/v1/backup", Admin, "Get the records and ledgers of a backup, and a list of its other contents")
            .returns(Bytes("The state of the mesh, in CBOR.")),
        get("/v1/backup/blobs/{hash}", Admin, "Download a component, or the input of a schedule")
            .with(&[hash])
            .returns(Bytes("The blob.")),
        get("/v1/backup/slots/{name}", Admin, "Read the data of exclusive work from a quorum")
            .with(&[WORKLOAD])
            .returns(Bytes("The entries of each slot, in CBOR.")),
        post("/v1/backup/secrets", Admin, "Read the value of a secret")
            .takes(Bytes("A permission that an operator has signed."))
            .returns(Bytes("The value, encrypted to the key in the permission.")),
    ]
}

fn site_files() -> Vec<Operation> {
    vec![
        get(
            "/v1/site-exports/{zone}",
            Admin,
            "Get the records for a site, and list the components that it lacks",
        )
        .with(&[
            Parameter::new::<String>("zone", "The site's zone."),
            Parameter::new::<PublicKey>("signer", "The operator key that is to sign the file.").required(),
            Parameter::new::<u64>("validForMs", "The time for which the file is to be valid."),
            Parameter::new::<bool>("all", "List every component."),
        ])
        .json::<orbweave_api::site_file::SiteExportPlan>(),
        get("/v1/site-exports/components/{hash}", Admin, "Download a component for a site file")
            .with(&[Parameter::new::<orbweave_model::Hash>("hash", "The component's BLAKE3 hash.")])
            .returns(Bytes("The component.")),
        post("/v1/site-exports", Admin, "Add the export of a site file to the audit log")
            .takes(Bytes("The signed record of the export."))
            .plain_413()
            .status(201),
        post("/v1/site-imports", Admin, "Verify and apply a site file")
            .takes(Bytes("A site file of up to 16 GiB."))
            .json::<orbweave_api::site_file::SiteImport>(),
    ]
}

fn schedules() -> Vec<Operation> {
    let name = Parameter::new::<orbweave_model::WorkloadName>("name", "The schedule's name.");
    let remove = Parameter::new::<bool>("remove", "Whether the next version removes the schedule.");
    let force =
        Parameter::new::<bool>("force", "Whether the unreachable coordinators are switched off for good.");
    vec![
        get("/v1/schedules", Read, "List all schedules").json::<Vec<orbweave_api::schedule::ScheduleView>>(),
        get("/v1/schedules/{name}", Read, "Get a schedule, even a removed one")
            .with(&[name])
            .json::<orbweave_api::schedule::ScheduleView>(),
        get(
            "/v1/schedules/{name}/next",
            Read,
            "Choose the coordinators and the start of a schedule's next version",
        )
        .with(&[name, remove, force, Parameter::new::<bool>("perSite", "Whether it is to run in each site.")])
        .json::<orbweave_api::schedule::NextVersion>(),
    ]
}

fn secrets() -> Vec<Operation> {
    vec![
        get("/v1/secrets", Read, "List all secrets, without their values").json::<Vec<SecretView>>(),
        post("/v1/secrets", Admin, "Set a secret")
            .takes(Bytes("Up to 64 KiB of CBOR: `{0: signed record, 1: salt and value}`."))
            .plain_413()
            .status(201),
        get("/v1/secrets/copies", Read, "Count the copies of each secret").json::<Vec<SecretCopies>>(),
        get("/v1/secrets/changes", Read, "List the lost changes of each secret")
            .json::<Vec<orbweave_api::secret::SecretChanges>>(),
        get("/v1/certificates", Read, "List the TLS certificates, without their keys")
            .json::<Vec<orbweave_api::certificate::CertificateView>>(),
        get("/v1/keys/{key}", Read, "Get the effects of revoking a key")
            .with(&[Parameter::new::<PublicKey>("key", "The public key.")])
            .json::<KeyReport>(),
        get("/v1/versions", Read, "Map the ID of each member of this zone to its version of Orbweave")
            .json::<std::collections::BTreeMap<String, String>>(),
        get("/v1/routes", Read, "Map each workload that has HTTP routes to all of them")
            .json::<orbweave_api::types::RoutesByWorkload>(),
        get("/v1/stopped", Read, "Map each workload stopped by a revocation to the reason")
            .json::<RevocationStopReasons>(),
    ]
}

fn monitoring() -> Vec<Operation> {
    let filters = [
        Parameter::new::<WorkloadName>("workload", "Include only this workload."),
        Parameter::new::<bool>("follow", "Keep the stream open for new entries."),
        Parameter::new::<bool>("everywhere", "Include other nodes. Requires `workload`."),
        Parameter::new::<bool>("leaves", "Include the leaves that run it, if few do. Requires `everywhere`."),
        ONLY_SITE,
        Parameter::new::<usize>("last", "The limit of past entries, for this node and for the others."),
        Parameter::new::<bool>("mark", "Send `{\"skipped\": 0}` before the first new entry."),
    ];
    vec![
        get("/v1/activity", Read, "Get the recent traffic, health and resource use of workloads")
            .with(&[
                Parameter::new::<bool>("history", "Include each minute of the last hour."),
                LEAVES_OF,
                ONLY_SITE,
            ])
            .json::<Activity>(),
        get("/v1/logs", Read, "Stream log lines").with(&filters).returns(Lines(vec![
            schema::<LogEntry>,
            schema::<Skipped>,
            schema::<Missing>,
        ])),
        get("/v1/events", Read, "Stream events").with(&filters).returns(Lines(vec![
            schema::<NodeEvent>,
            schema::<Skipped>,
            schema::<Missing>,
        ])),
        get("/v1/live", Read, "Stream changes of the mesh's state").returns(Lines(vec![
            live_change,
            live_refresh,
            schema::<Skipped>,
        ])),
        get("/metrics", Read, "Get Prometheus metrics")
            .returns(Text(&["text/plain", "application/openmetrics-text"])),
    ]
}

fn dashboard() -> Vec<Operation> {
    let mut operations = vec![
        post("/v1/dashboard", Admin, "Open the TCP port, and get a token and a one-time code")
            .takes_json::<DashboardRequest>()
            .json::<DashboardResponse>(),
        post("/v1/dashboard/token", Token::None, "Exchange a one-time code for its token")
            .takes_json::<CodeRequest>()
            .json::<TokenResponse>(),
    ];
    operations.extend(ASSETS.map(|(path, media_type, _)| {
        get(path, Token::None, "Get a static file of the dashboard").returns(Gzip(media_type))
    }));
    operations
}

/// The lines of `/v1/live` have no Rust types.
fn live_change(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object",
        "description": "A changed item. `value` is absent if the item was removed, and events have no `id`.",
        "properties": { "kind": { "type": "string" }, "id": { "type": "string" }, "value": {} },
        "required": ["kind"],
    })
}

fn live_refresh(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object",
        "description": "The end of a refresh, with its time in milliseconds since 1970.",
        "properties": { "at": { "type": "integer" } },
        "required": ["at"],
    })
}

fn access() -> Vec<Operation> {
    vec![
        get("/v1/access", Read, "List the isolated namespaces").json::<AccessView>(),
        get("/v1/grants", Read, "List the grants of people and pipelines").json::<Vec<GrantView>>(),
        get("/v1/policies", Read, "List the policies").json::<Vec<PolicyView>>(),
        post("/v1/policies/trials", Admin, "List what a policy would deny")
            .takes_json::<PolicyTrial>()
            .json::<Vec<Violation>>(),
        post("/v1/reviews/{name}", Admin, "Check a specification against permissions and policies")
            .with(&[WORKLOAD])
            .takes(Bytes("The body of a workload record."))
            .json::<Review>(),
        get("/v1/audit", Admin, "Get the signed records of changes").json::<Evidence>(),
        get("/v1/workloads/{name}/history", Admin, "Get a workload's signed generations")
            .with(&[WORKLOAD])
            .json::<Evidence>(),
        get("/v1/workloads/{name}/conflicts", Admin, "List a workload's concurrent versions")
            .with(&[WORKLOAD])
            .json::<Vec<orbweave_api::conflicts::VersionView>>(),
        post("/v1/workloads/{name}/lineage", Admin, "Get the lineage for a workload's next version")
            .with(&[
                WORKLOAD,
                Parameter::new::<u64>("discard", "The ID of data that was set aside, and is to be deleted."),
                Parameter::new::<u64>("restoreFrom", "The ID of the data whose mirror fills the new stores."),
                Parameter::new::<bool>("restored", "With `restoreFrom`: the new stores are complete."),
                Parameter::new::<bool>(
                    "withoutQuorum",
                    "Accept new exclusive work although most nodes are unreachable.",
                ),
            ])
            .takes(Bytes("The body of a workload record."))
            .json::<orbweave_api::conflicts::LineageResponse>(),
        post("/v1/tickets/labelled", Admin, "Create a join ticket with trusted labels")
            .takes_json::<LabelledTicketRequest>()
            .json::<TicketResponse>(),
    ]
}

/// A policy to try. Its namespace may be omitted.
#[derive(schemars::JsonSchema)]
struct PolicyTrial {
    #[serde(flatten)]
    _policy: PolicyView,
}
