//! Tests SQLite databases on real nodes, through the guest `run-sql`.

mod faults;
mod history;
mod lifecycle;
mod sites;

use crate::support::{CHANGE_TIMEOUT, Node, http_request, wait_for};
use orbweave_node::api::types::Status;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// The response of the guest.
#[derive(Debug)]
struct Output {
    /// One line for each statement that succeeded.
    lines: Vec<String>,
    error: Option<String>,
}

/// Runs statements once. After an `Err`, the guest may have run any number of them.
async fn attempt(at: SocketAddr, host: &str, statements: &[&str]) -> Result<Output, String> {
    let response = http_request(at, host, "/", statements.join("\n")).await?;
    let mut lines: Vec<String> = response.text().lines().map(str::to_owned).collect();
    match response.status.as_u16() {
        200 => Ok(Output { lines, error: None }),
        409 => Ok(Output { error: lines.pop().map(|line| line.replacen("error: ", "", 1)), lines }),
        status => Err(format!("{status}: {}", response.text())),
    }
}

/// Repeats statements until a replica and its database are available, and returns their lines or their error.
async fn run(node: &Node, host: &str, statements: &[&str]) -> Result<Vec<String>, String> {
    let description = format!("{statements:?} through {}", node.name);
    let output = wait_for(&description, CHANGE_TIMEOUT, async || {
        let output = attempt(node.ingress(), host, statements).await.ok()?;
        output.error.as_ref().is_none_or(|error| !error.starts_with("unavailable: ")).then_some(output)
    })
    .await;
    output.error.map_or(Ok(output.lines), Err)
}

/// Returns the result of one statement, which must succeed.
async fn query(node: &Node, host: &str, sql: &str) -> String {
    run(node, host, &[sql]).await.unwrap().remove(0)
}

/// Writes a migration, and returns its directory.
fn write_migration(root: &Path, name: &str, sql: &str) -> String {
    let directory = root.join("migrations");
    fs::create_dir_all(&directory).unwrap();
    fs::write(directory.join(name), sql).unwrap();
    directory.display().to_string()
}

/// Returns the files that a node has for `kind`: `cache`, `mirrors` or `migrated`.
fn database_files(node: &Node, kind: &str) -> Vec<PathBuf> {
    crate::damage::files_in(&node.dir.path().join("databases").join(kind))
}

async fn wait_for_deletion(node: &Node) {
    wait_for(&format!("the deletion of the files on {}", node.name), CHANGE_TIMEOUT, async || {
        database_files(node, "").is_empty().then_some(())
    })
    .await;
}

async fn wait_for_finding(node: &Node, code: &str) {
    wait_for(&format!("the finding {code} on {}", node.name), CHANGE_TIMEOUT, async || {
        node.get::<Status>("/v1/status").await.findings.iter().any(|of| of.code == code).then_some(())
    })
    .await;
}

/// Atomically sets the emulated links of all nodes, and returns the flag that uses them.
fn write_links(root: &Path, exceptions: &str) -> String {
    let (file, draft) = (root.join("links.toml"), root.join("draft"));
    fs::write(&draft, format!("[default]\nclass = \"lan\"\n{exceptions}")).unwrap();
    fs::rename(draft, &file).unwrap();
    format!("--links={}", file.display())
}

fn cut_off(name: &str) -> String {
    format!("[[link]]\nbetween = [\"{name}\"]\ncontacts = []\n")
}
