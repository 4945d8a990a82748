//! `ui`: where the dashboard is. On a desktop a browser opens it.

use crate::args::UiArgs;
use crate::output::{Format, say, say_json};
use orbweave_api::Client;
use orbweave_failure::Failure;
use orbweave_host::api::dashboard::{DashboardRequest, DashboardResponse};
use orbweave_input::browser::open_on_desktop;
use serde::Serialize;
use std::net::SocketAddr;

/// What `-o json` prints.
#[derive(Serialize)]
struct Dashboard {
    url: String,
}

/// Has the node serve its dashboard, prints the address, and opens it where there is a desktop.
pub async fn run(client: &Client, forwarded: Option<SocketAddr>, args: UiArgs) -> Result<(), Failure> {
    let request = DashboardRequest { may_change: args.may_change };
    let opened: DashboardResponse = client.post("/v1/dashboard", &request).await?;
    // A port that is forwarded from another machine has a number of its own here.
    let page = format!("http://{}/", forwarded.unwrap_or(opened.address));
    // What stands behind the `#` is sent to nobody.
    let url = format!("{page}#token={}", opened.token);
    if args.output.format == Format::Json {
        return say_json(&Dashboard { url });
    }
    say(&format!("{url}\n"))?;
    if !args.no_open {
        open_on_desktop(&format!("{page}#code={}", opened.code));
    }
    Ok(())
}
