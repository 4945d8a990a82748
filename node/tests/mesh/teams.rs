//! Tests of several teams in one mesh: namespaces, roles, remote users, policies, trusted labels and the audit log.

mod labels;
pub mod member;
mod permissions;
mod policies;
mod records;
mod roles;
mod users;

use crate::support::{Mesh, Node, User, http_request, secs, wait_for};

/// Starts the nodes `n1` and `n2`, labelled `at=1` and `at=2`, with the namespaces `red` and `blue`.
async fn two_namespaces() -> Mesh {
    let mesh = Mesh::start(&[("n1", &["--label=at=1"]), ("n2", &["--label=at=2"])]).await;
    for name in ["red", "blue"] {
        mesh.nodes[0].run_line(&format!("namespace set {name} --host {name}.example")).await.ok();
    }
    mesh
}

/// Returns a user who always works through the first node, so that each command sees the one before it.
async fn user(mesh: &Mesh, namespace: &str, role: &str) -> User {
    let mut user = User::new(&format!("{namespace}-{role}"));
    user.variables.push(("ORBWEAVE_ADDRESS", format!("127.0.0.1:{}", mesh.nodes[0].port + 1)));
    user.invited(&mesh.nodes[0], &format!("-n {namespace} --role {role}")).await
}

/// Waits until the status and the body of the response to `HOST/PATH` contain a text.
async fn expect_response(node: &Node, url: &str, text: &str) -> String {
    let (host, path) = url.split_at(url.find('/').unwrap());
    let mut last = String::new();
    wait_for(&format!("{url} responds with {text:?}"), secs(60), async || {
        let response = http_request(node.ingress(), host, path, "").await.ok()?;
        let response = format!("{} {}", response.status.as_u16(), response.text());
        if std::mem::replace(&mut last, response.clone()) != response {
            println!("{url}: {response}");
        }
        response.contains(text).then_some(response)
    })
    .await
}

/// Waits until a command on a node prints a text.
async fn expect_output(node: &Node, line: &str, text: &str) -> String {
    let description = format!("`{line}` prints {text:?}");
    wait_for(&description, secs(60), async || {
        Some(node.run_line(line).await.stdout).filter(|out| out.contains(text))
    })
    .await
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "expected {part:?} in:\n{text}");
}
