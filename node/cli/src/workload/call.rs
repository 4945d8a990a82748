//! `call`: an exported function of a workload, wherever a replica runs.

use crate::args::CallArgs;
use crate::client::naming::no_workload;
use crate::client::workloads::describe_everywhere;
use crate::output::{self, Format, printable};
use http::StatusCode;
use orbweave_api::types::{CallRequest, CallResponse};
use orbweave_api::{ApiError, Client, ClientError};
use orbweave_failure::Failure;
use orbweave_model::WorkloadName;

/// Calls, and prints the result in WAVE.
pub async fn run(client: &Client, args: CallArgs) -> Result<(), Failure> {
    let Some(function) = args.function else {
        return list(client, &args.workload, args.output.format).await;
    };
    let request = CallRequest {
        workload: args.workload,
        function,
        args: args.args,
        deadline_ms: args.deadline.millis(),
    };
    let response: CallResponse = match client.post("/v1/calls", &request).await {
        Err(ClientError::Refused(ApiError { status: StatusCode::NOT_FOUND, .. })) => {
            return Err(no_workload(client, &request.workload).await);
        }
        answer => answer?,
    };
    match args.output.format {
        Format::Json => output::say_json(&response),
        Format::Text if response.result.is_empty() => Ok(()),
        Format::Text => output::say(&format!("{}\n", response.result)),
    }
}

/// What can be called, as far as a replica runs that says it.
async fn list(client: &Client, name: &WorkloadName, format: Format) -> Result<(), Failure> {
    let known = describe_everywhere(client, name).await?.filter(|known| !known.workload.deleted);
    let Some(known) = known else { return Err(no_workload(client, name).await) };
    match format {
        Format::Json => output::say_json(&known.functions),
        Format::Text if !known.functions.is_empty() => {
            known.functions.iter().try_for_each(|function| output::say(&format!("{}\n", printable(function))))
        }
        Format::Text if known.workload.running > 0 => {
            Err(Failure::new(format!("{name} exports no function that can be called"))
                .fix(format!("if it has a route, send it HTTP requests: see `orbweave get {name}`")))
        }
        Format::Text => {
            Err(Failure::new(format!("{name} does not run, and only replicas say what can be called"))
                .fix(format!("see `orbweave why {name}`")))
        }
    }
}
