//! `ui`: prints the dashboard's address, and opens it in a browser on a desktop.

use crate::args::UiArgs;
use crate::output::{Format, print, print_json};
use orbweave_api::Client;
use orbweave_failure::Failure;
use orbweave_host::api::dashboard::{DashboardRequest, DashboardResponse};
use orbweave_input::browser::open_on_desktop;
use serde::Serialize;
use std::net::SocketAddr;

/// The output of `ui -o json`.
#[derive(Serialize)]
struct DashboardUrlOutput {
    url: String,
}

/// Starts the node's dashboard, prints its address, and opens it if there is a desktop.
pub async fn run(client: &Client, forwarded: Option<SocketAddr>, args: UiArgs) -> Result<(), Failure> {
    let request = DashboardRequest { may_change: args.may_change };
    if !client.is_remote() {
        return show(client.post("/v1/dashboard", &request).await?, forwarded, &args);
    }
    client.get_bytes("/v1/access").await?;
    let (opened, serving) =
        orbweave_host::serve_remote_dashboard(client.clone(), args.may_change).await.map_err(Failure::new)?;
    show(opened, None, &args)?;
    crate::output::note("The dashboard is available until you stop this command");
    serving.await.map_err(Failure::new)
}

fn show(opened: DashboardResponse, forwarded: Option<SocketAddr>, args: &UiArgs) -> Result<(), Failure> {
    // A port forwarded from another machine may have a different local number.
    let page = format!("http://{}/", forwarded.unwrap_or(opened.address));
    // Browsers do not send the URL fragment to the server.
    let url = format!("{page}#token={}", opened.token);
    if args.output.format == Format::Json {
        return print_json(&DashboardUrlOutput { url });
    }
    print(&format!("{url}\n"))?;
    if !args.no_open {
        open_on_desktop(&format!("{page}#code={}", opened.code));
    }
    Ok(())
}
