//! The process that evaluates policies: this program, started again with limits and no environment. The
//! interpreter's own time limit does not cover memory, the stack or a single slow built-in function.

use orbweave_platform::ProcessLimits;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::error::Error;
use std::io::{Read, Write};
use std::process::{ExitCode, Stdio};
use std::time::Duration;
use tokio::io::AsyncWriteExt;

/// The first argument of the process.
pub const POLICY_ARGUMENT: &str = "__policy";
const LIMITS: ProcessLimits = ProcessLimits {
    memory_bytes: 128 << 20,
    cpu_seconds: 1,
    cpu_grace_seconds: 1,
    open_files: 16,
    niceness: 5,
};
/// The limit in real time, which only an overloaded machine reaches.
const TIMEOUT: Duration = Duration::from_secs(30);
const MESSAGES_MAX: usize = 8;
const MESSAGE_CHARS_MAX: usize = 400;

/// The violated rules of one policy, each with its message, or why the policy could not be evaluated.
pub type Outcome = Result<Vec<(String, String)>, String>;

#[derive(Serialize, Deserialize)]
enum Request {
    Evaluate { sources: Vec<String>, input: Value },
    CheckCalls { source: String },
}

/// Evaluates policies in order. Returns at least one outcome: a process can end before the last policy.
pub async fn evaluate(sources: Vec<String>, input: Value) -> std::io::Result<Vec<Outcome>> {
    run_child(Request::Evaluate { sources, input }).await
}

/// Returns the first syntax error of a policy, or a call that cannot work, without evaluating the policy.
pub async fn check_calls(source: String) -> std::io::Result<Option<String>> {
    Ok(run_child(Request::CheckCalls { source }).await?.into_iter().find_map(Result::err))
}

async fn run_child(request: Request) -> std::io::Result<Vec<Outcome>> {
    let mut command = tokio::process::Command::new(orbweave_platform::own_program());
    command.arg(POLICY_ARGUMENT).env_clear().kill_on_drop(true);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    let running = async {
        if let Some(mut stdin) = child.stdin.take() {
            stdin.write_all(&serde_json::to_vec(&request)?).await?;
        }
        child.wait_with_output().await
    };
    let output = tokio::time::timeout(TIMEOUT, running).await??;
    let outcomes: Vec<_> =
        serde_json::Deserializer::from_slice(&output.stdout).into_iter().map_while(Result::ok).collect();
    if !outcomes.is_empty() {
        return Ok(outcomes);
    }
    let (seconds, mib) = (LIMITS.cpu_seconds, LIMITS.memory_bytes >> 20);
    Ok(vec![Err(format!("it was stopped at the limit of {seconds} s of CPU time or {mib} MiB of memory"))])
}

/// The `main` function of the process.
pub fn policy_child_main() -> ExitCode {
    let run = || -> Result<(), Box<dyn Error>> {
        orbweave_platform::restrict_this_process(LIMITS)?;
        let mut request = Vec::new();
        std::io::stdin().read_to_end(&mut request)?;
        let respond = |outcome: Result<_, Box<dyn Error>>| -> Result<(), Box<dyn Error>> {
            let outcome: Outcome = outcome.map_err(|error| shorten(&error.to_string()));
            Ok(writeln!(std::io::stdout(), "{}", serde_json::to_string(&outcome)?)?)
        };
        match serde_json::from_slice(&request)? {
            Request::Evaluate { sources, input } => {
                sources.into_iter().try_for_each(|source| respond(evaluate_one(source, &input)))
            }
            Request::CheckCalls { source } => respond(check_calls_of(source).map(|()| Vec::new())),
        }
    };
    run().map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

pub(super) fn check_calls_of(source: String) -> Result<(), Box<dyn Error>> {
    let mut engine = regorus::Engine::new();
    engine.add_policy("policy".to_owned(), source)?;
    Ok(engine.get_modules().iter().try_for_each(|module| super::calls::check(module))?)
}

pub(super) fn evaluate_one(source: String, input: &Value) -> Result<Vec<(String, String)>, Box<dyn Error>> {
    const FORM: &str = "write `deny contains MESSAGE if { … }`, or the same with `violation`, `deny_NAME` or `violation_NAME`";
    let mut engine = regorus::Engine::new();
    super::functions::register(&mut engine)?;
    let package = engine.add_policy("policy".to_owned(), source)?;
    engine.set_input_json(&input.to_string())?;
    let result = serde_json::to_value(engine.eval_query(package, false)?)?;
    let rules =
        result.pointer("/result/0/expressions/0/value").and_then(Value::as_object).into_iter().flatten();
    // Policies of earlier releases may use a name like `violation_count` for a helper.
    let denies = |(name, value): &(&String, &Value)| match name.split('_').next() {
        Some("violation") => value.is_array(),
        prefix => prefix == Some("deny"),
    };
    let mut rules = rules.filter(denies).peekable();
    rules.peek().ok_or(format!("it has no rule that denies anything: {FORM}"))?;
    let mut violated = Vec::new();
    for (rule, messages) in rules {
        for message in
            messages.as_array().ok_or(format!("the rule {rule} is not a set of messages: {FORM}"))?
        {
            let text = message.get("msg").unwrap_or(message).as_str();
            violated.push((shorten(rule), text.map_or_else(|| shorten(&message.to_string()), shorten)));
        }
    }
    violated.truncate(MESSAGES_MAX);
    Ok(violated)
}

/// Returns the text as one line of limited length. Of an interpreter's error, the quoted source is dropped.
fn shorten(text: &str) -> String {
    let is_quote =
        |line: &&str| line.trim_start_matches(|c: char| c.is_ascii_digit() || c == ' ').starts_with('|');
    let words = text
        .lines()
        .filter(|line| !is_quote(line))
        .flat_map(str::split_whitespace)
        .filter(|word| *word != "-->");
    words.collect::<Vec<_>>().join(" ").chars().filter(|c| !c.is_control()).take(MESSAGE_CHARS_MAX).collect()
}
