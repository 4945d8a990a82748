//! Removes the items of other namespaces from responses.

use super::{Grants, Rights};
use axum::Json;
use axum::body::{Body, to_bytes};
use axum::response::{IntoResponse, Response};
use futures::TryStreamExt;
use orbweave_api::ApiError;
use orbweave_api::finding::Finding;
use orbweave_model::isolation::DEFAULT;
use orbweave_trust::access::Role;
use serde_json::Value;

/// The findings that are about one workload, secret or certificate, and start with its name.
const WORKLOAD_FINDING_CODES: [&str; 13] = [
    "tls-order",
    "tls-expiry",
    "tls-unserved",
    "rollout-stopped",
    "site-failed",
    "site-deviating",
    "workload-conflict",
    "secret-conflict",
    "data-set-aside",
    "workload-degraded",
    "permission-missing",
    "policy-violated",
    "messages-set-aside",
];

const TENANT_CHECKS: &str = "checked the health, permissions, policies and schedules of your namespaces; for the \
                             rest, see `orbweave get`, `secret ls` and `store ls`";

/// Returns the text of a finding from the name of its schedule on.
fn schedule_of(finding: &Value) -> Option<&str> {
    finding["what"].as_str()?.strip_prefix("the schedule ")
}

/// The shape of a response.
#[derive(Clone, Copy)]
pub enum Filter {
    /// Nothing is removed.
    Whole,
    /// An array whose items have a name in this field.
    Items(&'static str),
    /// An object whose keys are names.
    Keys,
    /// Log lines or events.
    Lines,
    Live,
    Status,
    Findings,
    Quotas,
    Plugins,
    Activity,
    Contacts,
    Fleet,
    ZoneReports,
}

impl Filter {
    pub async fn apply(
        self,
        grants: Grants,
        mut rights: Rights,
        response: Response,
    ) -> Result<Response, ApiError> {
        let internal = |error: &dyn std::fmt::Display| ApiError::internal(error.to_string());
        match self {
            Self::Whole => Ok(response),
            // Each chunk has whole lines.
            Self::Lines | Self::Live => Ok(response.map(|body| {
                Body::from_stream(body.into_data_stream().map_ok(move |chunk| {
                    // A namespace that is isolated in the meantime no longer belongs to `default`.
                    rights.authority = grants.authority.load_full();
                    let lines = chunk
                        .split(|byte| *byte == b'\n')
                        .filter_map(|line| serde_json::from_slice(line).ok());
                    let kept = lines.filter_map(|mut line| self.filter(&rights, &mut line).then_some(line));
                    kept.map(|line| line.to_string() + "\n").collect::<String>()
                }))
            })),
            _ => {
                let bytes = to_bytes(response.into_body(), usize::MAX).await.map_err(|e| internal(&e))?;
                let mut value = serde_json::from_slice(&bytes).map_err(|e| internal(&e))?;
                self.filter(&rights, &mut value);
                if let (Self::Findings, Value::Array(findings)) = (self, &mut value)
                    && rights.require(Role::Viewer, None).is_err()
                {
                    findings.push(serde_json::json!(Finding::ok("scope", TENANT_CHECKS)));
                }
                Ok(Json(value).into_response())
            }
        }
    }

    /// Filters a value in place. Returns whether a line is kept at all.
    fn filter(self, rights: &Rights, value: &mut Value) -> bool {
        // Some texts continue after the name.
        let shows = |text: &str| {
            rights.lists(Role::Viewer, rights.owner(text.split(['/', ' ']).next().unwrap_or(text)))
        };
        let is_shown = |name: &Value| name.as_str().is_some_and(shows);
        let within = |filter: Self, value: &mut Value, field| {
            value.get_mut(field).is_none_or(|v| filter.filter(rights, v))
        };
        match self {
            Self::Whole => {}
            Self::Items(field) => retain(Some(value), |item| is_shown(&item[field])),
            Self::Keys => value.as_object_mut().into_iter().for_each(|map| map.retain(|name, _| shows(name))),
            Self::Lines => {
                return is_shown(&value["workload"])
                    || value.get("skipped").or(value.get("missing")).is_some();
            }
            Self::Live => {
                return match value["kind"].as_str() {
                    None
                    | Some("reader" | "node" | "network" | "path" | "zone" | "link" | "beyond" | "leftOut") => {
                        true
                    }
                    Some("workload" | "rollout" | "store" | "stopped" | "instance") => is_shown(&value["id"]),
                    Some("status") => within(Self::Status, value, "value"),
                    Some("event") => within(Self::Lines, value, "value"),
                    Some(_) => false,
                };
            }
            Self::Status => {
                within(Self::Findings, value, "findings");
                retain(value.get_mut("conflicts"), |of| {
                    of["workloads"].as_array().into_iter().flatten().any(is_shown)
                });
            }
            Self::Findings => retain(Some(value), |finding| {
                match WORKLOAD_FINDING_CODES.iter().any(|code| finding["code"] == *code) {
                    true => is_shown(&finding["what"]),
                    false if schedule_of(finding).is_some_and(shows) => true,
                    false => rights.require(Role::Viewer, None).is_ok(),
                }
            }),
            Self::Quotas => retain(Some(value), |quota| {
                let isolated = quota["namespace"]
                    .as_str()
                    .filter(|n| rights.authority.access().namespaces().contains(n));
                rights.lists(Role::Viewer, isolated.unwrap_or(DEFAULT))
            }),
            Self::Plugins => items(value).for_each(|plugin| retain(plugin.get_mut("grantedTo"), is_shown)),
            Self::Activity => {
                within(Self::Items("name"), value, "workloads");
                retain(value.get_mut("calls"), |call| is_shown(&call["from"]) || is_shown(&call["to"]));
            }
            Self::Fleet => return within(Self::Items("name"), value, "workloads"),
            Self::ZoneReports => {
                for zone in items(&mut value["zones"]) {
                    within(Self::Items("workload"), zone, "instances");
                    within(Self::Items("name"), zone, "workloads");
                }
            }
            Self::Contacts => {
                within(Self::Items("job"), value, "work");
                for pass in items(&mut value["passes"]) {
                    within(Self::Items("job"), pass, "queued");
                }
            }
        }
        true
    }
}

fn retain(array: Option<&mut Value>, keep: impl Fn(&Value) -> bool) {
    array.and_then(Value::as_array_mut).into_iter().for_each(|items| items.retain(&keep));
}

fn items(array: &mut Value) -> impl Iterator<Item = &mut Value> {
    array.as_array_mut().into_iter().flatten()
}
