//! `call`: invokes an exported function of a workload, on any node that runs a replica.

use crate::args::CallArgs;
use crate::client::naming::workload_not_found_error;
use crate::client::workloads::fetch_workload_details_from_all_holders;
use crate::output::{self, Format, sanitise_for_terminal};
use http::StatusCode;
use orbweave_api::types::{CallRequest, CallResponse};
use orbweave_api::{ApiError, Client, ClientError};
use orbweave_failure::Failure;
use orbweave_model::WorkloadName;

/// Calls the function and prints the result in WAVE syntax.
pub async fn run(client: &Client, args: CallArgs) -> Result<(), Failure> {
    let Some(function) = args.function else {
        return list_functions(client, &args.workload, args.output.format).await;
    };
    let request = CallRequest {
        workload: args.workload,
        function,
        args: args.args,
        deadline_ms: args.deadline.millis(),
    };
    let response: CallResponse = match client.post("/v1/calls", &request).await {
        Err(ClientError::Refused(ApiError { status: StatusCode::NOT_FOUND, .. })) => {
            return Err(workload_not_found_error(client, &request.workload).await);
        }
        result => result?,
    };
    match args.output.format {
        Format::Json => output::print_json(&response),
        Format::Text if response.result.is_empty() => Ok(()),
        Format::Text => output::print(&format!("{}\n", response.result)),
    }
}

/// Lists the callable functions of a workload, as reported by a running replica.
async fn list_functions(client: &Client, name: &WorkloadName, format: Format) -> Result<(), Failure> {
    let details = fetch_workload_details_from_all_holders(client, name)
        .await?
        .filter(|details| !details.workload.deleted);
    let Some(details) = details else { return Err(workload_not_found_error(client, name).await) };
    match format {
        Format::Json => output::print_json(&details.functions),
        Format::Text if !details.functions.is_empty() => details
            .functions
            .iter()
            .try_for_each(|function| output::print(&format!("{}\n", sanitise_for_terminal(function)))),
        Format::Text if details.workload.running > 0 => Err(Failure::new(format!(
            "{name} exports no callable functions"
        ))
        .fix(format!("if the workload has a route, send it HTTP requests: see `orbweave get {name}`"))),
        Format::Text => {
            Err(Failure::new(format!("cannot list the functions of {name}: no replica is running"))
                .fix(format!("see `orbweave why {name}`")))
        }
    }
}
