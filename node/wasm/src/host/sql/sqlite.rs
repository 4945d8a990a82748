//! Implements Spin's SQLite interfaces. Later versions only add functions.

use super::generated::spin::sqlite::sqlite::{Error, QueryResult, RowResult, Value};
use super::{Operation, Table, link, link_both, link_resource, link_streamed, ready};
use crate::component::interfaces::import_name;
use crate::component::interfaces::sql::{SQLITE_2, SQLITE_3};
use crate::instance::sql::SqliteHandle;
use crate::instance::state::{InstanceState, outbound_timeout};
use futures::{FutureExt, TryFutureExt};
use orbweave_sql::sqlite as provider;
use std::sync::{Arc, PoisonError};
use wasmtime::Result;
use wasmtime::component::{Linker, Resource};

type Handle = Resource<SqliteHandle>;
type Statement = (Handle, String, Vec<Value>);
type Outcome = Result<Table<String, RowResult>, Error>;

pub(super) fn add_to_linker(linker: &mut Linker<InstanceState>, concurrent: bool) -> Result<()> {
    for (name, versions) in [SQLITE_2, SQLITE_3] {
        for version in versions {
            let interface = &mut linker.instance(&import_name(name, version))?;
            link_resource::<SqliteHandle>(interface, "connection")?;
            link_both(interface, concurrent, "[static]connection.open", |state, (name,): (String,)| {
                ready(open(state, &name))
            })?;
            link(interface, false, "[method]connection.execute", |state, statement: Statement| {
                let table = execute(state, statement)?;
                Ok(table.map_ok(|Table { columns, rows, .. }| QueryResult { columns, rows }).boxed())
            })?;
            link_both(interface, concurrent, "[method]connection.changes", |state, (handle,): (Handle,)| {
                ready(counters(state, &handle)?.0)
            })?;
            let last_insert_rowid = "[method]connection.last-insert-rowid";
            link_both(interface, concurrent, last_insert_rowid, |state, (handle,): (Handle,)| {
                ready(counters(state, &handle)?.1)
            })?;
            if concurrent {
                link_streamed(interface, "[method]connection.execute-async", execute)?;
            }
        }
    }
    Ok(())
}

fn open(state: &mut InstanceState, name: &str) -> Result<Handle, Error> {
    let permit = state.sql().admit_handle().map_err(not_applied)?;
    let service = state.service();
    let Some(connection) = service.providers.sqlite.as_ref().and_then(|databases| databases.open(name))
    else {
        let name: String = name.chars().take(80).collect();
        service
            .logs
            .log_host_message(format!("no database named {name:?}: add it to `uses.sqlite` in the manifest"));
        return Err(Error::NoSuchDatabase);
    };
    let handle = SqliteHandle { connection, counters: Arc::default(), _permit: permit };
    state.resource_table().push(handle).map_err(|error| not_applied(error.to_string()))
}

fn counters(state: &mut InstanceState, handle: &Handle) -> Result<(u64, i64)> {
    Ok(*state.resource_table().get(handle)?.counters.lock().unwrap_or_else(PoisonError::into_inner))
}

fn execute(state: &mut InstanceState, (handle, sql, parameters): Statement) -> Result<Operation<Outcome>> {
    let parameters: Vec<provider::Value> = parameters.into_iter().map(to_provider).collect();
    let mut pending = match state.sql().admit_statement(sql.len() + size_of_values(&parameters)) {
        Ok(pending) => pending,
        Err(reason) => return ready(Err(not_applied(reason))),
    };
    let (timeout, logs) = (outbound_timeout(state), Arc::clone(&state.service().logs));
    let handle = state.resource_table().get(&handle)?;
    let (running, counters) =
        (handle.connection.execute(sql, parameters, timeout), Arc::clone(&handle.counters));
    Ok(Box::pin(async move {
        let result = running.await.map_err(|error| match error {
            provider::Error::Full(_) => {
                // The guest's error has no text.
                logs.log_host_message(error.to_string());
                Error::DatabaseFull
            }
            error => Error::Io(error.to_string()),
        })?;
        *counters.lock().unwrap_or_else(PoisonError::into_inner) = (result.changes, result.last_insert_rowid);
        let bytes = result.rows.iter().map(|row| size_of_val(row) + size_of_values(row)).sum();
        pending
            .resize(bytes)
            .map_err(|reason| Error::Io(format!("too-large: the statement ran, but {reason}")))?;
        let to_row = |row: Vec<_>| RowResult { values: row.into_iter().map(to_guest).collect() };
        Ok(Table { columns: result.columns, rows: result.rows.into_iter().map(to_row).collect(), pending })
    }))
}

fn not_applied(reason: String) -> Error {
    Error::Io(provider::Error::NotApplied(reason).to_string())
}

fn size_of_values(values: &[provider::Value]) -> usize {
    let on_heap = |value: &provider::Value| match value {
        provider::Value::Text(text) => text.len(),
        provider::Value::Blob(bytes) => bytes.len(),
        _ => 0,
    };
    size_of_val(values) + values.iter().map(on_heap).sum::<usize>()
}

fn to_provider(value: Value) -> provider::Value {
    match value {
        Value::Integer(number) => provider::Value::Integer(number),
        Value::Real(number) => provider::Value::Real(number),
        Value::Text(text) => provider::Value::Text(text),
        Value::Blob(bytes) => provider::Value::Blob(bytes),
        Value::Null => provider::Value::Null,
    }
}

fn to_guest(value: provider::Value) -> Value {
    match value {
        provider::Value::Integer(number) => Value::Integer(number),
        provider::Value::Real(number) => Value::Real(number),
        provider::Value::Text(text) => Value::Text(text),
        provider::Value::Blob(bytes) => Value::Blob(bytes),
        provider::Value::Null => Value::Null,
    }
}
