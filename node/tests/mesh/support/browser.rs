//! Drives headless Chromium over its debugging pipe.

use super::secs;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::timeout;

/// Environment variable with the path of Chromium, for machines where it is not on the PATH.
const CHROMIUM_ENV_VAR: &str = "ORBWEAVE_CHROMIUM";
/// Maximum time to wait for a response from the browser.
const TIMEOUT: Duration = secs(60);

/// A browser process with one tab.
pub struct Browser {
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    session: Value,
    calls: u64,
    /// Uncaught exceptions and security policy violations of the page.
    pub errors: Vec<String>,
    // Declared first, so that the browser is killed before its profile is removed.
    _child: Child,
    _profile: TempDir,
}

/// Returns the path of Chromium.
fn find_chromium() -> PathBuf {
    let named = std::env::var_os(CHROMIUM_ENV_VAR).map(PathBuf::from);
    let found = named.or_else(|| {
        let path = std::env::var_os("PATH")?;
        let programs = ["chromium", "chromium-browser", "google-chrome"];
        std::env::split_paths(&path).flat_map(|dir| programs.map(|name| dir.join(name))).find(|p| p.exists())
    });
    found.unwrap_or_else(|| panic!("install chromium, or set {CHROMIUM_ENV_VAR} to its path"))
}

impl Browser {
    /// Starts a browser.
    pub async fn start() -> Self {
        let program = find_chromium();
        let profile = tempfile::tempdir().unwrap();
        // The pipe uses file descriptors 3 and 4. A shell can set them up without unsafe code.
        let mut command = Command::new("sh");
        command.args(["-c", r#"exec "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1"#, "sh"]).arg(program);
        command.args(["--remote-debugging-pipe", "--headless", "--disable-gpu", "--disable-quic"]);
        command.args(["--no-first-run", "--disable-background-networking", "--disable-component-update"]);
        command.args(["--disable-sync", "--window-size=1440,900"]);
        command.arg(format!("--user-data-dir={}", profile.path().display()));
        if rustix::process::geteuid().is_root() {
            // Chromium otherwise refuses to start as root.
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
        browser
    }

    /// Calls a DevTools protocol method and returns its result.
    pub async fn call(&mut self, method: &str, params: Value) -> Value {
        self.calls += 1;
        let id = self.calls;
        let mut message = json!({ "id": id, "method": method, "params": params });
        if self.session.is_string() {
            message["sessionId"] = self.session.clone();
        }
        self.input.write_all(format!("{message}\0").as_bytes()).await.unwrap();
        let response = timeout(TIMEOUT, async {
            loop {
                let mut incoming = self.read_message().await;
                if incoming["id"] == id {
                    assert!(incoming["error"].is_null(), "{method}: {}", incoming["error"]);
                    return incoming["result"].take();
                }
                self.record_error(&incoming);
            }
        });
        response.await.unwrap_or_else(|_| panic!("{method} {params}: no response within {TIMEOUT:?}"))
    }

    async fn read_message(&mut self) -> Value {
        let mut bytes = Vec::new();
        self.output.read_until(0, &mut bytes).await.unwrap();
        assert_eq!(bytes.pop(), Some(0), "the browser ended");
        serde_json::from_slice(&bytes).unwrap()
    }

    fn record_error(&mut self, event: &Value) {
        let text = match event["method"].as_str() {
            Some("Runtime.exceptionThrown") => &event["params"]["exceptionDetails"],
            Some("Log.entryAdded") if event["params"]["entry"]["source"] == "security" => {
                &event["params"]["entry"]["text"]
            }
            _ => return,
        };
        self.errors.push(text.to_string());
    }

    /// Navigates to `url`.
    pub async fn open(&mut self, url: &str) {
        self.call("Page.navigate", json!({ "url": url })).await;
    }

    /// Evaluates a JavaScript expression on the page and returns its value, awaiting it if it is a promise.
    pub async fn evaluate(&mut self, expression: &str) -> Value {
        let params = json!({ "expression": expression, "awaitPromise": true, "returnByValue": true });
        let mut response = self.call("Runtime.evaluate", params).await;
        assert!(response["exceptionDetails"].is_null(), "{expression}: {}", response["exceptionDetails"]);
        response["result"]["value"].take()
    }

    /// Waits until a JavaScript expression is truthy, re-evaluating it after each DOM change.
    pub async fn wait_for(&mut self, expression: &str) -> Value {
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
        self.evaluate(&waiting).await
    }
}
