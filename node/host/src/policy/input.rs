//! Builds the `input` document of policies. `docs/secure/POLICIES.md` lists its fields.

use orbweave_core::job::ticket::{JobOptions, JobSpec};
use orbweave_core::schedules::Schedule;
use orbweave_core::workload::{RouteRule, WorkloadOptions, WorkloadSpec};
use orbweave_model::uses::SharedStoreName;
use orbweave_model::uses::{ContainerUse, DatabaseKind, Destination, StoreUse, Uses};
use orbweave_model::{Resources, Selector, limit, wire};
use orbweave_sql::postgres::Address;
use orbweave_state::record::{Record, RecordKind};
use orbweave_trust::{Authority, Release, Strict};
use serde_json::{Map, Value, json};

/// Returns the input for a record, or `None` if the record runs nothing.
pub fn of_record(authority: &Authority, record: &Record) -> Option<Value> {
    let (name, body) = (&record.id().key, record.body());
    match record.id().kind {
        RecordKind::WORKLOAD => of_service(authority, name, &WorkloadSpec::decode(body).ok()?, body)
            .or_else(|| of_mirrored_store(authority, name, body)),
        RecordKind::JOB => {
            let spec = JobSpec::of(record).ok().filter(|spec| !spec.cancelled)?;
            Some(of_job(authority, name, &spec, body))
        }
        _ => {
            let schedule = Schedule::of(record)?;
            schedule
                .plan
                .as_ref()
                .map(|plan| of_job(authority, schedule.name.as_str(), &plan.job, &plan.options))
        }
    }
}

/// Returns the input for a shared store whose data is copied to other zones.
fn of_mirrored_store(authority: &Authority, name: &str, body: &[u8]) -> Option<Value> {
    let store = SharedStoreName::from_owner_workload(&name.parse().ok()?)?;
    let labels = WorkloadOptions::decode_lenient(body).uses?.mirror_to?;
    let namespace = authority.access().namespaces().owner(name);
    Some(
        json!({ "kind": "Store", "name": name, "namespace": namespace, "store": store.name(), "mirrorTo": labels }),
    )
}

/// Returns the input for a service with replicas. Its options are read from the record's `body`.
pub fn of_service(authority: &Authority, name: &str, spec: &WorkloadSpec, body: &[u8]) -> Option<Value> {
    let options = WorkloadOptions::decode_lenient(body);
    let routes = RouteRule::of_workload(spec, &options);
    let (uses, topics) = (options.uses.unwrap_or_default(), options.topics.unwrap_or_default());
    let (replicas, is_exclusive) = match &uses.per_site {
        Some(template) => (template.replicas, template.lease_ms.is_some()),
        None => (spec.replicas, spec.exclusive.is_some()),
    };
    if spec.deleted || replicas == 0 {
        return None;
    }
    let mut input = common_fields(authority, (name, &spec.release), (&spec.need, &spec.requires), &uses);
    input["kind"] = json!("Service");
    input["exclusive"] = json!(is_exclusive);
    // A limit on replicas must not be bypassed by scaling.
    input["replicas"] = json!(uses.autoscale.map_or(replicas, |of| of.replicas_max.max(replicas)));
    if uses.per_site.is_some() || uses.site.is_some() {
        input["perSite"] = json!(true);
    }
    if let Some(labels) = &uses.mirror_to {
        input["mirrorTo"] = json!(labels);
    }
    input["limits"] = json!({ "callTimeMs": spec.call_time_ms, "concurrency": spec.concurrency });
    input["env"] = json!(spec.env.keys().collect::<Vec<_>>());
    input["links"] = spec.links.iter().flatten().map(|link| link.workload.as_str()).collect();
    input["messages"] = json!({ "publish": topics.publishes, "subscribe": topics.subscribes });
    input["allow"] = json!(uses.permissions);
    let describe = |RouteRule { route, is_exact, is_internal, .. }| {
        let mut fields = json!({ "host": route.host, "path": route.path, "internal": is_internal });
        if is_exact {
            fields["exact"] = json!(true);
        }
        fields
    };
    match &routes.into_iter().map(describe).collect::<Vec<_>>()[..] {
        [] => {}
        [only] => input["route"] = only.clone(),
        several => input["routes"] = json!(several),
    }
    Some(input)
}

/// Returns one input for each of a service's routes, so that a policy about `route` holds for all of them.
pub(super) fn for_each_route(input: &Value) -> Vec<Value> {
    let mut common = input.clone();
    let Some(Value::Array(routes)) = common.as_object_mut().and_then(|fields| fields.remove("routes")) else {
        return vec![common];
    };
    let with_route = |route| {
        common["route"] = route;
        common.clone()
    };
    routes.into_iter().map(with_route).collect()
}

fn of_job(authority: &Authority, name: &str, spec: &JobSpec, options: &[u8]) -> Value {
    let options: JobOptions =
        wire::decode_open("options", options, limit::RECORD_BYTES_MAX).unwrap_or_default();
    let uses = options.uses.unwrap_or_default();
    let mut input = common_fields(authority, (name, &spec.release), (&spec.need, &spec.requires), &uses);
    input["kind"] = json!("Job");
    input["tasks"] = json!(spec.tasks);
    input["limits"] = json!({ "callTimeMs": spec.task_ms });
    input["env"] = spec.env.iter().map(|(name, _)| name.as_str()).collect();
    input
}

fn common_fields(
    authority: &Authority,
    (name, release): (&str, &[u8]),
    (need, requires): (&Resources, &Selector),
    uses: &Uses,
) -> Value {
    let component = Release::read(release, &Strict).ok().map(|of| {
        json!({ "version": of.version, "blake3": of.blake3, "bytes": of.size, "publisher": of.publisher, "imports": of.imports })
    });
    let texts =
        |destinations: &[Destination]| destinations.iter().map(ToString::to_string).collect::<Value>();
    let store = |used: &StoreUse| json!(used.url.as_deref().unwrap_or("memory:"));
    let container = |used: &ContainerUse| json!({ "mesh": used.mesh, "folder": used.folder, "s3": used.s3 });
    let mut stores: Map<_, _> =
        uses.keyvalue_stores().map(|(name, used)| (name.clone(), store(used))).collect();
    if let Some(migration) = &uses.migration {
        let mut name = migration.store.clone();
        while stores.contains_key(&name) {
            name += " (next)";
        }
        stores.insert(name, store(&migration.to));
    }
    let databases = |kind| -> Map<_, _> {
        uses.databases(kind).map(|(name, used)| (name.to_owned(), store(used))).collect()
    };
    // Policies about TCP destinations must also cover a bridge's broker, and database servers.
    let tcp = uses.tcp.iter().chain(uses.mqtt.iter().map(|bridge| &bridge.broker));
    let addresses = uses
        .databases(DatabaseKind::Postgres)
        .filter_map(|(_, used)| Address::of_manifest(used.url.as_ref()?).ok());
    let mut tcp: Vec<String> = tcp.map(ToString::to_string).collect();
    tcp.extend(addresses.flat_map(|address| address.servers).map(|server| server.to_string()));
    json!({
        "name": name,
        "namespace": authority.access().namespaces().owner(name),
        "component": component,
        "resources": { "cpuMilli": need.cpu_milli, "memoryBytes": need.memory_bytes },
        "requires": requires.conditions().collect::<Value>(),
        "uses": {
            "http": texts(&uses.http),
            "tcp": tcp,
            "udp": texts(&uses.udp),
            "listen": uses.listen.iter().map(ToString::to_string).collect::<Value>(),
            "keyvalue": stores,
            "sqlite": databases(DatabaseKind::Sqlite),
            "postgres": databases(DatabaseKind::Postgres),
            "blobstore": uses.containers.iter().map(|(name, used)| (name.clone(), container(used))).collect::<Map<_, _>>(),
            "secrets": uses.secret_names().collect::<Vec<_>>(),
            "plugins": uses.plugins,
        },
    })
}
