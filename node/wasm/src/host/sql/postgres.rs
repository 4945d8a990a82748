//! Runs PostgreSQL statements within an instance's limits, for all interfaces.

use super::{Operation, Table};
use crate::instance::sql::PendingBytes;
use crate::instance::state::{InstanceState, outbound_timeout};
use futures::{FutureExt, TryFutureExt};
use orbweave_sql::postgres::{Column, Connection, Error, Value};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

/// A statement that has not been started.
pub(super) struct Statement {
    pub connection: Arc<dyn Connection>,
    pub sql: String,
    pub parameters: Vec<Value>,
}

pub(super) fn open(
    state: &InstanceState,
    address: Option<&str>,
    root_certificates: Option<&str>,
) -> Result<Arc<dyn Connection>, Error> {
    let service = state.service();
    let opened = match &service.providers.postgres {
        Some(databases) => databases.open(address, root_certificates),
        None => Err(Error::Denied("the manifest names no database: add it to `uses.postgres`".to_owned())),
    };
    opened.inspect_err(|error| {
        service.logs.log_host_message(format!("cannot open a PostgreSQL database: {error}"))
    })
}

/// Starts a statement, and converts its result to the types of one interface.
pub(super) fn query<C: Send + 'static, V: Send + 'static>(
    state: &mut InstanceState,
    statement: Result<Statement, Error>,
    to_column: fn(Column) -> C,
    to_value: fn(&Column, Value) -> Result<V, Error>,
) -> Operation<Result<Table<C, Vec<V>>, Error>> {
    let running = start(state, statement, |of, timeout| of.connection.query(of.sql, of.parameters, timeout));
    Box::pin(async move {
        let (result, mut pending) = running.await?;
        let bytes = result.rows.iter().map(|row| size_of_val(row) + size_of_values(row)).sum();
        pending.resize(bytes).map_err(Error::TooLarge)?;
        let to_row = |row: Vec<Value>| -> Result<Vec<V>, Error> {
            result.columns.iter().zip(row).map(|(column, value)| to_value(column, value)).collect()
        };
        let rows = result.rows.into_iter().map(to_row).collect::<Result<_, _>>()?;
        Ok(Table { columns: result.columns.into_iter().map(to_column).collect(), rows, pending })
    })
}

/// Starts a statement, and returns the number of affected rows.
pub(super) fn execute(
    state: &mut InstanceState,
    statement: Result<Statement, Error>,
) -> Operation<Result<u64, Error>> {
    let running =
        start(state, statement, |of, timeout| of.connection.execute(of.sql, of.parameters, timeout));
    running.map_ok(|(count, _)| count).boxed()
}

/// Admits a statement, and passes it to `run`.
pub(super) fn start<T: Send + 'static>(
    state: &mut InstanceState,
    statement: Result<Statement, Error>,
    run: fn(Statement, Duration) -> Operation<Result<T, Error>>,
) -> Operation<Result<(T, PendingBytes), Error>> {
    let started = statement.and_then(|statement| {
        let bytes = statement.sql.len() + size_of_values(&statement.parameters);
        let pending = state.sql().admit_statement(bytes).map_err(Error::NotApplied)?;
        Ok((run(statement, outbound_timeout(state)), pending))
    });
    Box::pin(async move {
        let (running, pending) = started?;
        Ok((running.await?, pending))
    })
}

/// Returns the error for a value that an interface has no type for.
pub(super) fn conversion_error(column: &Column) -> Error {
    Error::Conversion(format!(
        "this interface cannot represent a value of the column {:?}, of type {}: cast the column to text",
        column.name, column.type_name
    ))
}

fn size_of_values(values: &[Value]) -> usize {
    values.iter().map(size_of_value).sum()
}

fn size_of_value(value: &Value) -> usize {
    let of_bound = |bound: &Bound<Value>| match bound {
        Bound::Included(value) | Bound::Excluded(value) => size_of_value(value),
        Bound::Unbounded => 0,
    };
    let of_entry = |entry: &(String, Option<String>)| {
        size_of_val(entry) + entry.0.len() + entry.1.as_ref().map_or(0, String::len)
    };
    size_of::<Value>()
        + match value {
            Value::Numeric(text) | Value::Text(text) => text.len(),
            Value::Bytes(bytes) | Value::Bits(_, bytes) | Value::Other(bytes) => bytes.len(),
            Value::Points(points) => size_of_val(points.as_slice()),
            Value::Hstore(entries) => entries.iter().map(of_entry).sum(),
            Value::Range(bounds) => of_bound(&bounds.0) + of_bound(&bounds.1),
            Value::Array(values) => size_of_values(values),
            _ => 0,
        }
}
