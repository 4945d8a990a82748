//! Generates `docs/schema/openapi.json` from a table of [`operations`] and the schemas of the API's types.

mod databases;
mod operations;
mod tests;

use orbweave_api::ApiError;
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Value, json};

const DESCRIPTION: &str = "Each node serves this API on the Unix socket `admin.sock` in its state directory, \
    where no token is needed. With `--admin-tcp`, it also listens on a loopback port, where the security \
    requirements apply. Later versions may add fields and enum values.";

/// One method on one path.
struct Operation {
    method: &'static str,
    path: &'static str,
    token: Token,
    summary: &'static str,
    parameters: Vec<Parameter>,
    request: Option<Body>,
    status: u16,
    response: Option<Body>,
    /// Whether axum rejects an oversized request itself, in plain text.
    has_plain_413: bool,
}

/// The token that an operation needs over TCP.
#[derive(Clone, Copy)]
enum Token {
    None,
    Read,
    Admin,
}

/// A path parameter if the path contains `{name}`, and otherwise a query parameter.
#[derive(Clone, Copy)]
struct Parameter {
    name: &'static str,
    description: &'static str,
    schema: SchemaFn,
    is_required: bool,
}

type SchemaFn = fn(&mut SchemaGenerator) -> Schema;

enum Body {
    Json(SchemaFn),
    /// Newline-delimited JSON. Each line matches one of the schemas.
    Lines(Vec<SchemaFn>),
    /// Binary data, with a description of its format.
    Bytes(&'static str),
    /// Text in one of these media types.
    Text(&'static [&'static str]),
    /// A gzip-compressed file of this media type.
    Gzip(&'static str),
}

/// Requests and responses need a generator each: a field with a default is optional only in a request.
struct Generators {
    requests: SchemaGenerator,
    responses: SchemaGenerator,
}

fn document() -> Value {
    let settings = SchemaSettings::draft2020_12().with(|s| s.definitions_path = "/components/schemas".into());
    let mut generators = Generators {
        requests: settings.clone().for_deserialize().into_generator(),
        responses: settings.for_serialize().into_generator(),
    };
    let mut paths = json!({});
    for operation in operations::all() {
        let entry = &mut paths[operation.path][operation.method];
        assert!(entry.is_null(), "{} {} is listed twice", operation.method, operation.path);
        *entry = operation.describe(&mut generators);
    }
    let error = Body::Json(schema::<ApiError>).content(&mut generators.responses);
    let mut schemas = generators.responses.take_definitions(true);
    for (name, schema) in generators.requests.take_definitions(true) {
        let in_responses = schemas.entry(&name).or_insert_with(|| schema.clone());
        assert_eq!(*in_responses, schema, "{name} differs between requests and responses");
    }
    schemas.values_mut().for_each(replace_rust_notation);
    let bearer = |file: &str| {
        let description = format!("The contents of `{file}` in the state directory.");
        json!({ "type": "http", "scheme": "bearer", "description": description })
    };
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Orbweave admin API",
            "version": "1",
            "description": DESCRIPTION,
            "license": { "name": env!("CARGO_PKG_LICENSE"), "identifier": env!("CARGO_PKG_LICENSE") },
        },
        "servers": [{ "url": "http://localhost:8082", "description": "The default TCP port." }],
        "paths": paths,
        "components": {
            "schemas": schemas,
            "responses": { "Error": { "description": "The request failed.", "content": error } },
            "securitySchemes": { "readToken": bearer("read.token"), "adminToken": bearer("admin.token") },
        },
    })
}

/// Rewrites the descriptions in a schema, which are Rust doc comments, in the terms of JSON.
fn replace_rust_notation(schema: &mut Value) {
    match schema {
        Value::Array(items) => items.iter_mut().for_each(replace_rust_notation),
        Value::Object(members) => {
            if let Some(Value::String(text)) = members.get_mut("description") {
                *text = text.replace("`None`", "`null`").replace("[`", "`").replace("`]", "`");
            }
            members.values_mut().for_each(replace_rust_notation);
        }
        _ => {}
    }
}

impl Operation {
    fn new(method: &'static str, path: &'static str, token: Token, summary: &'static str) -> Self {
        Self {
            method,
            path,
            token,
            summary,
            parameters: Vec::new(),
            request: None,
            status: 200,
            response: None,
            has_plain_413: false,
        }
    }

    fn with(self, parameters: &[Parameter]) -> Self {
        Self { parameters: parameters.to_vec(), ..self }
    }

    fn takes(self, body: Body) -> Self {
        Self { request: Some(body), ..self }
    }

    fn takes_json<T: JsonSchema>(self) -> Self {
        self.takes(Body::Json(schema::<T>))
    }

    fn returns(self, body: Body) -> Self {
        Self { response: Some(body), ..self }
    }

    fn json<T: JsonSchema>(self) -> Self {
        self.returns(Body::Json(schema::<T>))
    }

    fn status(self, status: u16) -> Self {
        Self { status, ..self }
    }

    fn plain_413(self) -> Self {
        Self { has_plain_413: true, ..self }
    }

    /// The OpenAPI operation object.
    fn describe(&self, generators: &mut Generators) -> Value {
        let security = match self.token {
            Token::None => json!([]),
            Token::Read => json!([{ "readToken": [] }, { "adminToken": [] }]),
            Token::Admin => json!([{ "adminToken": [] }]),
        };
        let mut operation = json!({
            "operationId": self.id(),
            "summary": self.summary,
            "security": security,
            "responses": self.responses(&mut generators.responses),
        });
        let parameters = self.parameters(&mut generators.requests);
        if !parameters.is_empty() {
            operation["parameters"] = parameters.into();
        }
        if let Some(body) = &self.request {
            let content = body.content(&mut generators.requests);
            operation["requestBody"] =
                json!({ "required": true, "description": body.description(), "content": content });
        }
        operation
    }

    /// For example `get_workloads_name_why`.
    fn id(&self) -> String {
        let path = if self.path == "/" { "index" } else { self.path.trim_start_matches("/v1") };
        let words = path.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
        std::iter::once(self.method).chain(words).collect::<Vec<_>>().join("_")
    }

    fn parameters(&self, generator: &mut SchemaGenerator) -> Vec<Value> {
        let is_in_path = |parameter: &Parameter| self.path.contains(&format!("{{{}}}", parameter.name));
        let described = self.parameters.iter().filter(|parameter| is_in_path(parameter)).count();
        assert_eq!(described, self.path.matches('{').count(), "{} lacks a path parameter", self.path);
        let describe = |parameter: &Parameter| {
            json!({
                "name": parameter.name,
                "in": if is_in_path(parameter) { "path" } else { "query" },
                "required": parameter.is_required || is_in_path(parameter),
                "description": parameter.description,
                "schema": (parameter.schema)(generator),
            })
        };
        self.parameters.iter().map(describe).collect()
    }

    fn responses(&self, generator: &mut SchemaGenerator) -> Value {
        let mut success = match &self.response {
            Some(body) => json!({ "description": body.description(), "content": body.content(generator) }),
            None => json!({ "description": "Success, without a body." }),
        };
        if matches!(self.response, Some(Body::Gzip(_))) {
            success["headers"] = json!({ "Content-Encoding": { "schema": { "const": "gzip" } } });
        }
        let mut responses = json!({ "default": { "$ref": "#/components/responses/Error" } });
        responses[self.status.to_string()] = success;
        if self.has_plain_413 {
            let content = Body::Text(&["text/plain"]).content(generator);
            responses["413"] = json!({ "description": "The request is too large.", "content": content });
        }
        responses
    }
}

impl Parameter {
    const fn new<T: JsonSchema>(name: &'static str, description: &'static str) -> Self {
        Self { name, description, schema: schema::<T>, is_required: false }
    }

    const fn required(self) -> Self {
        Self { is_required: true, ..self }
    }
}

impl Body {
    fn description(&self) -> &'static str {
        match self {
            Self::Json(_) => "A JSON value.",
            Self::Lines(_) => "A stream with one JSON object per line. The schema describes one line.",
            Self::Bytes(format) => format,
            Self::Text(_) => "Text.",
            Self::Gzip(_) => "The file, compressed with gzip.",
        }
    }

    /// The OpenAPI map from media types to schemas.
    fn content(&self, generator: &mut SchemaGenerator) -> Value {
        match self {
            Self::Json(schema) => json!({ "application/json": { "schema": schema(generator) } }),
            Self::Lines(schemas) => {
                let schemas: Vec<Schema> = schemas.iter().map(|schema| schema(generator)).collect();
                json!({ "application/x-ndjson": { "schema": { "anyOf": schemas } } })
            }
            Self::Bytes(_) => json!({ "application/octet-stream": {} }),
            Self::Text(media_types) => {
                media_types.iter().map(|name| (*name, json!({ "schema": { "type": "string" } }))).collect()
            }
            Self::Gzip(media_type) => json!({ *media_type: {} }),
        }
    }
}

fn schema<T: JsonSchema>(generator: &mut SchemaGenerator) -> Schema {
    generator.subschema_for::<T>()
}
