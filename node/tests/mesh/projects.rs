//! Tests `orbweave new` and `orbweave build`. The real toolchains run only by night, also under `dev`.

mod databases;

use crate::support::{
    CommandOutput, Mesh, ORBWEAVE, acquire_all_permits, http_put, http_request, http_with_method, secs,
    wait_for,
};
use orbweave_input::manifest::model::{Jobs, ManifestFile};
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Instant;
use tokio::process::{Child, Command};

const LANGUAGES: [&str; 4] = ["rust", "python", "javascript", "typescript"];

/// Returns the variables that select Debian's Rust compiler, if the default one lacks the WASI target.
pub fn rust_toolchain() -> Vec<(&'static str, &'static str)> {
    let libdir = ["--print", "target-libdir", "--target", "wasm32-wasip2"];
    let output = std::process::Command::new("rustc").args(libdir).output();
    if output.is_ok_and(|output| Path::new(String::from_utf8_lossy(&output.stdout).trim()).is_dir()) {
        return Vec::new();
    }
    vec![("CARGO", "/usr/bin/cargo"), ("RUSTC", "/usr/bin/rustc")]
}

fn command(dir: &Path, program: &str, args: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.current_dir(dir).args(args).stdin(Stdio::null()).kill_on_drop(true);
    for variable in ["CARGO", "RUSTC", "PYTHON", "CARGO_TARGET_DIR"] {
        command.env_remove(variable);
    }
    command
}

async fn run(command: &mut Command) -> CommandOutput {
    let output = tokio::time::timeout(secs(1_800), command.output()).await.unwrap().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    CommandOutput { code: output.status.code(), stdout: text(&output.stdout), stderr: text(&output.stderr) }
}

async fn create(root: &Path, name: &str, language: &str, template: &str) -> PathBuf {
    run(&mut command(root, ORBWEAVE, &["new", name, "--lang", language, "--template", template])).await.ok();
    root.join(name)
}

fn interrupt(child: &Child) {
    kill_process(Pid::from_raw(child.id().unwrap().try_into().unwrap()).unwrap(), Signal::INT).unwrap();
}

fn write_script(path: &Path, body: &str) {
    // A child process writes it, because a file that any process has open for writing cannot be executed.
    let text = format!("#!/bin/sh\n{body}\n");
    let mut write = std::process::Command::new("sh");
    assert!(write.args(["-c", r#"printf %s "$1" >"$0""#]).arg(path).arg(text).status().unwrap().success());
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

/// Returns `orbweave build` with a `cargo` that runs `script` in the project.
fn build_with_fake_cargo(project: &Path, script: &str) -> Command {
    let tools = project.join(".tools");
    fs::create_dir_all(tools.join("lib/rustlib/wasm32-wasip2")).unwrap();
    write_script(&tools.join("rustc"), r#"echo "$PWD/.tools""#);
    write_script(&tools.join("cargo"), script);
    let mut build = command(project, ORBWEAVE, &["build"]);
    build.env("RUSTC", tools.join("rustc")).env("CARGO", tools.join("cargo"));
    build
}

#[tokio::test]
async fn every_template_has_a_valid_manifest_and_the_files_that_its_readme_names() {
    let root = tempfile::tempdir().unwrap();
    for language in LANGUAGES {
        for template in ["http", "database", "messages", "job"] {
            let name = format!("1-{language}-{template}");
            let project = create(root.path(), &name, language, template).await;
            let manifest = project.join("orbweave.yaml");
            let component = if template == "job" {
                project.join(
                    Jobs::read(&manifest, None).unwrap().0.spec.jobs.into_values().next().unwrap().component,
                )
            } else {
                ManifestFile::read(&manifest).unwrap()[0].component()
            };
            assert_eq!(component, project.join(format!("target/{name}.wasm")));
            assert_eq!(project.join("migrations").is_dir(), template == "database");
            let readme = fs::read_to_string(project.join("README.md")).unwrap();
            assert!(!readme.contains("{{"), "{readme}");
            for file in readme.split('`').filter(|code| code.starts_with("src/")) {
                assert!(project.join(file).is_file(), "{name} lacks {file}");
            }
        }
    }
}

#[tokio::test]
async fn new_refuses_an_existing_directory_and_an_invalid_name() {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("shop")).unwrap();
    let refusal = async |name: &str| {
        let args = ["new", name, "--lang=rust", "--template=job"];
        run(&mut command(root.path(), ORBWEAVE, &args)).await.failed()
    };
    assert!(refusal("shop").await.contains("shop already exists"));
    assert!(refusal("shop/My Shop").await.contains("invalid value"));
    assert!(refusal(&"a".repeat(60)).await.contains("choose a shorter name"));
    assert_eq!(fs::read_dir(root.path()).unwrap().count(), 1);
    assert_eq!(fs::read_dir(root.path().join("shop")).unwrap().count(), 0);
}

#[tokio::test]
async fn build_says_what_is_missing() {
    let root = tempfile::tempdir().unwrap();
    let refusal = async |dir: &Path| {
        run(command(dir, ORBWEAVE, &["build"]).env("PATH", root.path().join("empty"))).await.failed()
    };
    assert!(refusal(root.path()).await.contains("orbweave new NAME"));
    for (language, advice) in
        [("rust", "rustup.rs"), ("python", "python3-venv"), ("typescript", "Node.js 20")]
    {
        let error = refusal(&create(root.path(), language, language, "http").await).await;
        assert!(error.contains(advice), "{error}");
    }

    let project = root.path().join("rust");
    let mut build = build_with_fake_cargo(&project, "exit 0");
    assert!(run(&mut build).await.failed().contains("cargo built 0 components"));
    fs::remove_dir(project.join(".tools/lib/rustlib/wasm32-wasip2")).unwrap();
    assert!(run(&mut build).await.failed().contains("rustup target add wasm32-wasip2"));

    let manifest = project.join("orbweave.yaml");
    fs::write(&manifest, fs::read_to_string(&manifest).unwrap().replace("target/", "target/../")).unwrap();
    assert!(refusal(&project).await.contains("component: target/NAME.wasm"));
}

#[tokio::test]
async fn failed_build_shows_the_compilers_errors_and_keeps_the_previous_component() {
    let root = tempfile::tempdir().unwrap();
    let project = create(root.path(), "shop", "rust", "http").await;
    let succeed =
        r#"cd "$CARGO_TARGET_DIR"; echo first >app.wasm; echo "{\"filenames\": [\"$PWD/app.wasm\"]}""#;
    let built = run(build_with_fake_cargo(&project, succeed).env("CARGO_TARGET_DIR", root.path())).await.ok();
    assert!(!root.path().join("app.wasm").exists(), "projects must not share Cargo's directory");
    assert!(built.starts_with("Built target/shop.wasm"), "{built}");
    let fail = "echo second >target/app.wasm; echo 'expected a semicolon' >&2; exit 101";
    let error = run(&mut build_with_fake_cargo(&project, fail)).await.failed();
    assert!(error.contains("expected a semicolon") && error.contains("cargo failed"), "{error}");
    assert_eq!(fs::read_to_string(project.join("target/shop.wasm")).unwrap(), "first\n");
}

#[tokio::test]
async fn interrupted_build_ends_the_children_of_the_toolchain() {
    let root = tempfile::tempdir().unwrap();
    let project = create(root.path(), "shop", "rust", "http").await;
    let mut build = build_with_fake_cargo(&project, "sleep 300 & touch started; wait");
    let child = build.stderr(Stdio::piped()).spawn().unwrap();
    wait_for("the compiler", secs(60), async || project.join("started").exists().then_some(())).await;
    interrupt(&child);
    // Standard error stays open while `sleep` runs.
    let output = tokio::time::timeout(secs(60), child.wait_with_output()).await.unwrap().unwrap();
    assert_eq!(output.status.code(), Some(130));
}

#[test]
fn examples_have_current_copies_of_the_wit_packages_and_pinned_tools() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut copies = vec![
        (root.join("examples/todo/requirements.txt"), "components/toolchains/python"),
        (root.join("examples/images/package.json"), "components/toolchains/javascript"),
        (root.join("examples/images/package-lock.json"), "components/toolchains/javascript"),
    ];
    for example in ["todo", "images"] {
        let packages = fs::read_dir(root.join("examples").join(example).join("wit/deps")).unwrap();
        copies.extend(packages.map(|entry| (entry.unwrap().path(), "wit/deps")));
    }
    for (copy, dir) in copies {
        let original = root.join(dir).join(copy.file_name().unwrap());
        assert!(fs::read(&copy).unwrap() == fs::read(&original).unwrap(), "copy {original:?} to {copy:?}");
    }
}

/// Runs a new HTTP project with `dev`, saves a syntax error, and changes the greeting to "Hello, mesh!". Prints
/// the time from saving that change to the new response.
async fn develop(project: &Path, language: &str, source: &str) {
    let log_path = project.with_file_name("dev.log");
    let log_file = fs::File::create(&log_path).unwrap();
    let log = || String::from_utf8_lossy(&fs::read(&log_path).unwrap()).into_owned();
    let mut dev = command(project, ORBWEAVE, &["dev"]);
    // A cache from an earlier run would hide the node's compilation.
    dev.envs(rust_toolchain()).env("ORBWEAVE_CACHE", project.with_file_name("dev-cache"));
    let mut dev = dev.stdout(log_file.try_clone().unwrap()).stderr(log_file).spawn().unwrap();
    let url = wait_for("the address of `dev`", secs(90), async || {
        assert!(dev.try_wait().unwrap().is_none(), "{}", log());
        Some(log().split_once("Serving on ")?.1.split_once('\n')?.0.to_owned())
    })
    .await;
    // A request waits for the build, which can take longer than `http_request` allows.
    let expect = async |path: &str, flags: &[&str], expected: &str| {
        let mut curl = command(project, "curl", &["-sSi", "--noproxy", "*", "--max-time", "1500"]);
        let CommandOutput { stdout, stderr, .. } = run(curl.args(flags).arg(format!("{url}{path}"))).await;
        assert!(stdout.contains(expected), "expected {expected:?}: {stdout}{stderr}\n{}", log());
    };
    expect("/", &[], "Hello, world!").await;
    expect("/notes/a", &["-X", "PUT", "-d", "buy milk"], "HTTP/1.1 204").await;

    let (file, printed) = (project.join("src").join(source), log().len());
    let original = fs::read_to_string(&file).unwrap();
    fs::write(&file, format!("{original}oops ((\n")).unwrap();
    expect("/", &[], "orbweave-error: build-failed").await;
    assert!(log()[printed..].replace(&format!("{source} changed"), "").contains(source), "{}", log());

    let saved_at = Instant::now();
    fs::write(&file, original.replace("Hello, world", "Hello, mesh")).unwrap();
    expect("/", &[], "Hello, mesh!").await;
    let total = saved_at.elapsed().as_secs_f64();
    expect("/notes/a", &[], "buy milk").await;

    interrupt(&dev);
    assert!(tokio::time::timeout(secs(60), dev.wait()).await.unwrap().unwrap().success(), "{}", log());
    let log = log();
    let is_other_change = |line: &str| line.ends_with(" changed") && !line.contains(source);
    assert!(!log.lines().any(is_other_change), "the toolchain's own files restarted the build:\n{log}");
    let toolchain =
        log.rsplit_once("after the change (toolchain: ").expect(&log).1.split_once(')').unwrap().0;
    let line = format!("{language}: {total:.2} s from saving to the new response; toolchain: {toolchain}\n");
    // Unlike `eprintln!`, this bypasses the harness's capture.
    std::io::stderr().write_all(line.as_bytes()).unwrap();
}

/// Adds the routes of `request-probes.js` to a JavaScript HTTP project, and lets it send requests to itself.
fn add_request_probes(project: &Path) {
    let append = |file: &str, text: &str| {
        fs::File::options()
            .append(true)
            .open(project.join(file))
            .unwrap()
            .write_all(text.as_bytes())
            .unwrap();
    };
    fs::write(project.join("src/probes.js"), include_str!("projects/request-probes.js")).unwrap();
    append("src/app.js", "import { addProbes } from './probes.js';\naddProbes(app);\n");
    append("orbweave.yaml", "    http: [http.mesh]\n");
}

/// Checks that each probe gives the same result for the template's lazy request as for the engine's own.
async fn check_request_probes(dir: &Path, url: &str) {
    let get = async |path: &str| {
        let mut curl = command(dir, "curl", &["-fsS", "--path-as-is", "--noproxy", "*"]);
        let headers = ["Host: http.mesh", "X-One: é", "X-Two: a", "X-Two: b", "X-Empty;", "Origin: null"];
        for header in headers.into_iter().chain(["Cookie: a=1", "Cookie: b=2"]) {
            curl.args(["-H", header]);
        }
        run(curl.arg(format!("{url}/a/../{path}"))).await.ok()
    };
    assert_eq!(get("cloned").await, "original");
    fs::write(dir.join("bytes"), (0..=u8::MAX).cycle().take(300_000).collect::<Vec<_>>()).unwrap();
    fs::write(dir.join("empty"), "").unwrap();
    for reader in ["hono", "request", "response"] {
        let mut curl = command(dir, "curl", &["-fsS", "--noproxy", "*", "-H", "Host: http.mesh"]);
        curl.args(["-F", "a=é", "-F", "b=@bytes;filename=ü\"1;type=image/png", "-F", "c=@empty;type=a/b"]);
        let fields = run(curl.arg(format!("{url}/form/{reader}"))).await.ok();
        assert_eq!(fields, "a=é b=ü\"1,image/png,300000,true c=empty,a/b,0,true", "{reader}");
    }
    for body in ["", "short", "longer-than-the-original"] {
        assert_eq!(get(&format!("replaced?with={body}")).await, body);
    }
    for (kind, expected) in [("lazy", "keep request.clone()"), ("clone", "a, b")] {
        // The two requests may reach different instances.
        wait_for(expected, secs(30), async || {
            get(&format!("keep/{kind}")).await;
            get(&format!("kept/{kind}")).await.contains(expected).then_some(())
        })
        .await;
    }
    let count: usize = get("probes").await.parse().unwrap();
    for index in 0..count {
        let expected = get(&format!("native/{index}")).await.replace("/native/", "/lazy/");
        assert_eq!(get(&format!("lazy/{index}")).await, expected, "probe {index}");
    }
    assert_eq!(get(&format!("lazy/{}", count - 1)).await, r#""forwarded Ã©""#);
}

/// Creates, builds, tests and runs each template of a language, as its README says. `source` is the file with
/// the application, and `test` the command that tests it.
async fn check_templates(language: &str, source: &str, test: &[&str]) {
    // Other meshes and builds would distort the times.
    let _permits = acquire_all_permits().await;
    let mesh = Mesh::start(&[("a", &[])]).await;
    let checkout = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    assert!(!mesh.root.path().starts_with(checkout), "set TMPDIR to a directory outside the checkout");
    let node = &mesh.nodes[0];
    let build = async |template: &str| {
        let project = create(mesh.root.path(), template, language, template).await;
        if template == "http" {
            develop(&project, language, source).await;
            if language == "javascript" {
                add_request_probes(&project);
            }
        }
        run(command(&project, ORBWEAVE, &["build"]).envs(rust_toolchain())).await.ok();
        run(&mut command(&project, "env", test)).await.ok();
        project.join("orbweave.yaml").to_str().unwrap().to_owned()
    };

    node.run(&["deploy", "-f", &build("http").await, "--wait", "--timeout=10m"]).await.ok();
    assert_eq!(node.wait_for_response("http.mesh", secs(60)).await.trim_end(), "Hello, mesh!");
    let (at, note) = (node.ingress(), "é".repeat(100_000));
    assert_eq!(http_request(at, "http.mesh", "/notes/a", "").await.unwrap().status, 404);
    assert_eq!(http_put(at, "http.mesh", "/notes/a", note.clone().into()).await.unwrap().status, 204);
    assert!(http_request(at, "http.mesh", "/notes/a", "").await.unwrap().text() == note);
    assert_eq!(http_with_method(at, "http.mesh", "HEAD", "/nothing").await.unwrap().status, 404);
    if language == "javascript" {
        check_request_probes(mesh.root.path(), &format!("http://{at}")).await;
    }
    // More requests than one instance handles.
    for _ in 0..1_100 {
        assert_eq!(http_request(at, "http.mesh", "/notes/b", "").await.unwrap().text(), "No such note\n");
    }

    node.run(&["deploy", "-f", &build("messages").await, "--wait", "--timeout=10m"]).await.ok();
    let message = r#"{subject: "messages.test", body: [104, 105]}"#;
    node.run(&["call", "messages", "handle-message", message]).await.ok();
    wait_for("the message in the log", secs(60), async || {
        node.run(&["logs", "messages"]).await.ok().contains("Received on messages.test: hi").then_some(())
    })
    .await;

    assert_eq!(node.run(&["job", "run", "-f", &build("job").await]).await.ok(), "11 words\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a project, which takes minutes: .ci/night projects"]
async fn rust_templates_run() {
    check_templates("rust", "app.rs", &["cargo", "test", "--locked"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a project, which takes minutes: .ci/night projects"]
async fn python_templates_run() {
    let test = ["target/venv/bin/python", "-m", "unittest", "discover", "src"];
    check_templates("python", "app.py", &test).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a project, which takes minutes: .ci/night projects"]
async fn javascript_templates_run() {
    check_templates("javascript", "app.js", &["npm", "test"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a project, which takes minutes: .ci/night projects"]
async fn typescript_templates_run() {
    check_templates("typescript", "app.ts", &["npm", "test"]).await;
}
