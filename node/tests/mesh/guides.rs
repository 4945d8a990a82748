//! Runs the commands of the README and the guides. Each page has a script in `tests/guides`.

use crate::support::{ORBWEAVE, acquire_permit, secs};
use orbweave_requires::requires;
use std::path::{Path, PathBuf};
use std::process::Stdio;

fn scripts() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/guides")
}

async fn run_script(name: &str) {
    let _turn = acquire_permit().await;
    let mut command = tokio::process::Command::new(scripts().join("run"));
    command.arg(ORBWEAVE).arg(scripts().join(format!("{name}.sh"))).stdin(Stdio::null());
    let output = tokio::time::timeout(secs(600), command.kill_on_drop(true).output()).await.unwrap().unwrap();
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    let lines: Vec<&str> = stderr.lines().collect();
    // The cause comes first, because CI repeats only the start of a panic.
    let cause = lines[lines.len().saturating_sub(6)..].join("\n");
    assert!(output.status.success(), "{cause}\n\n{stdout}\n{stderr}");
}

macro_rules! pages {
    ($($name:ident $(: $($requirement:literal)+)?),*) => {$(
        #[requires("user-namespaces", "ip", "curl", "python3" $($(, $requirement)+)?)]
        #[tokio::test]
        async fn $name() {
            run_script(stringify!($name)).await;
        }
    )*};
}

pages!(readme, backup, contacts, jobs, links, secrets, sqlite, stores, troubleshooting, zones);
pages!(composition, dashboard, fleets, messages, migrating, plugins, policies, schedules, sites, teams);
pages!(observability: "openssl", registries: "docker-registry", providers: "toolchains" "redis-server");

#[test]
fn every_guide_with_commands_has_a_script() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let readme = std::fs::read_to_string(root.join("README.md")).unwrap();
    let guides = readme.lines().find(|line| line.starts_with("| Guides |")).unwrap();
    for link in guides.split("](docs/").skip(1) {
        let page = link.split_once(".md").unwrap().0;
        let text = std::fs::read_to_string(root.join(format!("docs/{page}.md"))).unwrap();
        let script = scripts().join(format!("{}.sh", page.rsplit('/').next().unwrap().to_lowercase()));
        assert_eq!(text.contains("```sh"), script.exists(), "{page}");
    }
}
