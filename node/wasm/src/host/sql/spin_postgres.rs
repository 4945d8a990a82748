//! Implements Spin's PostgreSQL interfaces. Their three major versions differ in their value types.

use super::generated::fermyon::spin::rdbms_types as v2;
use super::generated::spin::postgres3_0_0::postgres as v3;
use super::generated::spin::postgres4_2_0::postgres as v4;
use super::postgres::{self, Statement};
use super::spin_values::{V2, V3, V4, Version};
use super::{Interface, Operation, Table, link, link_both, link_resource, link_streamed, ready};
use crate::component::interfaces::import_name;
use crate::component::interfaces::sql::{POSTGRES_2, POSTGRES_3};
use crate::instance::sql::{HandlePermit, PostgresHandle};
use crate::instance::state::InstanceState;
use futures::{FutureExt, TryFutureExt};
use orbweave_sql::postgres::Error;
use std::sync::Arc;
use wasmtime::Result;
use wasmtime::component::{Linker, Resource};

/// Maximum length of the address that a builder keeps.
const ADDRESS_BYTES_MAX: usize = 8 << 10;
/// Maximum length of a builder's certificates, which is enough for those of an operating system.
const CERTIFICATES_BYTES_MAX: usize = 512 << 10;

type Handle = Resource<PostgresHandle>;
type Call<V> = (Handle, String, Vec<<V as Version>::Parameter>);
type Outcome<V> = Result<Table<<V as Version>::Column, Vec<<V as Version>::Value>>, <V as Version>::Error>;

/// A guest's `connection-builder`.
struct Builder {
    address: String,
    root_certificates: Option<String>,
    _permit: HandlePermit,
}

pub(super) fn add_to_linker(linker: &mut Linker<InstanceState>, concurrent: bool) -> Result<()> {
    link_connection::<V2>(&mut linker.instance(&import_name(POSTGRES_2.0, POSTGRES_2.1[0]))?, false)?;
    link_connection::<V3>(&mut linker.instance(&import_name(POSTGRES_3.0, POSTGRES_3.1[0]))?, false)?;
    for version in &POSTGRES_3.1[1..] {
        let interface = &mut linker.instance(&import_name(POSTGRES_3.0, version))?;
        link_connection::<V4>(interface, concurrent)?;
        link_builder(interface, concurrent)?;
        if concurrent {
            link_streamed(interface, "[method]connection.query-async", query::<V4>)?;
        }
    }
    Ok(())
}

fn link_connection<V: Version>(interface: &mut Interface<'_>, has_async: bool) -> Result<()> {
    link_resource::<PostgresHandle>(interface, "connection")?;
    link_both(interface, has_async, "[static]connection.open", |state, (address,): (String,)| {
        ready(open(state, &address, None).map_err(V::Error::from))
    })?;
    link_both(interface, has_async, "[method]connection.execute", |state, call: Call<V>| {
        let statement = to_statement::<V>(state, call)?;
        Ok(postgres::execute(state, statement).map_err(V::Error::from).boxed())
    })?;
    link(interface, false, "[method]connection.query", |state, call: Call<V>| {
        Ok(query::<V>(state, call)?.map_ok(|table| V::row_set(table.columns, table.rows)).boxed())
    })
}

fn link_builder(interface: &mut Interface<'_>, has_async: bool) -> Result<()> {
    link_resource::<Builder>(interface, "connection-builder")?;
    // A constructor has no error, so it traps.
    link(interface, false, "[constructor]connection-builder", |state, (address,): (String,)| {
        if address.len() > ADDRESS_BYTES_MAX {
            wasmtime::bail!("the address of a PostgreSQL database exceeds {ADDRESS_BYTES_MAX} bytes");
        }
        let permit = state.sql().admit_handle().map_err(wasmtime::Error::msg)?;
        ready(state.resource_table().push(Builder { address, root_certificates: None, _permit: permit })?)
    })?;
    let set_ca_root = "[method]connection-builder.set-ca-root";
    link(interface, false, set_ca_root, |state, (builder, pem): (Resource<Builder>, String)| {
        if pem.len() > CERTIFICATES_BYTES_MAX {
            let max_kib = CERTIFICATES_BYTES_MAX >> 10;
            return ready(Err(v4::Error::BadParameter(format!("the certificates exceed {max_kib} KiB"))));
        }
        state.resource_table().get_mut(&builder)?.root_certificates = Some(pem);
        ready(Ok(()))
    })?;
    let build = "[method]connection-builder.build";
    link_both(interface, has_async, build, |state, (builder,): (Resource<Builder>,)| {
        let builder = state.resource_table().get(&builder)?;
        let (address, pem) = (builder.address.clone(), builder.root_certificates.clone());
        ready(open(state, &address, pem.as_deref()).map_err(v4::Error::from))
    })
}

fn open(state: &mut InstanceState, address: &str, root_certificates: Option<&str>) -> Result<Handle, Error> {
    let permit = state.sql().admit_handle().map_err(Error::NotApplied)?;
    let connection = postgres::open(state, Some(address), root_certificates)?;
    let handle = state.resource_table().push(PostgresHandle { connection, _permit: permit });
    handle.map_err(|error| Error::NotApplied(error.to_string()))
}

fn query<V: Version>(state: &mut InstanceState, call: Call<V>) -> Result<Operation<Outcome<V>>> {
    let statement = to_statement::<V>(state, call)?;
    Ok(postgres::query(state, statement, V::column, V::value).map_err(V::Error::from).boxed())
}

fn to_statement<V: Version>(
    state: &mut InstanceState,
    (handle, sql, parameters): Call<V>,
) -> Result<Result<Statement, Error>> {
    let connection = Arc::clone(&state.resource_table().get(&handle)?.connection);
    let parameters: Result<_, _> = parameters.into_iter().map(V::parameter).collect();
    Ok(parameters.map(|parameters| Statement { connection, sql, parameters }))
}

macro_rules! convert_errors {
    ($version:ident, $query_error:expr) => {
        impl From<Error> for $version::Error {
            fn from(error: Error) -> Self {
                let text = error.to_string();
                match error {
                    Error::Denied(_) | Error::NotApplied(_) | Error::Indeterminate(_) => {
                        Self::ConnectionFailed(text)
                    }
                    Error::Parameter(_) => Self::BadParameter(text),
                    Error::Server(error) => Self::QueryFailed($query_error(text, *error)),
                    Error::Conversion(_) => Self::ValueConversionFailed(text),
                    Error::Timeout(_) | Error::TooLarge(_) => Self::Other(text),
                }
            }
        }
    };
}

convert_errors!(v2, |text, _| text);
convert_errors!(v3, |text, _| text);
convert_errors!(v4, to_query_error);

fn to_query_error(as_text: String, error: orbweave_sql::postgres::ServerError) -> v4::QueryError {
    let orbweave_sql::postgres::ServerError { code, severity, message, detail, extras } = error;
    v4::QueryError::DbError(v4::DbError { as_text, severity, code, message, detail, extras })
}
