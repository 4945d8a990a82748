//! `status` and `down`.

use super::describe::resources;
use super::paths;
use crate::args::ListArgs;
use crate::output::{self, Format, Paint, printable};
use crate::store::listing;
use bytes::Bytes;
use orbweave_api::finding::{Finding, Level};
use orbweave_api::message::QueueView;
use orbweave_api::paths::Paths;
use orbweave_api::types::Status;
use orbweave_api::voters::GroupView;
use orbweave_api::{Client, ClientError};
use orbweave_dir::StateDir;
use orbweave_failure::Failure;
use orbweave_host::doctor;
use serde::Serialize;
use std::time::Duration;

/// How long a node may take to stop.
const STOP_MAX: Duration = Duration::from_secs(30);

/// How the node is.
pub async fn run(client: &Client, args: ListArgs) -> Result<(), Failure> {
    let status: Status = client.get("/v1/status").await?;
    let network = paths::get(client).await?;
    let stores = GroupView::all(client).await?;
    match args.output.format {
        Format::Json => output::say_json(&StatusWithNetwork { status, network, stores }),
        Format::Text => output::say(&told(&status, network.as_ref(), &stores)),
    }
}

#[derive(Serialize)]
struct StatusWithNetwork {
    #[serde(flatten)]
    status: Status,
    #[serde(skip_serializing_if = "Option::is_none")]
    network: Option<Paths>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    stores: Vec<GroupView>,
}

fn told(s: &Status, network: Option<&Paths>, stores: &[GroupView]) -> String {
    let mut text = crate::node::up::told(s);
    if let Some(Finding { level, what, .. }) = doctor::worst(&s.findings) {
        let more = match s.findings.len() - 1 {
            0 => String::new(),
            others => format!(" (and {others} more)"),
        };
        let paint = if *level == Level::Error { Paint::Red } else { Paint::Yellow };
        let level = output::paint(output::colour_on_stdout(), paint, &format!("{level:<14}"));
        text.push_str(&format!("  {level}{}{more}; `orbweave doctor` says what mends it\n", printable(what)));
    }
    text.push_str(&format!(
        "  members       {} alive, {} suspected, {} down; linked to {} of them\n  \
           mesh id       {}\n  \
           process       {}, version {}, up for {}, {} resident\n",
        s.members.alive,
        s.members.suspect,
        s.members.down,
        s.peers,
        s.mesh,
        s.pid,
        s.version,
        output::age(s.uptime_ms),
        output::bytes(s.memory_bytes),
    ));
    text.push_str(&listing::status_lines(stores));
    if let Some(told) = &s.settings {
        let labels = if told.labels.is_empty() { "none".to_owned() } else { told.labels.to_string() };
        let on = |on: bool| if on { "on" } else { "off" };
        text.push_str(&format!(
            "  zone          {}\n  \
               labels        {labels}\n  \
               offers        {}, {} replicas\n  \
               discovery     mDNS {}, gossip {}, {} peers to ask first\n",
            told.zone,
            resources(&told.capacity),
            told.capacity.instances,
            on(told.mdns),
            on(told.gossip),
            told.peers.len(),
        ));
        if let Some(links) = &told.links {
            text.push_str(&format!("  links         emulated, as {} says\n", links.display()));
        }
        if let Some(certificate) = &told.tls_cert {
            text.push_str(&format!("  certificate   {}\n", certificate.display()));
        }
        if !told.trusted_proxies.is_empty() {
            text.push_str(&format!("  proxies       {} are trusted\n", told.trusted_proxies.join(", ")));
        }
    }
    text.extend(network.map(paths::status_lines));
    for conflict in &s.conflicts {
        text.push_str(&format!(
            "  conflict      {}\n",
            doctor::mesh::conflict_text(&conflict.route, &conflict.workloads)
        ));
    }
    if !s.counters.is_empty() {
        text.push_str("\n  Counted since the node started, and the records that it keeps:\n");
    }
    let width = s.counters.keys().map(String::len).max().unwrap_or(0);
    for (name, count) in &s.counters {
        text.push_str(&format!("  {name:<width$}  {count}\n"));
    }
    text
}

/// Stops the node and returns once its process has ended.
pub async fn down(client: &Client, dir: &StateDir) -> Result<(), Failure> {
    // A node of the first release has no messages, and one that is gone is told of below.
    let queues: Vec<QueueView> = client.get("/v1/messages").await.unwrap_or_default();
    match client.post_bytes("/v1/shutdown", Bytes::new()).await {
        Ok(_) => {}
        Err(ClientError::NotRunning(dir)) => {
            output::note(&ClientError::NotRunning(dir).to_string());
            return Ok(());
        }
        Err(error) => return Err(error.into()),
    }
    let pid = dir.running_pid();
    let waiting = dir.clone();
    // The operating system gives the lock back when the process ends, however it ends.
    let ended = tokio::task::spawn_blocking(move || waiting.wait_unlocked());
    match tokio::time::timeout(STOP_MAX, ended).await {
        Ok(Ok(unlocked)) => unlocked?,
        Ok(Err(e)) => return Err(Failure::new(e)),
        Err(_) => {
            let process = pid.map_or_else(|| "its process".to_owned(), |pid| format!("process {pid}"));
            return Err(Failure::new(format!("the node has not stopped within {} s", STOP_MAX.as_secs()))
                .fix(format!("see node.log; end {process} yourself if need be")));
        }
    }
    output::say("The node is down\n")?;
    let waiting: u64 = queues.iter().map(|queue| queue.messages).sum();
    if waiting > 0 {
        output::note(&format!("{waiting} messages wait on its disk until it is up again"));
    }
    Ok(())
}
