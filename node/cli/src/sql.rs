//! The `sql` command, which runs a script or a shell on an SQLite database.

mod connection;
mod input;
mod results;

use crate::args::sql::SqlArgs;
use crate::output::failure::report_failure;
use crate::output::{self, Format};
use crate::signing;
use crate::store::data::database::{EXIT_INDETERMINATE, format_mirror_age, select_database};
use connection::{Connection, Settings};
use input::{Input, Statement};
use orbweave_api::Client;
use orbweave_api::sql::{SqlError, SqlErrorKind, SqlReply};
use orbweave_api::types::Status;
use orbweave_dir::{KeyFile, StateDir};
use orbweave_failure::Failure;
use orbweave_platform::{Signal, SignalKind, signal};
use std::io::{self, IsTerminal, Write};

const EXIT_INTERRUPTED: u8 = 130;
const SHELL_HELP: &str = "End each statement with a semicolon. .tables and .schema describe the database, and .quit \
    or Ctrl-D exits.";
const READ_FIRST: &str = "query the database before you repeat anything";

/// The reason why statements stopped.
enum Stop {
    /// A statement failed, and the connection can run others.
    Failed(Failure),
    /// The user has pressed Ctrl-C.
    Interrupted(Failure),
    /// The connection has ended, or the output cannot be written.
    Fatal(Failure),
}

struct Runner<'a> {
    connection: Connection<'a>,
    settings: &'a Settings<'a>,
    interruptions: Signal,
    format: Format,
    is_shell: bool,
    is_in_transaction: bool,
    has_shown_age: bool,
}

pub(crate) async fn run(client: &Client, dir: &StateDir, args: SqlArgs) -> Result<(), Failure> {
    let database = select_database(args.name.resolve_databases(client).await?, &args.name)?;
    let has_key =
        args.operator_key.is_some() || signing::user_key().is_some() || dir.key(KeyFile::Operator).exists();
    let key = has_key.then(|| signing::load_operator_key(dir, args.operator_key.as_deref())).transpose()?;
    let mesh = client.get::<Status>("/v1/status").await?.mesh;
    let settings = &Settings { database, key, mesh, is_read_only: args.read_only, timeout: args.timeout.0 };
    let is_shell = args.statements.is_none() && args.file.is_none() && io::stdin().is_terminal();
    let input = Input::open(args.statements, args.file.as_deref())?;
    let (connection, format) = (Connection::open(settings).await?, args.output.format);
    let interruptions = signal(SignalKind::interrupt()).map_err(Failure::new)?;
    let runner = Runner {
        connection,
        settings,
        interruptions,
        format,
        is_shell,
        is_in_transaction: false,
        has_shown_age: false,
    };
    if is_shell { runner.run_shell(input).await } else { runner.run_script(input).await }
}

impl Runner<'_> {
    async fn run_script(mut self, mut input: Input) -> Result<(), Failure> {
        while !input.has_ended() {
            if let Err(Stop::Failed(failure) | Stop::Interrupted(failure) | Stop::Fatal(failure)) =
                self.run_next(&mut input).await
            {
                return Err(failure);
            }
        }
        if self.is_in_transaction {
            return Err(Failure::new(
                "not applied: the statements end within a transaction, which was rolled back",
            )
            .fix("end the transaction with COMMIT"));
        }
        Ok(())
    }

    async fn run_shell(mut self, mut input: Input) -> Result<(), Failure> {
        let mode = if self.settings.only_reads() { ", read-only" } else { "" };
        output::note(&format!("Connected to {}{mode}. {SHELL_HELP}", self.settings.database));
        while !input.has_ended() {
            let prompt = match () {
                () if input.has_partial_statement() => "...> ",
                () if self.is_in_transaction => "sql*> ",
                () => "sql> ",
            };
            let _ = io::stderr().write_all(prompt.as_bytes());
            match self.run_next(&mut input).await {
                Ok(()) => {}
                Err(Stop::Failed(failure)) => drop(report_failure(&failure)),
                Err(Stop::Interrupted(failure)) => {
                    report_failure(&failure);
                    input.discard();
                    (self.connection, self.is_in_transaction) =
                        (Connection::open(self.settings).await?, false);
                }
                Err(Stop::Fatal(failure)) => return Err(failure),
            }
        }
        if self.is_in_transaction {
            output::warn("the open transaction was rolled back");
        }
        Ok(())
    }

    /// Waits for input, and runs the statements that it completes.
    async fn run_next(&mut self, input: &mut Input) -> Result<(), Stop> {
        let rest = if self.is_in_transaction { "; the open transaction was rolled back" } else { "" };
        tokio::select! {
            biased;
            reply = self.connection.next_reply() => {
                let reason = closing_reason(reply);
                return Err(Stop::Fatal(Failure::new(format!("{reason}{rest}")).fix("run the command again")));
            }
            _ = self.interruptions.recv() => {
                if !self.is_shell {
                    return Err(Stop::Fatal(Failure::new(format!("interrupted{rest}")).code(EXIT_INTERRUPTED)));
                }
                input.discard();
                output::note("");
                return Ok(());
            }
            read = input.read() => read.map_err(Stop::Fatal)?,
        }
        if self.is_shell {
            input.expand_shell_command(SHELL_HELP);
        }
        let statements = input.take_statements().map_err(Stop::Fatal)?;
        if statements.is_empty() { Ok(()) } else { self.run_batch(&statements).await }
    }

    async fn run_batch(&mut self, statements: &[Statement]) -> Result<(), Stop> {
        self.connection.send(statements.iter().map(|statement| statement.text.clone()).collect());
        for statement in statements {
            let reply = tokio::select! {
                reply = self.connection.next_reply() => reply,
                _ = self.interruptions.recv() => {
                    return Err(Stop::Interrupted(self.cut_off(statement, "interrupted").code(EXIT_INTERRUPTED)));
                }
            };
            let result = match reply {
                Ok(SqlReply::Result(result)) => result,
                Ok(SqlReply::Error(error)) => return Err(Stop::Failed(self.failure(statement, error))),
                other => return Err(Stop::Fatal(self.cut_off(statement, &closing_reason(other)))),
            };
            self.is_in_transaction = result.in_transaction;
            if let Some(age_ms) = result.mirror_age_ms.filter(|_| self.is_shell || !self.has_shown_age) {
                output::note(&format_mirror_age("The mirror", age_ms));
                self.has_shown_age = true;
            }
            // A closed pipe must not end a script halfway with the exit code of success.
            if let Some(failure) = results::print(&result, self.format).err().filter(|of| !of.is_silent()) {
                let failure = failure.about(format!("statement {} succeeded", statement.number));
                return Err(Stop::Fatal(failure.fix(READ_FIRST).code(EXIT_INDETERMINATE)));
            }
        }
        Ok(())
    }

    fn place(&self, Statement { number, line, .. }: &Statement) -> String {
        if self.is_shell { String::new() } else { format!("statement {number} (line {line}): ") }
    }

    /// Describes the end of the connection while statements run.
    fn cut_off(&self, statement: &Statement, reason: &str) -> Failure {
        let place = self.place(statement);
        if self.settings.only_reads() {
            return Failure::new(format!("{place}{reason}"));
        }
        Failure::new(format!(
            "indeterminate: {place}{reason}. This statement and later ones may have been applied; a transaction \
             that was not committed is rolled back"
        ))
        .fix(READ_FIRST)
        .code(EXIT_INDETERMINATE)
    }

    fn failure(&mut self, statement: &Statement, error: SqlError) -> Failure {
        let was_in_transaction = std::mem::replace(&mut self.is_in_transaction, error.in_transaction);
        let (place, message) = (self.place(statement), output::sanitise_for_terminal(&error.message));
        let earlier = match was_in_transaction {
            true if self.is_shell && error.in_transaction => "",
            true => ". Its transaction was rolled back",
            false if self.is_shell || statement.number == 1 => "",
            false => ". What earlier statements committed remains",
        };
        let failure = Failure::new(format!("not applied: {place}{message}{earlier}"));
        let Settings { database, key, is_read_only, .. } = self.settings;
        match error.kind {
            SqlErrorKind::Refused if message.contains("near \".\"") => failure
                .fix("only the shell has .tables and .schema; try SELECT name, sql FROM sqlite_schema"),
            SqlErrorKind::Refused => failure,
            SqlErrorKind::ReadOnly if database.is_mirror() => failure.fix("write at its home: omit @mirror"),
            SqlErrorKind::ReadOnly if !database.is_writable() => failure,
            SqlErrorKind::ReadOnly if key.is_none() && !is_read_only => failure
                .fix("changes are signed for the audit log: pass --operator-key FILE, or use an admin's context"),
            SqlErrorKind::ReadOnly => failure.fix("omit --read-only"),
            SqlErrorKind::Full if message.contains("a transaction can change") => failure.fix(
                "the limit is a quarter of `mesh` in the manifest, up to 64 MiB. For a larger index, stop the writers, \
                 run `orbweave store export`, create it with sqlite3, and run `orbweave store import --replace`",
            ),
            SqlErrorKind::Full => failure.fix("the size is `mesh` in the manifest's `uses.sqlite`"),
            SqlErrorKind::Unavailable if database.is_mirror() => failure.fix("see `orbweave sites`"),
            SqlErrorKind::Unavailable => failure.fix(
                "try again, or raise --timeout; if `orbweave store ls` shows no quorum, start or reconnect the voters, \
                 or read NAME@mirror in a zone that has a mirror",
            ),
            SqlErrorKind::Indeterminate => {
                Failure::new(format!("indeterminate: {place}{message}. It may have been committed"))
                    .fix(READ_FIRST)
                    .code(EXIT_INDETERMINATE)
            }
        }
    }
}

fn closing_reason(reply: Result<SqlReply, Failure>) -> String {
    match reply {
        Ok(SqlReply::Closed(reason)) => output::sanitise_for_terminal(&reason),
        Ok(_) => "the node sent an unexpected result".to_owned(),
        Err(failure) => failure.message().to_owned(),
    }
}
