//! A real browser: Chromium without a window, driven over its debugging pipe.

use super::secs;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::timeout;

/// Where Chromium is, if it is not on the path.
const SETTING: &str = "ORBWEAVE_CHROMIUM";
/// Whatever a page is waited for comes by then, or never.
const PATIENCE: Duration = secs(60);

/// One tab of a browser of its own.
pub struct Browser {
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    session: Value,
    calls: u64,
    /// Errors that the page did not catch, and what its policy forbade.
    pub errors: Vec<String>,
    // Ended before its profile goes away.
    _child: Child,
    _profile: TempDir,
}

/// The browser's program; none on a machine without, which CI must not be.
fn chromium() -> Option<PathBuf> {
    let named = std::env::var_os(SETTING).map(PathBuf::from);
    let found = named.or_else(|| {
        let path = std::env::var_os("PATH")?;
        let programs = ["chromium", "chromium-browser", "google-chrome"];
        std::env::split_paths(&path).flat_map(|dir| programs.map(|name| dir.join(name))).find(|p| p.exists())
    });
    if found.is_none() {
        orbweave_golden::skip(&format!(
            "the Debian package chromium, or the path of a Chromium in {SETTING}"
        ));
    }
    found
}

impl Browser {
    /// Starts one, where there is any.
    pub async fn start() -> Option<Self> {
        let program = chromium()?;
        let profile = tempfile::tempdir().unwrap();
        // The pipe is at the numbers 3 and 4, which only a shell can say without unsafe code.
        let mut command = Command::new("sh");
        command.args(["-c", r#"exec "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1"#, "sh"]).arg(program);
        command.args(["--remote-debugging-pipe", "--headless", "--disable-gpu", "--disable-quic"]);
        command.args(["--no-first-run", "--disable-background-networking", "--disable-component-update"]);
        command.args(["--disable-sync", "--window-size=1440,900"]);
        command.arg(format!("--user-data-dir={}", profile.path().display()));
        if rustix::process::geteuid().is_root() {
            // It refuses to start as root otherwise.
            command.arg("--no-sandbox");
        }
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
        let mut browser = Self {
            input: child.stdin.take().unwrap(),
            output: BufReader::new(child.stdout.take().unwrap()),
            session: Value::Null,
            calls: 0,
            errors: Vec::new(),
            _child: child,
            _profile: profile,
        };
        let target = browser.call("Target.createTarget", json!({ "url": "about:blank" })).await;
        let attach = json!({ "targetId": target["targetId"], "flatten": true });
        browser.session = browser.call("Target.attachToTarget", attach).await["sessionId"].take();
        for domain in ["Page", "Runtime", "Log"] {
            browser.call(&format!("{domain}.enable"), json!({})).await;
        }
        Some(browser)
    }

    /// Asks the browser for something.
    pub async fn call(&mut self, method: &str, params: Value) -> Value {
        self.calls += 1;
        let id = self.calls;
        let mut message = json!({ "id": id, "method": method, "params": params });
        if self.session.is_string() {
            message["sessionId"] = self.session.clone();
        }
        self.input.write_all(format!("{message}\0").as_bytes()).await.unwrap();
        let answered = timeout(PATIENCE, async {
            loop {
                let mut said = self.next().await;
                if said["id"] == id {
                    assert!(said["error"].is_null(), "{method}: {}", said["error"]);
                    return said["result"].take();
                }
                self.note(&said);
            }
        });
        answered.await.unwrap_or_else(|_| panic!("{method} {params}: no answer within {PATIENCE:?}"))
    }

    async fn next(&mut self) -> Value {
        let mut bytes = Vec::new();
        self.output.read_until(0, &mut bytes).await.unwrap();
        assert_eq!(bytes.pop(), Some(0), "the browser ended");
        serde_json::from_slice(&bytes).unwrap()
    }

    fn note(&mut self, event: &Value) {
        let text = match event["method"].as_str() {
            Some("Runtime.exceptionThrown") => &event["params"]["exceptionDetails"],
            Some("Log.entryAdded") if event["params"]["entry"]["source"] == "security" => {
                &event["params"]["entry"]["text"]
            }
            _ => return,
        };
        self.errors.push(text.to_string());
    }

    /// Opens an address.
    pub async fn open(&mut self, url: &str) {
        self.call("Page.navigate", json!({ "url": url })).await;
    }

    /// The value of an expression on the page, of a promise what it brings.
    pub async fn value(&mut self, expression: &str) -> Value {
        let asked = json!({ "expression": expression, "awaitPromise": true, "returnByValue": true });
        let mut answer = self.call("Runtime.evaluate", asked).await;
        assert!(answer["exceptionDetails"].is_null(), "{expression}: {}", answer["exceptionDetails"]);
        answer["result"]["value"].take()
    }

    /// Waits until an expression is true of the page: it is looked at after each change.
    pub async fn until(&mut self, expression: &str) -> Value {
        let waiting = format!(
            "new Promise((resolve) => {{
               const look = () => {{
                 const value = {expression};
                 if (!value) return;
                 observer.disconnect();
                 resolve(value);
               }};
               const observer = new MutationObserver(look);
               observer.observe(document, {{ subtree: true, childList: true, attributes: true, characterData: true }});
               look();
             }})"
        );
        self.value(&waiting).await
    }
}
