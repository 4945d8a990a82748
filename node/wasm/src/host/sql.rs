//! Implements the SQL interfaces of Spin and wasmCloud, on top of the databases that the node provides.

mod postgres;
mod spin_postgres;
mod spin_values;
mod sqlite;
mod wasmcloud_postgres;
mod wasmcloud_values;

use crate::instance::sql::PendingBytes;
use crate::instance::state::InstanceState;
use futures::future::BoxFuture;
use std::pin::Pin;
use std::task::{Context, Poll};
use wasmtime::component::{
    ComponentNamedList, Destination, FutureReader, Lift, Linker, LinkerInstance, Lower, Resource,
    ResourceType, StreamProducer, StreamReader, StreamResult, VecBuffer,
};
use wasmtime::{Result, StoreContextMut};

/// The interfaces' value types. The functions are linked by hand, because several versions share them.
#[allow(dead_code, reason = "only the types are used")]
mod generated {
    wasmtime::component::bindgen!({
        inline: "
            package orbweave:host;
            world sql {
                import fermyon:spin/rdbms-types@2.0.0;
                import spin:sqlite/sqlite@3.1.0;
                import spin:postgres/postgres@3.0.0;
                import spin:postgres/postgres@4.2.0;
                import wasmcloud:postgres/types@0.1.1-draft;
            }
        ",
        path: [
            "wit/spin/spin-2.wit",
            "wit/spin/sqlite-3.wit",
            "wit/spin/postgres-3.wit",
            "wit/spin/postgres-4.wit",
            "wit/wasmcloud/postgres-0.1.wit",
        ],
        world: "orbweave:host/sql",
    });
}

type Interface<'a> = LinkerInstance<'a, InstanceState>;
/// A started operation. It does not borrow the instance, so a guest's other tasks can run meanwhile.
type Operation<T> = BoxFuture<'static, T>;
/// A host function. Its error traps the guest.
type Start<P, T> = fn(&mut InstanceState, P) -> Result<Operation<T>>;

/// The result of a statement, in the types of one interface.
struct Table<C, R> {
    columns: Vec<C>,
    rows: Vec<R>,
    pending: PendingBytes,
}

/// Links the SQL interfaces. A component's permission to import them is checked separately, before it starts.
pub(crate) fn add_to_linker(linker: &mut Linker<InstanceState>, concurrent: bool) -> Result<()> {
    sqlite::add_to_linker(linker, concurrent)?;
    spin_postgres::add_to_linker(linker, concurrent)?;
    wasmcloud_postgres::add_to_linker(linker, concurrent)
}

fn link_resource<T: 'static>(interface: &mut Interface<'_>, name: &str) -> Result<()> {
    interface.resource(name, ResourceType::host::<T>(), |mut store, index| {
        store.data_mut().resource_table().delete(Resource::<T>::new_own(index))?;
        Ok(())
    })
}

/// Links a function that calls `start`, and returns the result of the operation to the guest.
fn link<P, T>(interface: &mut Interface<'_>, is_async: bool, name: &str, start: Start<P, T>) -> Result<()>
where
    P: ComponentNamedList + Lift + Send + Sync + 'static,
    T: Lower + Send + Sync + 'static,
{
    if is_async {
        interface.func_wrap_concurrent(name, move |accessor, params: P| {
            Box::pin(async move {
                let operation = accessor.with(|mut access| start(access.get(), params))?;
                Ok((operation.await,))
            })
        })
    } else {
        interface.func_wrap_async(name, move |mut store, params: P| {
            let operation = start(store.data_mut(), params);
            Box::new(async move { Ok((operation?.await,)) })
        })
    }
}

/// Links a function and, if `has_async` is set, its async twin.
fn link_both<P, T>(
    interface: &mut Interface<'_>,
    has_async: bool,
    name: &str,
    start: Start<P, T>,
) -> Result<()>
where
    P: ComponentNamedList + Lift + Send + Sync + 'static,
    T: Lower + Send + Sync + 'static,
{
    link(interface, false, name, start)?;
    if has_async { link(interface, true, &format!("{name}-async"), start) } else { Ok(()) }
}

/// Links an async function that returns columns, a stream of rows, and a future for errors during the stream.
/// The statement finishes first, so that no row is seen before it is committed.
fn link_streamed<P, C, R, E>(
    interface: &mut Interface<'_>,
    name: &str,
    start: Start<P, Result<Table<C, R>, E>>,
) -> Result<()>
where
    P: ComponentNamedList + Lift + Send + Sync + 'static,
    C: Lower + Send + Sync + 'static,
    R: Lower + Lift + Unpin + Send + Sync + 'static,
    E: Lower + Lift + Unpin + Send + Sync + 'static,
{
    interface.func_wrap_concurrent(name, move |accessor, params: P| {
        Box::pin(async move {
            let operation = accessor.with(|mut access| start(access.get(), params))?;
            let Table { columns, rows, pending } = match operation.await {
                Ok(table) => table,
                Err(error) => return Ok((Err(error),)),
            };
            let rows = RowStream { pending: (!rows.is_empty()).then_some(pending), rows: rows.into_iter() };
            accessor.with(|mut access| {
                let rows = StreamReader::<R>::new(&mut access, rows)?;
                let outcome = std::future::ready(Ok::<_, wasmtime::Error>(Ok::<(), E>(())));
                Ok((Ok((columns, rows, FutureReader::new(&mut access, outcome)?)),))
            })
        })
    })
}

fn ready<T: Send + 'static>(value: T) -> Result<Operation<T>> {
    Ok(Box::pin(std::future::ready(value)))
}

/// Rows that count against the instance's limit until the guest has read them.
struct RowStream<R> {
    rows: std::vec::IntoIter<R>,
    pending: Option<PendingBytes>,
}

impl<R: Unpin + Send + Sync + 'static> StreamProducer<InstanceState> for RowStream<R> {
    type Item = R;
    type Buffer = VecBuffer<R>;

    fn poll_produce<'a>(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        store: StoreContextMut<'a, InstanceState>,
        mut destination: Destination<'a, R, VecBuffer<R>>,
        _: bool,
    ) -> Poll<Result<StreamResult>> {
        let stream = self.get_mut();
        let count = destination.remaining(store).unwrap_or(1);
        destination.set_buffer(stream.rows.by_ref().take(count).collect::<Vec<_>>().into());
        if stream.rows.len() > 0 {
            return Poll::Ready(Ok(StreamResult::Completed));
        }
        (stream.rows, stream.pending) = Default::default();
        Poll::Ready(Ok(StreamResult::Dropped))
    }
}
