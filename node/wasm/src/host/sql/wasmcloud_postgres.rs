//! Implements both versions of `wasmcloud:postgres`. They have the same values, but different errors.

use super::generated::wasmcloud::postgres::types::{
    PgValue, PreparedStatementExecError, QueryError, StatementPrepareError,
};
use super::postgres::{self, Statement};
use super::wasmcloud_values::{to_guest, to_parameters};
use super::{Interface, Operation, Table, link, link_streamed, ready};
use crate::component::interfaces::import_name;
use crate::component::interfaces::sql::{WASMCLOUD_POSTGRES, WASMCLOUD_POSTGRES_VERSIONS};
use crate::instance::state::InstanceState;
use futures::{FutureExt, TryFutureExt};
use orbweave_sql::postgres::{Error, ServerError};
use std::sync::Arc;
use wasmtime::Result;
use wasmtime::component::{ComponentType, Lift, Linker, Lower};

type Call = (String, Vec<PgValue>);
type Outcome = Result<Table<String, Vec<PgValue>>, Error>;

/// A cell of version 0.1, whose name is shared with the other cells of its column.
#[derive(ComponentType, Lower)]
#[component(record)]
struct Cell {
    #[component(name = "column-name")]
    column_name: Arc<str>,
    value: PgValue,
}

/// The error of version 0.2.
#[derive(ComponentType, Lift, Lower)]
#[component(variant)]
enum AsyncError {
    #[component(name = "connection-failed")]
    ConnectionFailed(String),
    #[component(name = "invalid-params")]
    InvalidParams(String),
    #[component(name = "invalid-query")]
    InvalidQuery(String),
    #[component(name = "query-failed")]
    QueryFailed(DbError),
    #[component(name = "value-conversion-failed")]
    ValueConversionFailed(String),
    #[component(name = "unknown-prepared-statement")]
    UnknownPreparedStatement,
    #[component(name = "access-denied")]
    AccessDenied,
    #[component(name = "timeout")]
    Timeout,
    #[component(name = "other")]
    Other(String),
}

#[derive(ComponentType, Lift, Lower)]
#[component(record)]
struct DbError {
    code: String,
    severity: String,
    message: String,
    detail: Option<String>,
    extras: Vec<(String, String)>,
}

pub(super) fn add_to_linker(linker: &mut Linker<InstanceState>, concurrent: bool) -> Result<()> {
    let ([queries, prepared], [first, second]) = (WASMCLOUD_POSTGRES, WASMCLOUD_POSTGRES_VERSIONS);
    let interface = &mut linker.instance(&import_name(queries, first))?;
    link(interface, false, "query", |state, call: Call| {
        Ok(query(state, call).map_ok(to_named_cells).map_err(QueryError::from).boxed())
    })?;
    link_batch::<QueryError>(interface, false)?;
    let interface = &mut linker.instance(&import_name(prepared, first))?;
    link_prepare::<StatementPrepareError>(interface, false)?;
    link(interface, false, "exec", |state, call: Call| match execute_prepared(state, call) {
        Some(running) => {
            Ok(running.map_err(|error| PreparedStatementExecError::QueryError(error.into())).boxed())
        }
        None => ready(Err(PreparedStatementExecError::UnknownPreparedQuery)),
    })?;
    if !concurrent {
        return Ok(());
    }
    let interface = &mut linker.instance(&import_name(queries, second))?;
    link_streamed(interface, "query", |state, call: Call| {
        Ok(query(state, call).map_err(AsyncError::from).boxed())
    })?;
    link_batch::<AsyncError>(interface, true)?;
    let interface = &mut linker.instance(&import_name(prepared, second))?;
    link_prepare::<AsyncError>(interface, true)?;
    link(interface, true, "exec", |state, call: Call| match execute_prepared(state, call) {
        Some(running) => Ok(running.map_err(AsyncError::from).boxed()),
        None => ready(Err(AsyncError::UnknownPreparedStatement)),
    })
}

fn link_batch<E: From<Error> + Lower + Send + Sync + 'static>(
    interface: &mut Interface<'_>,
    is_async: bool,
) -> Result<()> {
    link(interface, is_async, "query-batch", |state, (sql,): (String,)| {
        let batch = to_statement(state, (sql, Vec::new()));
        let running =
            postgres::start(state, batch, |of, timeout| of.connection.execute_batch(of.sql, timeout));
        Ok(running.map_ok(drop).map_err(E::from).boxed())
    })
}

fn link_prepare<E: From<Error> + Lower + Send + Sync + 'static>(
    interface: &mut Interface<'_>,
    is_async: bool,
) -> Result<()> {
    link(interface, is_async, "prepare", |state, (sql,): (String,)| {
        let token = match state.sql().prepare(&sql) {
            Ok(token) => token,
            Err(reason) => return ready(Err(E::from(Error::TooLarge(reason)))),
        };
        let statement = to_statement(state, (sql, Vec::new()));
        let running = postgres::start(state, statement, |of, timeout| of.connection.check(of.sql, timeout));
        Ok(running.map_ok(|_| token).map_err(E::from).boxed())
    })
}

fn query(state: &mut InstanceState, call: Call) -> Operation<Outcome> {
    let statement = to_statement(state, call);
    postgres::query(state, statement, |column| column.name, to_guest)
}

/// Returns `None` if the token is unknown.
fn execute_prepared(
    state: &mut InstanceState,
    (token, values): Call,
) -> Option<Operation<Result<u64, Error>>> {
    let sql = state.sql().prepared(&token)?;
    let statement = to_statement(state, (sql, values));
    Some(postgres::execute(state, statement))
}

fn to_statement(state: &mut InstanceState, (sql, values): Call) -> Result<Statement, Error> {
    let connection = match state.sql().implicit_connection.clone() {
        Some(connection) => connection,
        None => postgres::open(state, None, None)?,
    };
    state.sql().implicit_connection = Some(Arc::clone(&connection));
    Ok(Statement { connection, sql, parameters: to_parameters(values)? })
}

fn to_named_cells(table: Table<String, Vec<PgValue>>) -> Vec<Vec<Cell>> {
    let names: Vec<Arc<str>> = table.columns.into_iter().map(Arc::from).collect();
    let to_cell = |(name, value): (&Arc<str>, PgValue)| Cell { column_name: Arc::clone(name), value };
    table.rows.into_iter().map(|row| names.iter().zip(row).map(to_cell).collect()).collect()
}

impl From<Error> for QueryError {
    fn from(error: Error) -> Self {
        match error {
            Error::Parameter(_) => Self::InvalidParams(error.to_string()),
            Error::Server(_) => Self::InvalidQuery(error.to_string()),
            _ => Self::Unexpected(error.to_string()),
        }
    }
}

impl From<Error> for StatementPrepareError {
    fn from(error: Error) -> Self {
        Self::Unexpected(error.to_string())
    }
}

impl From<Error> for AsyncError {
    fn from(error: Error) -> Self {
        match error {
            Error::Denied(_) => Self::AccessDenied,
            Error::NotApplied(_) | Error::Indeterminate(_) => Self::ConnectionFailed(error.to_string()),
            Error::Timeout(_) => Self::Timeout,
            Error::Parameter(_) => Self::InvalidParams(error.to_string()),
            Error::Server(error) => {
                let ServerError { code, severity, message, detail, extras } = *error;
                Self::QueryFailed(DbError { code, severity, message, detail, extras })
            }
            Error::TooLarge(_) => Self::Other(error.to_string()),
            Error::Conversion(_) => Self::ValueConversionFailed(error.to_string()),
        }
    }
}
