//! Tests `dev`, `inspect`, and the backtraces of traps.

mod builds;
mod databases;
mod front;
mod retry;

use crate::support::{
    CommandOutput, HttpResponse, Mesh, ORBWEAVE, acquire_permit, component_bytes, component_path,
    http_request, manifest, secs, wait_for,
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use tempfile::TempDir;
use tokio::process::{Child, Command};

const SERVICE: &str = "apiVersion: orbweave.dev/v1alpha1\nkind: Service\nmetadata: { name: shop }\n\
                       spec:\n  component: app.wasm\n  version: 1.0.0\n";
const ROUTE: &str = "  route: { host: shop.mesh }\n";

/// A project directory, in which `orbweave dev` can run.
struct Dev {
    process: Option<Child>,
    root: TempDir,
}

impl Dev {
    fn new(manifest: &str, component: &[u8]) -> Self {
        let dev = Self { process: None, root: TempDir::new().unwrap() };
        fs::create_dir(dev.path("project")).unwrap();
        dev.write("orbweave.yaml", manifest);
        dev.write("app.wasm", component);
        dev
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.path("project").join(name), content).unwrap();
    }

    fn start(&mut self) {
        self.start_with(&[]);
    }

    fn start_with(&mut self, flags: &[&str]) {
        let output = File::create(self.path("output")).unwrap();
        let mut command = Command::new(ORBWEAVE);
        command.arg("dev").args(flags).current_dir(self.path("project"));
        command.env("CARGO", self.path("cargo")).env("RUSTC", self.path("rustc"));
        // The temporary node must ignore the variables of the user's own nodes.
        command.env("ORBWEAVE_TICKET", "not a ticket").env("ORBWEAVE_CACHE", self.path("cache"));
        command.stdin(Stdio::null()).stdout(output.try_clone().unwrap()).stderr(output);
        self.process = Some(command.kill_on_drop(true).spawn().unwrap());
    }

    fn output(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.path("output")).unwrap()).into_owned()
    }

    /// Waits for a complete line that contains `text`, and returns the rest of that line.
    async fn line_after(&self, text: &str) -> String {
        let rest = async || Some(self.output().split_once(text)?.1.split_once('\n')?.0.to_owned());
        wait_for(text, secs(90), rest).await
    }

    async fn get(&self, path: &str) -> HttpResponse {
        let address: SocketAddr = self.line_after("Serving on http://").await.parse().unwrap();
        http_request(address, &address.to_string(), path, "").await.unwrap()
    }

    async fn state_dir(&self) -> PathBuf {
        self.line_after("with --dir ").await.into()
    }

    async fn stop(&mut self, signal: Signal) -> Option<i32> {
        let process = self.process.as_mut().unwrap();
        kill_process(Pid::from_raw(process.id().unwrap() as i32).unwrap(), signal).unwrap();
        process.wait().await.unwrap().code()
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        if std::thread::panicking() && self.process.is_some() {
            eprintln!("{}", self.output());
        }
    }
}

async fn orbweave(args: &[&str]) -> CommandOutput {
    let output = Command::new(ORBWEAVE).args(args).output().await.unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    CommandOutput { code: output.status.code(), stdout: text(&output.stdout), stderr: text(&output.stderr) }
}

#[tokio::test]
async fn the_first_request_after_a_save_gets_the_new_code_or_its_error() {
    let _permit = acquire_permit().await;
    // A single node can run this only because `dev` ignores replicas and placement.
    let counting = format!(
        "{SERVICE}{ROUTE}  replicas: 3\n  placement: {{ requires: [tier=edge] }}\n  \
         uses: {{ keyvalue: {{ default: mesh }} }}\n"
    );
    let mut dev = Dev::new(&counting, &component_bytes("counter"));
    dev.start();
    assert_eq!(dev.get("/").await.text().trim(), "1");

    dev.write("app.wasm", "not a component");
    let broken = dev.get("/").await;
    assert_eq!((broken.status.as_u16(), broken.header("orbweave-error")), (500, "build-failed"));
    assert!(broken.text().contains("not WebAssembly"), "{}", broken.text());
    dev.write("app.wasm", component_bytes("keep-value"));
    assert_eq!(dev.get("/missing").await.status, 404);
    dev.write("orbweave.yaml", "kind: [");
    assert_eq!(dev.get("/").await.status, 500);
    dev.write("orbweave.yaml", &counting);
    dev.write("app.wasm", component_bytes("counter"));
    assert_eq!(dev.get("/").await.text().trim(), "2", "the store survives rebuilds");

    // These edits keep the file's size, follow each other quickly, and do not restart the replica.
    dev.write("app.wasm", component_bytes("read-config"));
    for round in 0..5 {
        let renamed = SERVICE.replace("name: shop", "name: till");
        dev.write("orbweave.yaml", format!("{renamed}{ROUTE}  uses: {{ config: {{ round: r{round} }} }}\n"));
        let text = dev.get("/round").await.text();
        assert!(text.contains(&format!("r{round}")), "{round}: {text}");
    }
    assert!(dev.line_after("s after the change").await.contains("http://127.0.0.1:"));

    let state = dev.state_dir().await;
    assert_eq!(dev.stop(Signal::TERM).await, Some(0));
    assert!(!state.parent().unwrap().exists());
}

#[tokio::test]
async fn a_revision_that_does_not_start_is_not_replaced_by_the_previous_one() {
    let _permit = acquire_permit().await;
    let counting = format!("{SERVICE}{ROUTE}  uses: {{ keyvalue: {{ default: memory }} }}\n");
    let mut dev = Dev::new(&counting, &component_bytes("counter"));
    dev.start();
    assert_eq!(dev.get("/").await.text().trim(), "1");
    dev.write("app.wasm", component_bytes("keep-value"));
    dev.write("orbweave.yaml", format!("{counting}  health: /missing\n"));
    let failed = dev.get("/").await.text();
    assert!(failed.contains("shop does not start"), "{failed}");
    assert!(!dev.output().contains("cannot withdraw"));
    dev.write("orbweave.yaml", &counting);
    dev.write("app.wasm", component_bytes("counter"));
    assert_eq!(dev.get("/").await.text().trim(), "2");

    dev.write("app.wasm", component_bytes("trap-on-call"));
    dev.write("orbweave.yaml", format!("{SERVICE}{ROUTE}"));
    let trapped = dev.get("/").await;
    assert_eq!(trapped.header("orbweave-error"), "trapped");
    assert!(!trapped.text().contains("backtrace"), "{}", trapped.text());

    let state = dev.state_dir().await;
    dev.stop(Signal::KILL).await;
    wait_for("the node's cleanup", secs(30), async || (!state.parent().unwrap().exists()).then_some(()))
        .await;
}

/// Stands in for Cargo. The "source" is the path of a component, or a word that selects a failure.
const CARGO_SCRIPT: &str = r#"case $(cat source) in
    slow) echo "compiling as process $$" >&2; exec sleep 600 ;;
    wrong) seq -f 'warning %g' 9000 >&2; printf '\033[1;31merror\033[0m: expected a component\r\n' >&2; exit 1 ;;
    *) echo unchanged > Cargo.lock; echo "{\"filenames\":[\"$(cat source)\"]}" ;;
esac"#;

#[tokio::test]
async fn a_change_restarts_the_build_and_requests_wait_for_it() {
    let _permit = acquire_permit().await;
    let mut dev = Dev::new(&format!("{}{ROUTE}", SERVICE.replace("app.wasm", "target/shop.wasm")), b"");
    // `cargo build` becomes `sh build`, and `rustc` prints a directory that has the target.
    symlink("/bin/sh", dev.path("cargo")).unwrap();
    dev.write("build", CARGO_SCRIPT);
    symlink("/bin/echo", dev.path("rustc")).unwrap();
    fs::create_dir_all(dev.path("project/--print sysroot/lib/rustlib/wasm32-wasip2")).unwrap();
    dev.write("Cargo.toml", "");
    dev.write("source", component_path("hello-http").to_str().unwrap());
    dev.start();
    assert!(dev.get("/").await.text().starts_with("Hello"));

    dev.write("source", "slow");
    let edit_again = async {
        let compiler = dev.line_after("compiling as process ").await;
        dev.write("source", component_path("show-request").to_str().unwrap());
        compiler
    };
    let (response, compiler) = tokio::join!(dev.get("/cart"), edit_again);
    assert!(response.text().starts_with("GET http://shop.mesh/cart"), "{}", response.text());
    let is_gone = async || (!Path::new("/proc").join(&compiler).exists()).then_some(());
    wait_for("the end of the first compiler", secs(30), is_gone).await;
    dev.line_after("s after the change (toolchain: ").await;

    dev.write("source", "wrong");
    let failed = dev.get("/").await;
    assert_eq!((failed.status.as_u16(), failed.header("content-type")), (500, "text/plain; charset=utf-8"));
    let text = failed.text();
    assert!(text.contains("warning 9000\nerror: expected a component\nerror: cargo failed"), "{text}");
    assert!(text.len() < 17 << 10 && text.contains("the earlier output)\nwarning "), "{text}");
    assert!(dev.output().contains("warning 1\n"), "the terminal has all output");
    let address = dev.line_after("Serving on http://").await.parse().unwrap();
    let text = http_request(address, "other.example", "/", "").await.unwrap().text();
    assert!(text.starts_with("error: cargo failed"), "{text}");
    dev.stop(Signal::TERM).await;
}

#[tokio::test]
async fn a_job_runs_again_when_its_input_changes() {
    let _permit = acquire_permit().await;
    let jobs = "apiVersion: orbweave.dev/v1alpha1\nkind: Jobs\nmetadata: { name: text }\n\
                spec: { jobs: { count: { component: app.wasm, input: [words.txt] } } }\n";
    let mut dev = Dev::new(jobs, &component_bytes("word-count"));
    dev.write("words.txt", "word ".repeat(7_001));
    dev.start();
    dev.line_after("s after the start").await;
    dev.write("words.txt", "word ".repeat(7_002));
    dev.line_after("s after the change").await;
    assert!(dev.output().contains("7001") && dev.output().contains("7002"));
    assert_eq!(dev.stop(Signal::INT).await, Some(0));
}

/// Returns a component whose function `pay` traps. Its DWARF maps all code to line 42 of `shop.rs`.
fn trapping_component_with_dwarf() -> Vec<u8> {
    let with_length = |bytes: &[u8]| [&(bytes.len() as u32).to_le_bytes(), bytes].concat();
    // One compilation unit, with the attributes stmt_list, low_pc and high_pc.
    let abbreviations = b"\x01\x11\0\x10\x17\x11\x01\x12\x06\0\0\0".to_vec();
    let unit = with_length(b"\x04\0\0\0\0\0\x04\x01\0\0\0\0\x01\0\0\0\x7f\0\0\0");
    let header =
        with_length(b"\x01\x01\x01\xfb\x0e\x0d\0\x01\x01\x01\x01\0\0\0\x01\0\0\x01\0shop.rs\0\0\0\0\0");
    // Set the address to 1, advance by 41 lines, add a row, advance the address, and end the sequence.
    let rows = b"\0\x05\x02\x01\0\0\0\x03\x29\x01\x02\x7f\0\x01\x01";
    let lines = with_length(&[&b"\x04\0"[..], &header, rows].concat());
    let sections = [("abbrev", abbreviations), ("info", unit), ("line", lines)].map(|(name, bytes)| {
        let escaped: String = bytes.iter().map(|byte| format!("\\{byte:02x}")).collect();
        format!("(@custom \".debug_{name}\" \"{escaped}\")")
    });
    let text = format!(
        r#"(component
            (core module $shop
                (func $_ZN4shop6charge17h0123456789abcdefE (export "pay") unreachable)
                {})
            (core instance $instance (instantiate $shop))
            (func (export "pay") (canon lift (core func $instance "pay"))))"#,
        sections.concat()
    );
    wat::parse_str(text).unwrap()
}

#[tokio::test]
async fn a_backtrace_has_function_names_and_under_dev_source_lines() {
    let _permit = acquire_permit().await;
    let mut dev = Dev::new(SERVICE, &trapping_component_with_dwarf());
    dev.start();
    assert_eq!(dev.get("/").await.header("orbweave-error"), "no-route");
    orbweave(&["--dir", dev.state_dir().await.to_str().unwrap(), "call", "shop", "pay"]).await.failed();
    assert_eq!(dev.line_after("shop::charge").await, " at shop.rs:42:0");
    dev.stop(Signal::TERM).await;

    let mesh = Mesh::start(&[("a", &[])]).await;
    let node = &mesh.nodes[0];
    node.run(&["deploy", "--wait", "-f", dev.path("project/orbweave.yaml").to_str().unwrap()]).await.ok();
    node.run(&["call", "shop", "pay"]).await.failed();
    let logged =
        async || Some(node.run(&["logs", "shop"]).await.ok()).filter(|log| log.contains("shop::charge"));
    assert!(wait_for("the backtrace", secs(30), logged).await.contains("shop::charge at 0x"));
}

#[tokio::test]
async fn deploy_accepts_the_fields_that_inspect_prints() {
    let _permit = acquire_permit().await;
    let mesh = Mesh::start(&[("a", &[])]).await;
    for (name, expected) in [
        ("counter", "keyvalue: { default: mesh }"),
        ("read-config", "config: "),
        ("keep-object", "blobstore: "),
        ("welcome", "workload: greeter"),
        ("publish-request", "publish: "),
        ("print-message", "subscribe: "),
        ("fetch-url", "#   http: "),
    ] {
        let text = orbweave(&["inspect", component_path(name).to_str().unwrap()]).await.ok();
        let fields = text.rsplit("\n\n").next().unwrap();
        assert!(fields.contains(expected), "{text}");
        let file = mesh.root.path().join("inspected.yaml");
        fs::write(&file, manifest(name, name, fields)).unwrap();
        mesh.nodes[0].run(&["deploy", "-f", file.to_str().unwrap()]).await.ok();
    }
}

#[tokio::test]
async fn inspect_says_which_imports_nodes_serve() {
    let text = r#"(component
        (import "wasi:random/random@0.2.0" (instance (export "get-random-u64" (func (result u64)))))
        (import "wasi:keyvalue/store@9.0.0" (instance (export "open" (func))))
        (import "acme:shop/prices@1.0.0" (instance (export "price" (func))))
        (import "acme:shop/till" (instance (export "drawer" (type (sub resource))))))"#;
    let dev = Dev::new("", &wat::parse_str(text).unwrap());
    let report: Value =
        orbweave(&["inspect", dev.path("project/app.wasm").to_str().unwrap(), "-o", "json"]).await.json();
    let imports = report["imports"].as_array().unwrap().iter();
    let seen: Vec<_> =
        imports.map(|i| (i["served"] == true, i["needs"].as_str(), i["problem"].is_string())).collect();
    assert_eq!(
        seen,
        [(true, None, false), (false, None, true), (false, Some("links"), false), (false, None, true)]
    );
    assert_eq!(report["spec"]["links"][0]["workload"], "prices");

    let middleware = orbweave(&["inspect", component_path("hide-dotfiles").to_str().unwrap()]).await.ok();
    assert!(middleware.contains("under `compose.middleware`"), "{middleware}");

    dev.write("app.wasm", "text");
    let error = orbweave(&["inspect", dev.path("project/app.wasm").to_str().unwrap()]).await.failed();
    assert!(error.contains("not WebAssembly"), "{error}");
}
