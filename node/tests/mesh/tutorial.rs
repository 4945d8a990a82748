//! Runs the tutorial's commands, and compares their output with the output that the tutorial shows.

use crate::projects::rust_toolchain;
use crate::support::{Mesh, ORBWEAVE, acquire_permit, secs};
use std::path::Path;
use std::process::Stdio;

const TUTORIAL: &str = include_str!("../../../docs/start/TUTORIAL.md");
/// The ports of the four nodes, and that of `orbweave dev`.
const PORTS: [&str; 5] = ["8080", "8084", "8088", "8092", "8000"];
/// The section that runs a language's toolchain, which is slow.
const PROJECT_SECTION: &str = "Write your own service";
/// Marker printed before the output of each block of commands.
const SEPARATOR: &str = "--- next block ---";

/// Returns the blocks of commands in the selected sections, each with the text that its output must end with.
fn steps(is_selected: impl Fn(&str) -> bool) -> Vec<(&'static str, &'static str)> {
    let mut steps = Vec::new();
    let sections = TUTORIAL.split("\n## ").filter(|section| is_selected(section.lines().next().unwrap()));
    for block in sections.flat_map(|section| section.split("```").skip(1).step_by(2)) {
        match block.split_once('\n').unwrap() {
            ("sh", commands) => steps.push((commands, "")),
            ("text", output) => steps.last_mut().unwrap().1 = output,
            (language, _) => panic!("a block in {language:?}"),
        }
    }
    steps
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tutorial_commands_produce_the_documented_output() {
    run_steps(steps(|title| title != PROJECT_SECTION), "python").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a project, which takes minutes: .ci/night projects"]
async fn tutorial_leads_from_an_empty_folder_to_a_service_in_every_language() {
    for language in ["rust", "python", "javascript", "typescript"] {
        let sections = ["Install", "Create a mesh", PROJECT_SECTION];
        run_steps(steps(|title| sections.contains(&title)), language).await;
    }
}

async fn run_steps(steps: Vec<(&str, &str)>, language: &str) {
    let _permit = acquire_permit().await;
    let mesh = Mesh::prepare(&[("a", &[]), ("b", &[]), ("c", &[]), ("d", &[]), ("dev", &[])]);
    let root = mesh.root.path();
    let script: Vec<String> =
        steps.iter().map(|(commands, _)| format!("echo '{SEPARATOR}'\n{commands}")).collect();
    // Substitute variables instead of numbers, so that a later replacement cannot match the result of an
    // earlier one.
    let script =
        PORTS.iter().fold(script.concat(), |script, port| script.replace(port, &format!("$PORT_{port}")));
    let stop = r#"trap 'kill $(jobs -p) || true; for node in a b c d; do orbweave --dir $WORK/$node down || true; done >&2' EXIT"#;
    let script = script.replace("--lang python", &format!("--lang {language}"));
    let script = format!("{stop}\n{}", script.replace("/tmp/tutorial", "$WORK"));
    let path =
        format!("{}:{}", Path::new(ORBWEAVE).parent().unwrap().display(), std::env::var("PATH").unwrap());

    let mut shell = tokio::process::Command::new("bash");
    shell.args(["-euxc", &script]).current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(".."));
    shell.envs(
        PORTS.iter().zip(&mesh.nodes).map(|(port, node)| (format!("PORT_{port}"), node.port.to_string())),
    );
    shell.env("WORK", root.join("tutorial")).env("XDG_CACHE_HOME", root.join("cache"));
    shell.env("PATH", path).env("no_proxy", "127.0.0.1").env_remove("ORBWEAVE_ADMIN");
    shell.envs(rust_toolchain());
    let output = shell.stdin(Stdio::null()).kill_on_drop(true).output();
    let output = tokio::time::timeout(secs(1_800), output).await.unwrap().unwrap();

    let stdout = String::from_utf8_lossy(&output.stdout);
    let dev_log = std::fs::read_to_string(root.join("tutorial/dev.log")).unwrap_or_default();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{language}: {stdout}\n{stderr}\n{dev_log}");
    assert_eq!(stdout.matches(SEPARATOR).count(), steps.len());
    for (printed, (commands, expected)) in stdout.split(SEPARATOR).skip(1).zip(steps) {
        assert!(printed.trim_end().ends_with(expected.trim_end()), "{commands}\nprinted {printed}");
    }
}
