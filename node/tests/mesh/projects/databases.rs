//! Tests the template `database`, and the drivers for SQLAlchemy and Kysely on both kinds of database.

use super::{command, create, interrupt, run, rust_toolchain};
use crate::postgres::{LOOPBACK, start_server};
use crate::support::{CommandOutput, Mesh, ORBWEAVE, acquire_all_permits, http_request, secs, wait_for};
use std::fs;
use std::path::{Path, PathBuf};
use tokio::process::Child;

/// A run of `orbweave dev`.
struct Dev {
    process: Child,
    log: PathBuf,
}

impl Dev {
    fn start(project: &Path) -> Self {
        let log = project.with_file_name("dev.log");
        let file = fs::File::create(&log).unwrap();
        let mut dev = command(project, ORBWEAVE, &["dev"]);
        dev.envs(rust_toolchain()).env("ORBWEAVE_CACHE", project.with_file_name("dev-cache"));
        Self { process: dev.stdout(file.try_clone().unwrap()).stderr(file).spawn().unwrap(), log }
    }

    fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap()).into_owned()
    }

    /// Sends a request, which waits for the build.
    async fn expect(&self, path: &str, flags: &[&str], expected: &str) {
        let address = async || Some(self.log().split_once("Serving on ")?.1.split_once('\n')?.0.to_owned());
        let url = wait_for("the address of `dev`", secs(90), address).await + path;
        let mut curl = command(Path::new("/"), "curl", &["-sSi", "--noproxy", "*", "--max-time", "1500"]);
        let CommandOutput { stdout, stderr, .. } = run(curl.args(flags).arg(url)).await;
        assert!(stdout.contains(expected), "expected {expected:?}: {stdout}{stderr}\n{}", self.log());
    }

    async fn stop(mut self) {
        interrupt(&self.process);
        assert!(self.process.wait().await.unwrap().success(), "{}", self.log());
    }
}

fn edit(file: &Path, old: &str, new: &str) {
    let text = fs::read_to_string(file).unwrap();
    assert!(text.contains(old), "{} lacks {old}", file.display());
    fs::write(file, text.replacen(old, new, 1)).unwrap();
}

/// Creates the project in `root`, runs it with `dev`, and runs its own `test`. `source` has the application.
async fn check_template(root: &Path, language: &str, source: &str, test: &[&str]) -> PathBuf {
    let project = create(root, "notes", language, "database").await;
    let dev = Dev::start(&project);
    dev.expect("/notes/a", &[], "No such note").await;
    for body in ["buy tea", "buy milk"] {
        dev.expect("/notes/a", &["-X", "PUT", "-d", body], "HTTP/1.1 204").await;
    }
    edit(&project.join("src").join(source), "Hello, world", "Hello, mesh");
    dev.expect("/", &[], "Hello, mesh!").await;
    dev.expect("/notes/a", &[], "buy milk").await;
    fs::write(project.join("migrations/0002-more.sql"), "UPDATE notes SET body = body || ' and bread';")
        .unwrap();
    dev.expect("/notes/a", &[], "buy milk and bread").await;
    dev.stop().await;

    let dev = Dev::start(&project);
    dev.expect("/notes/a", &["-w", "."], "\nbuy milk and bread.").await;
    dev.stop().await;
    run(&mut command(&project, "env", test)).await.ok();
    project
}

/// Deploys a project that serves `/checks/KIND`, with both kinds of database, and runs those checks.
async fn check_drivers(mesh: &Mesh, project: &Path) {
    let node = &mesh.nodes[0];
    let (server, entry) = start_server(node).await;
    let manifest = project.join("orbweave.yaml");
    edit(&manifest, "    sqlite:", &format!("    postgres: {{ default: {entry} }}\n    sqlite:"));
    // All requests reach one instance, so that a transaction can be left open in it.
    edit(&manifest, "callTime: 5m", "callTime: 5m, concurrency: 1");
    edit(&manifest, "  health: /\n", "");
    edit(
        &project.join("wit/world.wit"),
        "  import spin:",
        "  import spin:postgres/postgres@4.0.0;\n  import spin:",
    );
    run(&mut command(project, ORBWEAVE, &["build"])).await.ok();
    node.run(&["deploy", "-f", manifest.to_str().unwrap(), "--wait", "--timeout=10m"]).await.ok();
    node.wait_for_response("notes.mesh", secs(60)).await;
    let check = async |path: String| {
        let text = http_request(node.ingress(), "notes.mesh", &path, "").await.unwrap().text();
        assert!(text == "ok", "{path}: {text}\n{}", node.run(&["logs", "notes"]).await.stdout);
    };
    for kind in ["sqlite", "postgres"] {
        for step in ["all", "abandon", "resume"] {
            check(format!("/checks/{kind}/{step}")).await;
        }
    }
    check("/checks/postgres/disconnect".to_owned()).await;
    server.stop();
    check("/checks/postgres/outage".to_owned()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a project, which takes minutes: .ci/night projects"]
async fn python_template_keeps_its_data_and_sqlalchemy_works() {
    let _permits = acquire_all_permits().await;
    let mesh = Mesh::start(&[("a", &[LOOPBACK])]).await;
    let test = ["target/venv/bin/python", "-m", "unittest", "discover", "src"];
    let project = check_template(mesh.root.path(), "python", "app.py", &test).await;
    fs::write(project.join("src/checks.py"), include_str!("python/databases.py")).unwrap();
    let route = "    __import__('checks').add_route(app)\n    return app\n";
    edit(&project.join("src/app.py"), "    return app\n", route);
    check_drivers(&mesh, &project).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a project, which takes minutes: .ci/night projects"]
async fn typescript_template_keeps_its_data_and_kysely_works() {
    let _permits = acquire_all_permits().await;
    let mesh = Mesh::start(&[("a", &[LOOPBACK])]).await;
    let project = check_template(mesh.root.path(), "typescript", "app.ts", &["npm", "test"]).await;
    fs::write(project.join("src/checks.ts"), include_str!("databases.ts")).unwrap();
    let route = "import { addRoute } from './checks.js';\naddRoute(app);\nexport const";
    edit(&project.join("src/component.js"), "export const", route);
    check_drivers(&mesh, &project).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a project, which takes minutes: .ci/night projects"]
async fn javascript_and_rust_templates_keep_their_data() {
    let _permits = acquire_all_permits().await;
    let root = || tempfile::tempdir().unwrap();
    check_template(root().path(), "rust", "app.rs", &["cargo", "test", "--locked"]).await;
    check_template(root().path(), "javascript", "app.js", &["npm", "test"]).await;
}
