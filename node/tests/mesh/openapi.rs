//! A real node behaves as `docs/schema/openapi.json` describes.

use crate::support::{
    Mesh, Node, acquire_permit, component_path, http_request, http_with_method, manifest, secs, wait_for,
};
use orbweave_node::api::job::JobView;
use orbweave_node::api::types::Status;
use orbweave_node::api::{Client, ClientError};
use serde_json::{Value, json};

const SERVICE: &str = "visits";
const DATABASE: &str = "notes";
const SUBSCRIBER: &str = "archive";
const JOB: &str = "hashes";
const SCHEDULE: &str = "yearly";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_and_tokens_match_the_openapi_description() {
    let _turn = acquire_permit().await;
    let mesh = Mesh::start(&[("n1", &["--admin-tcp"])]).await;
    let node = &mesh.nodes[0];
    populate(node).await;
    let message = set_a_message_aside(node).await;
    let status: Status = node.get("/v1/status").await;
    let job: JobView = node.get(&format!("/v1/jobs/{JOB}")).await;

    let description = Description::read();
    let mut validated = 0;
    for (template, methods) in description.0["paths"].as_object().unwrap() {
        let path = if template == "/v1/route" { "/v1/route?from={id}&to={id}" } else { template }
            .replace("/aside/{id}", &format!("/aside/{message}"))
            .replace("/v1/messages/{name}", &format!("/v1/messages/{SUBSCRIBER}"))
            .replace("/v1/schedules/{name}", &format!("/v1/schedules/{SCHEDULE}"))
            .replace("{site}", "default")
            .replace("/v1/site-exports/{zone}", &format!("/v1/site-exports/default?signer={}", job.operator))
            .replace("{name}", if template.starts_with("/v1/jobs/") { JOB } else { SERVICE })
            .replace("{workload}", if template.contains("/database") { DATABASE } else { SERVICE })
            .replace("{id}", &status.node.to_string())
            .replace("{key}", &job.operator.to_string())
            .replace("{hash}", &"0".repeat(64))
            .replace("{lot}", "0");
        for (method, operation) in methods.as_object().unwrap() {
            let method = method.to_uppercase();
            check_token(node, &status, &description, (&method, &path), operation).await;
            if method == "GET" {
                validated += check_response(node, &description, &path, operation).await;
            }
        }
    }
    assert!(validated >= 30, "only {validated} values were validated");
}

/// Creates a ticket, a secret, a service with data in a mesh store, a database, a finished job and a schedule.
async fn populate(node: &Node) {
    node.run(&["ticket", "create"]).await.ok();
    node.run_line("namespace set red --host red.example").await.ok();
    node.run_line("invite ada --role viewer -n red").await.ok();
    node.set_secret("token", "battery-staple").await;
    let spec = "uses: { keyvalue: { default: mesh } }\nroute: { host: visits.mesh }\n";
    node.deploy(&manifest(SERVICE, "counter", spec)).await;
    node.deploy(&manifest(DATABASE, "run-sql", "uses: { sqlite: { default: mesh } }\n")).await;
    wait_for("a first count", secs(60), async || {
        http_request(node.ingress(), "visits.mesh", "/", "")
            .await
            .ok()
            .filter(|response| response.status == 200)
    })
    .await;
    let (program, input) = (component_path("hash-input"), node.dir.path().join("input"));
    std::fs::write(&input, "one\n").unwrap();
    let (program, input) = (program.to_str().unwrap(), input.to_str().unwrap());
    node.run(&["job", "run", program, "--name", JOB, "--input", input]).await.ok();
    node.run(&["schedule", "set", SCHEDULE, program, "--cron", "0 0 1 1 *", "--input", input]).await.ok();
}

/// Returns the ID of a message that its subscriber fails to handle.
async fn set_a_message_aside(node: &Node) -> String {
    node.deploy(&manifest(SUBSCRIBER, "print-message", "messages: { subscribe: [orders], attempts: 1 }\n"))
        .await;
    let spec = "messages: { publish: [orders] }\nroute: { host: desk.mesh }\n";
    node.deploy(&manifest("desk", "publish-request", spec)).await;
    http_request(node.ingress(), "desk.mesh", "/orders", "trap").await.unwrap();
    wait_for("the message is set aside", secs(60), async || {
        let list = node.run(&["messages", "aside", SUBSCRIBER]).await.stdout;
        Some(list.lines().find(|line| line.contains("orders"))?.split(' ').next()?.to_owned())
    })
    .await
}

/// Validates a JSON response, or the lines of a finite stream. Returns the number of values.
async fn check_response(node: &Node, description: &Description, path: &str, operation: &Value) -> usize {
    let content = &operation["responses"]["200"]["content"];
    let schema = ["application/json", "application/x-ndjson"].iter().find_map(|t| content[t].get("schema"));
    // The live stream never ends.
    let Some(schema) = schema.filter(|_| path != "/v1/live") else { return 0 };
    let mut parameters = operation["parameters"].as_array().into_iter().flatten();
    let query = match parameters.any(|parameter| parameter["name"] == "store") {
        true if path.ends_with("/database") => "?store=sqlite:default",
        true => "?store=default",
        false => "",
    };
    let body = node.client.get_bytes(&format!("{path}{query}")).await;
    description.validate(path, schema, &body.unwrap_or_else(|e| panic!("GET {path}: {e}")))
}

/// Sends the request to the TCP port without a token, and with the read token.
async fn check_token(
    node: &Node,
    status: &Status,
    description: &Description,
    (method, path): (&str, &str),
    operation: &Value,
) {
    let address = status.ports.admin.unwrap();
    let accepted = operation["security"].as_array().unwrap();
    let anonymous = http_with_method(address, "localhost", method, path).await.unwrap();
    assert_eq!(anonymous.status == 401, !accepted.is_empty(), "{method} {path}: {}", anonymous.status);
    if accepted.is_empty() {
        return;
    }
    let error = &description.0["components"]["responses"]["Error"]["content"]["application/json"]["schema"];
    description.validate(path, error, &anonymous.body);

    let token = std::fs::read_to_string(node.dir.read_token()).unwrap();
    let reader = Client::over_tcp(address, token.trim().to_owned());
    let result = match method {
        "GET" => reader.get_pieces(path).await.map(drop),
        "POST" => reader.post_bytes(path, Vec::new().into()).await.map(drop),
        _ => panic!("the client cannot send {method}"),
    };
    if accepted.contains(&json!({ "readToken": [] })) {
        result.unwrap_or_else(|e| panic!("{method} {path} with the read token: {e}"));
    } else {
        let is_forbidden = matches!(&result, Err(ClientError::Refused(error)) if error.status == 403);
        assert!(is_forbidden, "{method} {path} with the read token: {result:?}");
    }
}

struct Description(Value);

impl Description {
    /// Reads the published file, and makes undocumented fields invalid.
    fn read() -> Self {
        let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/schema/openapi.json");
        // A validator looks for definitions in `$defs`.
        let text = std::fs::read_to_string(file).unwrap().replace("#/components/schemas/", "#/$defs/");
        let mut document: Value = serde_json::from_str(&text).unwrap();
        for schema in document["components"]["schemas"].as_object_mut().unwrap().values_mut() {
            if schema.get("properties").is_some() {
                schema["additionalProperties"] = false.into();
            }
        }
        Self(document)
    }

    /// Validates each JSON value in `body`, and returns their number.
    fn validate(&self, path: &str, schema: &Value, body: &[u8]) -> usize {
        // Only a name: the schema is added below, and refers to nothing outside itself.
        const URL: &str = "file:///response.json";
        let root = json!({ "$defs": self.0["components"]["schemas"], "allOf": [schema] });
        let (mut compiler, mut schemas) = (boon::Compiler::new(), boon::Schemas::new());
        compiler.add_resource(URL, root).unwrap_or_else(|e| panic!("{path}: {e:#}"));
        let index = compiler.compile(URL, &mut schemas).unwrap_or_else(|e| panic!("{path}: {e:#}"));
        let values = serde_json::Deserializer::from_slice(body).into_iter::<Value>();
        let values = values.collect::<Result<Vec<_>, _>>().unwrap_or_else(|e| panic!("{path}: {e}"));
        for value in &values {
            schemas.validate(value, index).unwrap_or_else(|e| panic!("{path}: {e:#}\n{value:#}"));
        }
        values.len()
    }
}
