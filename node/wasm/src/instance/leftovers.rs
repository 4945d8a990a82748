//! Checks what a call has left behind in an instance that is to be reused.
//!
//! Languages with garbage collection drop their handles late or never, so handles that hold only a little
//! memory are tolerated up to a limit. Handles that hold a connection, or that a client waits for, are not.

use crate::limit;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use std::any::{Any, TypeId};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll};
use wasmtime::component::ResourceTable;
use wasmtime_wasi::filesystem::Descriptor;
use wasmtime_wasi::{p2, sockets};
use wasmtime_wasi_http::p2::body::HostOutgoingBody;
use wasmtime_wasi_http::p2::types::HostResponseOutparam;
use wasmtime_wasi_http::{Error, WasiBody};

/// Maximum number of handles that an instance may keep between calls.
const KEPT_HANDLES_MAX: usize = limit::RESOURCES_MAX / 2;
/// Maximum number of files, directories and streams among them.
const KEPT_FILES_AND_STREAMS_MAX: usize = limit::FILE_STREAMS_MAX / 2;
/// Maximum number of tasks, streams and futures of WASI 0.3 that an instance may keep between calls.
pub(super) const KEPT_TASKS_MAX: usize = limit::TASKS_MAX / 4;

/// The reason why an instance cannot be reused after a call that succeeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Leftover {
    #[error("its call left an outgoing body unfinished: call `outgoing-body.finish`")]
    UnfinishedBody,
    #[error("its call left an outgoing request in progress")]
    OutgoingRequest,
    #[error("its call left a socket open")]
    Socket,
    #[error("its call left an upload or a compare-and-swap unfinished")]
    StoreOperation,
    #[error("its call left an SQL statement running, or its rows unread")]
    SqlStatement,
    #[error("it keeps too many database connections or prepared statements")]
    SqlHandles,
    #[error("its call left a task running")]
    Task,
    #[error("it keeps too many files or streams open")]
    FilesAndStreams,
    #[error("its calls do not drop their resources, such as requests and headers")]
    Handles,
    #[error("its memory has grown close to `resources.memory`")]
    Memory,
    #[error("it called `exit` after its response")]
    Exit,
}

/// Returns the number of handles in `table`, or the reason why they prevent reuse.
pub(super) fn count_kept_handles(table: &mut ResourceTable) -> Result<usize, Leftover> {
    let bodies = [TypeId::of::<HostOutgoingBody>(), TypeId::of::<HostResponseOutparam>()];
    let sockets = [
        TypeId::of::<p2::TcpSocket>(),
        TypeId::of::<p2::UdpSocket>(),
        TypeId::of::<sockets::TcpSocket>(),
        TypeId::of::<sockets::UdpSocket>(),
    ];
    let files_and_streams =
        [TypeId::of::<Descriptor>(), TypeId::of::<p2::DynInputStream>(), TypeId::of::<p2::DynOutputStream>()];
    let (mut handle_count, mut file_and_stream_count) = (0, 0);
    for handle in table.iter_mut() {
        let kind = <dyn Any>::type_id(&*handle);
        if bodies.contains(&kind) {
            return Err(Leftover::UnfinishedBody);
        } else if sockets.contains(&kind) {
            return Err(Leftover::Socket);
        } else if kind == TypeId::of::<p2::ReaddirIterator>() {
            return Err(Leftover::FilesAndStreams);
        }
        handle_count += 1;
        file_and_stream_count += usize::from(files_and_streams.contains(&kind));
    }
    if file_and_stream_count > KEPT_FILES_AND_STREAMS_MAX {
        return Err(Leftover::FilesAndStreams);
    }
    if handle_count > KEPT_HANDLES_MAX { Err(Leftover::Handles) } else { Ok(handle_count) }
}

/// The incoming HTTP bodies of an instance's current call. They are closed when the call ends, so that a
/// handle that the guest keeps neither holds a connection nor gives a later call access to the data. Each
/// outgoing request holds a clone until its response arrives.
#[derive(Clone, Default)]
pub(crate) struct CallBodies(Arc<Mutex<Vec<Weak<BodySlot>>>>);

/// A body, or `None` if its call has ended before it was read completely.
type BodySlot = Mutex<Option<WasiBody>>;

impl CallBodies {
    /// Returns a body that yields the frames of `body` until the call ends.
    pub(crate) fn limit_to_call(&self, body: WasiBody) -> WasiBody {
        if body.is_end_stream() {
            return WasiBody::default();
        }
        let slot = Arc::new(Mutex::new(Some(body)));
        let mut slots = lock(&self.0);
        slots.retain(|slot| slot.strong_count() > 0);
        slots.push(Arc::downgrade(&slot));
        CallBody(slot).boxed_unsync()
    }

    /// Closes all bodies. Fails if an outgoing request is still waiting for its response.
    pub(super) fn close(&self) -> Result<(), Leftover> {
        if Arc::strong_count(&self.0) > 1 {
            return Err(Leftover::OutgoingRequest);
        }
        for slot in lock(&self.0).drain(..).filter_map(|slot| slot.upgrade()) {
            // The response may be this body, and its reader may not yet have polled for the end.
            let mut body = lock(&slot);
            *body = body.take().filter(Body::is_end_stream).map(|_| WasiBody::default());
        }
        Ok(())
    }
}

struct CallBody(Arc<BodySlot>);

impl Body for CallBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        match &mut *lock(&self.0) {
            Some(body) => Pin::new(body).poll_frame(cx),
            None => {
                let reason = "the body belongs to a call that has ended".to_owned();
                Poll::Ready(Some(Err(Error::InternalError(Some(reason)))))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        lock(&self.0).as_ref().is_some_and(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        lock(&self.0).as_ref().map(Body::size_hint).unwrap_or_default()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
