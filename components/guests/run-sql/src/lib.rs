//! Runs statements on one connection to the SQLite database `default`: the lines of a request's body, or the
//! arguments of a command.
//!
//! Tabs separate a statement from its parameters. A parameter is an integer, `@N` for the first value that
//! statement N returned (counted from 0), or `~N` for a random integer below N.
//!
//! The output has a line for each statement, with `;` between rows and `,` between values. The first error ends
//! it with the line `error: TEXT`, and the status 409.
//!
//! `?repeat-ms=N` repeats the statements for that long, and returns only the number of repetitions.

mod bindings {
    wit_bindgen::generate!({
        path: [
            "../../../wit/deps/io.wit",
            "../../../wit/deps/clocks.wit",
            "../../../wit/deps/random.wit",
            "../../../wit/deps/filesystem.wit",
            "../../../wit/deps/sockets.wit",
            "../../../wit/deps/cli.wit",
            "../../../wit/spin/spin-2.wit",
        ],
        inline: "package orbweave:run-sql;
            world guest {
                import fermyon:spin/sqlite@2.0.0;
                import wasi:cli/environment@0.2.12;
                import wasi:random/random@0.2.12;
                export wasi:cli/run@0.2.12;
            }",
        world: "orbweave:run-sql/guest",
        generate_all,
    });
}

use bindings::fermyon::spin::sqlite::{Connection, Error, RowResult, Value};
use bindings::wasi::{cli::environment, random::random};
use serve::bindings::wasi::clocks::monotonic_clock;
use serve::{IncomingRequest, ResponseOutparam};

const BODY_BYTES_MAX: usize = 1 << 20;

struct RunSql;

impl serve::Guest for RunSql {
    fn handle(request: IncomingRequest, response_out: ResponseOutparam) {
        let body = serve::read_body(&request, BODY_BYTES_MAX).unwrap_or_default();
        let (script, path) = (String::from_utf8_lossy(&body), request.path_with_query().unwrap_or_default());
        let repeat_ms = serve::query(&path, "repeat-ms").and_then(|ms| ms.parse().ok());
        let (status, text) = match run(&script, repeat_ms) {
            Ok(text) => (200, text),
            Err(text) => (409, text),
        };
        serve::respond(response_out, status, "text/plain; charset=utf-8", text.as_bytes());
    }
}

impl bindings::exports::wasi::cli::run::Guest for RunSql {
    fn run() -> Result<(), ()> {
        let result = run(&environment::get_arguments()[1..].join("\n"), None);
        let (Ok(text) | Err(text)) = &result;
        serve::print_line(text.trim_end());
        result.map(drop).map_err(drop)
    }
}

fn run(script: &str, repeat_ms: Option<u64>) -> Result<String, String> {
    let connection = Connection::open("default").map_err(|error| format!("error: {}\n", describe(error)))?;
    let (mut results, mut seed) = (Vec::new(), random::get_random_u64());
    let end = monotonic_clock::now() + repeat_ms.unwrap_or(0) * 1_000_000;
    let mut count = 0_u64;
    while count == 0 || monotonic_clock::now() < end {
        results.clear();
        for line in script.lines() {
            match execute(&connection, line, &results, &mut seed) {
                Ok(rows) => results.push(rows),
                Err(error) => return Err(format!("{}error: {error}\n", format_results(&results))),
            }
        }
        count += 1;
    }
    Ok(if repeat_ms.is_some() { format!("{count}\n") } else { format_results(&results) })
}

fn execute(
    connection: &Connection,
    line: &str,
    earlier: &[Vec<RowResult>],
    seed: &mut u64,
) -> Result<Vec<RowResult>, String> {
    let mut fields = line.split('\t');
    let sql = fields.next().unwrap_or_default();
    let parse = |text| parameter(text, earlier, seed).ok_or_else(|| format!("invalid parameter {text}"));
    let parameters = fields.map(parse).collect::<Result<Vec<_>, _>>()?;
    Ok(connection.execute(sql, &parameters).map_err(describe)?.rows)
}

fn parameter(text: &str, earlier: &[Vec<RowResult>], seed: &mut u64) -> Option<Value> {
    if let Some(number) = text.strip_prefix('@') {
        return earlier.get(number.parse::<usize>().ok()?)?.first()?.values.first().cloned();
    }
    let Some(limit) = text.strip_prefix('~') else { return text.parse().ok().map(Value::Integer) };
    *seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
    Some(Value::Integer((*seed >> 32).checked_rem(limit.parse().ok()?)? as i64))
}

fn format_results(results: &[Vec<RowResult>]) -> String {
    let format_row = |row: &RowResult| row.values.iter().map(format_value).collect::<Vec<_>>().join(",");
    results.iter().map(|rows| rows.iter().map(format_row).collect::<Vec<_>>().join(";") + "\n").collect()
}

fn format_value(value: &Value) -> String {
    match value {
        Value::Integer(number) => number.to_string(),
        Value::Text(text) => text.replace('\n', " "),
        Value::Null => String::new(),
        Value::Real(_) | Value::Blob(_) => "?".to_owned(),
    }
}

fn describe(error: Error) -> String {
    match error {
        Error::Io(text) => text,
        Error::DatabaseFull => "database-full".to_owned(),
        Error::NoSuchDatabase => "no-such-database".to_owned(),
        Error::AccessDenied | Error::InvalidConnection => "refused".to_owned(),
    }
}

serve::export!(RunSql);
bindings::export!(RunSql with_types_in bindings);
