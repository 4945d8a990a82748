//! Host implementation of `wasi:blobstore@0.2.0-draft`.

use super::incoming::{Incoming, Listing, TIMED_OUT};
use super::outgoing::Outgoing;
use crate::instance::state::{State, outbound_timeout};
use crate::limit;
use crate::providers::blobstore::{Container, Object, ObjectInfo};
use generated::wasi::blobstore::{blobstore, container, types};
use std::future::Future;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use tokio::time::timeout;
use wasmtime::Result;
use wasmtime::component::{HasSelf, Linker, Resource};
use wasmtime_wasi::p2::{DynInputStream, DynOutputStream};

mod generated {
    wasmtime::component::bindgen!({
        path: ["../../wit/deps/io.wit", "../../wit/deps/blobstore.wit"],
        world: "wasi:blobstore/imports",
        imports: { default: async | trappable },
        with: {
            "wasi:io": wasmtime_wasi::p2::bindings::io,
            "wasi:blobstore/container.container": crate::host::blobstore::wasi::Open,
            "wasi:blobstore/container.stream-object-names": crate::host::blobstore::incoming::Listing,
            "wasi:blobstore/types.incoming-value": crate::host::blobstore::incoming::Incoming,
            "wasi:blobstore/types.outgoing-value": crate::host::blobstore::outgoing::Outgoing,
        },
    });
}

/// A container that a guest has opened.
pub struct Open {
    name: String,
    container: Arc<dyn Container>,
}

type Outcome<T> = std::result::Result<T, String>;
/// The result of a host function. The outer error traps; the inner error is a message for the guest.
type HostResult<T> = Result<Outcome<T>>;

/// Adds the `wasi:blobstore` interfaces to `linker`. Whether a component may import them is checked
/// beforehand.
pub(crate) fn add_to_linker(linker: &mut Linker<State>) -> Result<()> {
    types::add_to_linker::<State, HasSelf<State>>(linker, |state| state)?;
    container::add_to_linker::<State, HasSelf<State>>(linker, |state| state)?;
    blobstore::add_to_linker::<State, HasSelf<State>>(linker, |state| state)
}

impl Open {
    /// Awaits `operation` with a timeout, and prefixes any error with the container's name.
    async fn run_with_timeout<T>(
        &self,
        time_limit: Duration,
        operation: impl Future<Output = Outcome<T>>,
    ) -> Outcome<T> {
        let operation = timeout(time_limit, operation).await.unwrap_or_else(|_| Err(TIMED_OUT.to_owned()));
        operation.map_err(|reason| format!("the container {}: {reason}", self.name))
    }

    async fn get_object(&self, time_limit: Duration, name: &str, range: Range<u64>) -> Outcome<Object> {
        validate_object_name(name)?;
        let found = self.run_with_timeout(time_limit, self.container.get(name.to_owned(), range)).await?;
        found.ok_or_else(|| self.not_found_error(name))
    }

    async fn object_info(&self, time_limit: Duration, name: &str) -> Outcome<Option<ObjectInfo>> {
        validate_object_name(name)?;
        self.run_with_timeout(time_limit, self.container.info(name.to_owned())).await
    }

    async fn delete(&self, time_limit: Duration, names: Vec<String>) -> Outcome<()> {
        names.iter().try_for_each(|name| validate_object_name(name))?;
        if names.is_empty() {
            return Ok(());
        }
        self.run_with_timeout(time_limit, self.container.delete(names)).await
    }

    fn not_found_error(&self, name: &str) -> String {
        format!("the container {} has no object {name:?}", self.name)
    }
}

fn validate_object_name(name: &str) -> Outcome<()> {
    let max_bytes = limit::OBJECT_NAME_BYTES_MAX;
    match name.len() {
        len if (1..=max_bytes).contains(&len) => Ok(()),
        len => Err(format!("an object name must have 1 to {max_bytes} bytes, but this one has {len}")),
    }
}

impl State {
    fn container(&mut self, name: &str) -> Outcome<Open> {
        let (opened, providers) = self.providers();
        let Some(container) = opened.container(providers, name) else {
            let reason =
                format!("there is no container {name:?}: name it in `uses.blobstore` of the manifest");
            self.service().logs.log_host_message(reason.clone());
            return Err(reason);
        };
        Ok(Open { name: name.to_owned(), container })
    }

    fn open_container(&mut self, name: &str) -> HostResult<Resource<Open>> {
        let open = match self.container(name) {
            Ok(open) => open,
            Err(reason) => return Ok(Err(reason)),
        };
        Ok(Ok(self.resources().push(open)?))
    }

    fn container_handle(&mut self, container: &Resource<Open>) -> Result<Open> {
        let Open { name, container } = self.resources().get(container)?;
        Ok(Open { name: name.clone(), container: Arc::clone(container) })
    }

    /// Returns the deadline for a stream that starts at this moment. The stream may continue after the
    /// response headers were sent.
    fn stream_deadline(&self) -> Instant {
        Instant::now() + self.remaining_total_time() * 3 / 4
    }

    async fn copy(&mut self, from: &types::ObjectId, to: &types::ObjectId) -> Outcome<()> {
        let (source, target) = (self.container(&from.container)?, self.container(&to.container)?);
        validate_object_name(&to.object)?;
        let (open_timeout, deadline) = (outbound_timeout(self), self.stream_deadline());
        let object = source.get_object(open_timeout, &from.object, 0..u64::MAX).await?;
        let remaining = deadline.saturating_duration_since(Instant::now());
        target.run_with_timeout(remaining, target.container.put(to.object.clone(), object.chunks)).await
    }
}

impl blobstore::Host for State {
    /// Opens the container, because containers declared in the manifest always exist.
    async fn create_container(&mut self, name: String) -> HostResult<Resource<Open>> {
        self.open_container(&name)
    }

    async fn get_container(&mut self, name: String) -> HostResult<Resource<Open>> {
        self.open_container(&name)
    }

    async fn delete_container(&mut self, name: String) -> HostResult<()> {
        let delete = |_| {
            Err(format!(
                "the container {name} is declared in the manifest and cannot be deleted: clear it instead"
            ))
        };
        Ok(self.container(&name).and_then(delete))
    }

    async fn container_exists(&mut self, name: String) -> HostResult<bool> {
        let containers = self.service().providers.containers.as_ref();
        Ok(Ok(containers.is_some_and(|containers| containers.open(&name).is_some())))
    }

    async fn copy_object(&mut self, src: types::ObjectId, dest: types::ObjectId) -> HostResult<()> {
        Ok(self.copy(&src, &dest).await)
    }

    async fn move_object(&mut self, src: types::ObjectId, dest: types::ObjectId) -> HostResult<()> {
        if (&src.container, &src.object) == (&dest.container, &dest.object) {
            return self.copy_object(src, dest).await;
        }
        if let Err(reason) = self.copy(&src, &dest).await {
            return Ok(Err(reason));
        }
        match self.container(&src.container) {
            Ok(source) => Ok(source.delete(outbound_timeout(self), vec![src.object]).await),
            Err(reason) => Ok(Err(reason)),
        }
    }
}

impl container::Host for State {}

impl container::HostContainer for State {
    async fn name(&mut self, container: Resource<Open>) -> HostResult<String> {
        Ok(Ok(self.container_handle(&container)?.name))
    }

    async fn info(&mut self, container: Resource<Open>) -> HostResult<types::ContainerMetadata> {
        // The container's creation time is unknown.
        Ok(Ok(types::ContainerMetadata { name: self.container_handle(&container)?.name, created_at: 0 }))
    }

    async fn get_data(
        &mut self,
        container: Resource<Open>,
        name: String,
        start: u64,
        end: u64,
    ) -> HostResult<Resource<Incoming>> {
        let (open, deadline) = (self.container_handle(&container)?, self.stream_deadline());
        // The end is inclusive.
        let object = open.get_object(outbound_timeout(self), &name, start..end.saturating_add(1)).await;
        let description = format!("the object {name:?} of the container {}", open.name);
        match object {
            Ok(object) => Ok(Ok(self.resources().push(Incoming { description, object, deadline })?)),
            Err(reason) => Ok(Err(reason)),
        }
    }

    async fn write_data(
        &mut self,
        container: Resource<Open>,
        name: String,
        data: Resource<Outgoing>,
    ) -> HostResult<()> {
        let (open, deadline) = (self.container_handle(&container)?, self.stream_deadline());
        let value = self.resources().get_mut(&data)?;
        Ok(validate_object_name(&name).and_then(|()| value.start_upload(&open.container, name, deadline)))
    }

    async fn list_objects(&mut self, container: Resource<Open>) -> HostResult<Resource<Listing>> {
        let (open, deadline) = (self.container_handle(&container)?, self.stream_deadline());
        let description = format!("the container {}", open.name);
        Ok(Ok(self.resources().push(Listing { description, names: open.container.list(), deadline })?))
    }

    async fn delete_object(&mut self, container: Resource<Open>, name: String) -> HostResult<()> {
        Ok(self.container_handle(&container)?.delete(outbound_timeout(self), vec![name]).await)
    }

    async fn delete_objects(&mut self, container: Resource<Open>, names: Vec<String>) -> HostResult<()> {
        Ok(self.container_handle(&container)?.delete(outbound_timeout(self), names).await)
    }

    async fn has_object(&mut self, container: Resource<Open>, name: String) -> HostResult<bool> {
        let info = self.container_handle(&container)?.object_info(outbound_timeout(self), &name).await;
        Ok(info.map(|info| info.is_some()))
    }

    async fn object_info(
        &mut self,
        container: Resource<Open>,
        name: String,
    ) -> HostResult<types::ObjectMetadata> {
        let open = self.container_handle(&container)?;
        let info = open.object_info(outbound_timeout(self), &name).await;
        let info = info.and_then(|info| info.ok_or_else(|| open.not_found_error(&name)));
        Ok(info.map(|ObjectInfo { size_bytes, written }| types::ObjectMetadata {
            name,
            container: open.name,
            created_at: written.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_secs()),
            size: size_bytes,
        }))
    }

    async fn clear(&mut self, container: Resource<Open>) -> HostResult<()> {
        let (open, deadline) = (self.container_handle(&container)?, Instant::now() + outbound_timeout(self));
        let description = format!("the container {}", open.name);
        let mut listing = Listing { description, names: open.container.list(), deadline };
        loop {
            let (names, is_last) = match listing.next_names(limit::DELETED_AT_ONCE_MAX).await {
                Ok(listed) => listed,
                Err(reason) => return Ok(Err(reason)),
            };
            let remaining = deadline.saturating_duration_since(Instant::now());
            let deleted = open.delete(remaining, names).await;
            if is_last || deleted.is_err() {
                return Ok(deleted);
            }
        }
    }

    async fn drop(&mut self, container: Resource<Open>) -> Result<()> {
        self.resources().delete(container)?;
        Ok(())
    }
}

impl container::HostStreamObjectNames for State {
    async fn read_stream_object_names(
        &mut self,
        names: Resource<Listing>,
        len: u64,
    ) -> HostResult<(Vec<String>, bool)> {
        Ok(self.resources().get_mut(&names)?.next_names(len).await)
    }

    async fn skip_stream_object_names(
        &mut self,
        names: Resource<Listing>,
        num: u64,
    ) -> HostResult<(u64, bool)> {
        let listing = self.resources().get_mut(&names)?;
        let mut skipped = 0;
        while skipped < num {
            match listing.next_names(num - skipped).await {
                Ok((names, is_last)) => {
                    skipped += names.len() as u64;
                    if is_last {
                        return Ok(Ok((skipped, true)));
                    }
                }
                Err(reason) => return Ok(Err(reason)),
            }
        }
        Ok(Ok((skipped, false)))
    }

    async fn drop(&mut self, names: Resource<Listing>) -> Result<()> {
        self.resources().delete(names)?;
        Ok(())
    }
}

impl types::Host for State {}

impl types::HostOutgoingValue for State {
    async fn new_outgoing_value(&mut self) -> Result<Resource<Outgoing>> {
        let value = Outgoing::new(self.uploads());
        Ok(self.resources().push(value)?)
    }

    async fn outgoing_value_write_body(
        &mut self,
        value: Resource<Outgoing>,
    ) -> Result<std::result::Result<Resource<DynOutputStream>, ()>> {
        let Some(writer) = self.resources().get_mut(&value)?.take_writer() else { return Ok(Err(())) };
        let writer: DynOutputStream = Box::new(writer);
        Ok(Ok(self.resources().push_child(writer, &value)?))
    }

    async fn finish(&mut self, value: Resource<Outgoing>) -> HostResult<()> {
        let value = self.resources().delete(value)?;
        Ok(value.finish(outbound_timeout(self)).await)
    }

    async fn drop(&mut self, value: Resource<Outgoing>) -> Result<()> {
        if self.resources().delete(value)?.is_unfinished() {
            let reason = "an object was not written: the value was dropped and not finished";
            self.service().logs.log_host_message(reason.to_owned());
        }
        Ok(())
    }
}

impl types::HostIncomingValue for State {
    async fn incoming_value_consume_sync(&mut self, value: Resource<Incoming>) -> HostResult<Vec<u8>> {
        Ok(self.resources().delete(value)?.read_all().await)
    }

    async fn incoming_value_consume_async(
        &mut self,
        value: Resource<Incoming>,
    ) -> HostResult<Resource<DynInputStream>> {
        let reader: DynInputStream = Box::new(self.resources().delete(value)?.into_reader());
        Ok(Ok(self.resources().push(reader)?))
    }

    async fn size(&mut self, value: Resource<Incoming>) -> Result<u64> {
        Ok(self.resources().get(&value)?.object.size_bytes)
    }

    async fn drop(&mut self, value: Resource<Incoming>) -> Result<()> {
        self.resources().delete(value)?;
        Ok(())
    }
}
