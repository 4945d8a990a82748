//! Host implementation of `wasi:blobstore@0.2.0-draft`.

use super::incoming::{IncomingObject, ObjectListing, TIMED_OUT_MESSAGE};
use super::outgoing::OutgoingValue;
use crate::instance::state::{InstanceState, outbound_timeout};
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
        path: ["wit/deps/io.wit", "wit/deps/blobstore.wit"],
        world: "wasi:blobstore/imports",
        imports: { default: async | trappable },
        with: {
            "wasi:io": wasmtime_wasi::p2::bindings::io,
            "wasi:blobstore/container.container": crate::host::blobstore::wasi::OpenContainer,
            "wasi:blobstore/container.stream-object-names": crate::host::blobstore::incoming::ObjectListing,
            "wasi:blobstore/types.incoming-value": crate::host::blobstore::incoming::IncomingObject,
            "wasi:blobstore/types.outgoing-value": crate::host::blobstore::outgoing::OutgoingValue,
        },
    });
}

/// A container that a guest has opened.
pub struct OpenContainer {
    name: String,
    container: Arc<dyn Container>,
}

type GuestResult<T> = std::result::Result<T, String>;
/// The result of a host function. The outer error traps; the inner error is a message for the guest.
type HostResult<T> = Result<GuestResult<T>>;

/// Adds the `wasi:blobstore` interfaces to `linker`. A component's permission to import them is checked
/// separately, before it starts.
pub(crate) fn add_to_linker(linker: &mut Linker<InstanceState>) -> Result<()> {
    types::add_to_linker::<InstanceState, HasSelf<InstanceState>>(linker, |state| state)?;
    container::add_to_linker::<InstanceState, HasSelf<InstanceState>>(linker, |state| state)?;
    blobstore::add_to_linker::<InstanceState, HasSelf<InstanceState>>(linker, |state| state)?;
    // Early wasmCloud components import the same interfaces without a version.
    let mut interface = linker.instance("wasi:blobstore/types")?;
    types::add_to_linker_instance::<InstanceState, HasSelf<InstanceState>>(&mut interface, |state| state)?;
    let mut interface = linker.instance("wasi:blobstore/container")?;
    container::add_to_linker_instance::<InstanceState, HasSelf<InstanceState>>(&mut interface, |state| {
        state
    })?;
    let mut interface = linker.instance("wasi:blobstore/blobstore")?;
    blobstore::add_to_linker_instance::<InstanceState, HasSelf<InstanceState>>(&mut interface, |state| state)
}

impl OpenContainer {
    /// Awaits `operation` with a timeout, and prefixes any error with the container's name.
    async fn run_with_timeout<T>(
        &self,
        time_limit: Duration,
        operation: impl Future<Output = GuestResult<T>>,
    ) -> GuestResult<T> {
        let operation =
            timeout(time_limit, operation).await.unwrap_or_else(|_| Err(TIMED_OUT_MESSAGE.to_owned()));
        operation.map_err(|reason| format!("the container {}: {reason}", self.name))
    }

    async fn get_object(&self, time_limit: Duration, name: &str, range: Range<u64>) -> GuestResult<Object> {
        validate_object_name(name)?;
        let found = self.run_with_timeout(time_limit, self.container.get(name.to_owned(), range)).await?;
        found.ok_or_else(|| self.not_found_error(name))
    }

    async fn object_info(&self, time_limit: Duration, name: &str) -> GuestResult<Option<ObjectInfo>> {
        validate_object_name(name)?;
        self.run_with_timeout(time_limit, self.container.info(name.to_owned())).await
    }

    async fn delete_objects_by_name(&self, time_limit: Duration, names: Vec<String>) -> GuestResult<()> {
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

fn validate_object_name(name: &str) -> GuestResult<()> {
    let max_bytes = limit::OBJECT_NAME_BYTES_MAX;
    match name.len() {
        len if (1..=max_bytes).contains(&len) => Ok(()),
        len => Err(format!("an object name must have 1 to {max_bytes} bytes, but this one has {len}")),
    }
}

impl InstanceState {
    fn find_container(&mut self, name: &str) -> GuestResult<OpenContainer> {
        let (opened, providers) = self.opened_storage_and_providers();
        let Some(container) = opened.get_or_open_container(providers, name) else {
            let reason =
                format!("there is no container {name:?}: add it to `uses.blobstore` in the manifest");
            self.service().logs.log_host_message(reason.clone());
            return Err(reason);
        };
        Ok(OpenContainer { name: name.to_owned(), container })
    }

    fn open_container(&mut self, name: &str) -> HostResult<Resource<OpenContainer>> {
        let open = match self.find_container(name) {
            Ok(open) => open,
            Err(reason) => return Ok(Err(reason)),
        };
        Ok(Ok(self.resource_table().push(open)?))
    }

    fn resolve_container_resource(&mut self, container: &Resource<OpenContainer>) -> Result<OpenContainer> {
        let OpenContainer { name, container } = self.resource_table().get(container)?;
        Ok(OpenContainer { name: name.clone(), container: Arc::clone(container) })
    }

    /// Returns the deadline for reading or writing an object stream. It is based on the deadline of the whole
    /// call, because the stream may continue after the response headers were sent.
    fn object_stream_deadline(&self) -> Instant {
        Instant::now() + self.time_until_call_deadline() * 3 / 4
    }

    async fn copy_object_data(&mut self, from: &types::ObjectId, to: &types::ObjectId) -> GuestResult<()> {
        let (source, target) = (self.find_container(&from.container)?, self.find_container(&to.container)?);
        validate_object_name(&to.object)?;
        let (open_timeout, deadline) = (outbound_timeout(self), self.object_stream_deadline());
        let object = source.get_object(open_timeout, &from.object, 0..u64::MAX).await?;
        let remaining = deadline.saturating_duration_since(Instant::now());
        target.run_with_timeout(remaining, target.container.put(to.object.clone(), object.chunks)).await
    }
}

impl blobstore::Host for InstanceState {
    /// Opens the container instead of creating it, because containers declared in the manifest always exist.
    async fn create_container(&mut self, name: String) -> HostResult<Resource<OpenContainer>> {
        self.open_container(&name)
    }

    async fn get_container(&mut self, name: String) -> HostResult<Resource<OpenContainer>> {
        self.open_container(&name)
    }

    async fn delete_container(&mut self, name: String) -> HostResult<()> {
        let delete = |_| {
            Err(format!(
                "the container {name} is declared in the manifest and cannot be deleted: clear it instead"
            ))
        };
        Ok(self.find_container(&name).and_then(delete))
    }

    async fn container_exists(&mut self, name: String) -> HostResult<bool> {
        let containers = self.service().providers.containers.as_ref();
        Ok(Ok(containers.is_some_and(|containers| containers.open(&name).is_some())))
    }

    async fn copy_object(&mut self, src: types::ObjectId, dest: types::ObjectId) -> HostResult<()> {
        Ok(self.copy_object_data(&src, &dest).await)
    }

    async fn move_object(&mut self, src: types::ObjectId, dest: types::ObjectId) -> HostResult<()> {
        if (&src.container, &src.object) == (&dest.container, &dest.object) {
            return self.copy_object(src, dest).await;
        }
        if let Err(reason) = self.copy_object_data(&src, &dest).await {
            return Ok(Err(reason));
        }
        match self.find_container(&src.container) {
            Ok(source) => Ok(source.delete_objects_by_name(outbound_timeout(self), vec![src.object]).await),
            Err(reason) => Ok(Err(reason)),
        }
    }
}

impl container::Host for InstanceState {}

impl container::HostContainer for InstanceState {
    async fn name(&mut self, container: Resource<OpenContainer>) -> HostResult<String> {
        Ok(Ok(self.resolve_container_resource(&container)?.name))
    }

    async fn info(&mut self, container: Resource<OpenContainer>) -> HostResult<types::ContainerMetadata> {
        // The container's creation time is unknown.
        Ok(Ok(types::ContainerMetadata {
            name: self.resolve_container_resource(&container)?.name,
            created_at: 0,
        }))
    }

    async fn get_data(
        &mut self,
        container: Resource<OpenContainer>,
        name: String,
        start: u64,
        end: u64,
    ) -> HostResult<Resource<IncomingObject>> {
        let (open, deadline) = (self.resolve_container_resource(&container)?, self.object_stream_deadline());
        // The end is inclusive.
        let object = open.get_object(outbound_timeout(self), &name, start..end.saturating_add(1)).await;
        let description = format!("the object {name:?} of the container {}", open.name);
        match object {
            Ok(object) => Ok(Ok(self.resource_table().push(IncomingObject {
                label_for_errors: description,
                object,
                deadline,
            })?)),
            Err(reason) => Ok(Err(reason)),
        }
    }

    async fn write_data(
        &mut self,
        container: Resource<OpenContainer>,
        name: String,
        data: Resource<OutgoingValue>,
    ) -> HostResult<()> {
        let (open, deadline) = (self.resolve_container_resource(&container)?, self.object_stream_deadline());
        let value = self.resource_table().get_mut(&data)?;
        Ok(validate_object_name(&name).and_then(|()| value.start_upload(&open.container, name, deadline)))
    }

    async fn list_objects(
        &mut self,
        container: Resource<OpenContainer>,
    ) -> HostResult<Resource<ObjectListing>> {
        let (open, deadline) = (self.resolve_container_resource(&container)?, self.object_stream_deadline());
        let description = format!("the container {}", open.name);
        Ok(Ok(self.resource_table().push(ObjectListing {
            label_for_errors: description,
            names: open.container.list(),
            deadline,
        })?))
    }

    async fn delete_object(&mut self, container: Resource<OpenContainer>, name: String) -> HostResult<()> {
        Ok(self
            .resolve_container_resource(&container)?
            .delete_objects_by_name(outbound_timeout(self), vec![name])
            .await)
    }

    async fn delete_objects(
        &mut self,
        container: Resource<OpenContainer>,
        names: Vec<String>,
    ) -> HostResult<()> {
        Ok(self
            .resolve_container_resource(&container)?
            .delete_objects_by_name(outbound_timeout(self), names)
            .await)
    }

    async fn has_object(&mut self, container: Resource<OpenContainer>, name: String) -> HostResult<bool> {
        let info =
            self.resolve_container_resource(&container)?.object_info(outbound_timeout(self), &name).await;
        Ok(info.map(|info| info.is_some()))
    }

    async fn object_info(
        &mut self,
        container: Resource<OpenContainer>,
        name: String,
    ) -> HostResult<types::ObjectMetadata> {
        let open = self.resolve_container_resource(&container)?;
        let info = open.object_info(outbound_timeout(self), &name).await;
        let info = info.and_then(|info| info.ok_or_else(|| open.not_found_error(&name)));
        Ok(info.map(|ObjectInfo { size_bytes, written }| types::ObjectMetadata {
            name,
            container: open.name,
            created_at: written.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_secs()),
            size: size_bytes,
        }))
    }

    async fn clear(&mut self, container: Resource<OpenContainer>) -> HostResult<()> {
        let (open, deadline) =
            (self.resolve_container_resource(&container)?, Instant::now() + outbound_timeout(self));
        let description = format!("the container {}", open.name);
        let mut listing =
            ObjectListing { label_for_errors: description, names: open.container.list(), deadline };
        loop {
            let (names, is_last) = match listing.next_names(limit::DELETED_AT_ONCE_MAX).await {
                Ok(listed) => listed,
                Err(reason) => return Ok(Err(reason)),
            };
            let remaining = deadline.saturating_duration_since(Instant::now());
            let deleted = open.delete_objects_by_name(remaining, names).await;
            if is_last || deleted.is_err() {
                return Ok(deleted);
            }
        }
    }

    async fn drop(&mut self, container: Resource<OpenContainer>) -> Result<()> {
        self.resource_table().delete(container)?;
        Ok(())
    }
}

impl container::HostStreamObjectNames for InstanceState {
    async fn read_stream_object_names(
        &mut self,
        names: Resource<ObjectListing>,
        len: u64,
    ) -> HostResult<(Vec<String>, bool)> {
        Ok(self.resource_table().get_mut(&names)?.next_names(len).await)
    }

    async fn skip_stream_object_names(
        &mut self,
        names: Resource<ObjectListing>,
        num: u64,
    ) -> HostResult<(u64, bool)> {
        let listing = self.resource_table().get_mut(&names)?;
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

    async fn drop(&mut self, names: Resource<ObjectListing>) -> Result<()> {
        self.resource_table().delete(names)?;
        Ok(())
    }
}

impl types::Host for InstanceState {}

impl types::HostOutgoingValue for InstanceState {
    async fn new_outgoing_value(&mut self) -> Result<Resource<OutgoingValue>> {
        let value = OutgoingValue::new(self.upload_budget());
        Ok(self.resource_table().push(value)?)
    }

    async fn outgoing_value_write_body(
        &mut self,
        value: Resource<OutgoingValue>,
    ) -> Result<std::result::Result<Resource<DynOutputStream>, ()>> {
        let Some(writer) = self.resource_table().get_mut(&value)?.take_writer() else { return Ok(Err(())) };
        let writer: DynOutputStream = Box::new(writer);
        Ok(Ok(self.resource_table().push_child(writer, &value)?))
    }

    async fn finish(&mut self, value: Resource<OutgoingValue>) -> HostResult<()> {
        let value = self.resource_table().delete(value)?;
        Ok(value.finish(outbound_timeout(self)).await)
    }

    async fn drop(&mut self, value: Resource<OutgoingValue>) -> Result<()> {
        if self.resource_table().delete(value)?.has_unfinished_upload() {
            let reason =
                "an object was not written: the guest dropped its outgoing value without calling `finish`";
            self.service().logs.log_host_message(reason.to_owned());
        }
        Ok(())
    }
}

impl types::HostIncomingValue for InstanceState {
    async fn incoming_value_consume_sync(&mut self, value: Resource<IncomingObject>) -> HostResult<Vec<u8>> {
        Ok(self.resource_table().delete(value)?.read_all().await)
    }

    async fn incoming_value_consume_async(
        &mut self,
        value: Resource<IncomingObject>,
    ) -> HostResult<Resource<DynInputStream>> {
        let reader: DynInputStream = Box::new(self.resource_table().delete(value)?.into_reader());
        Ok(Ok(self.resource_table().push(reader)?))
    }

    async fn size(&mut self, value: Resource<IncomingObject>) -> Result<u64> {
        Ok(self.resource_table().get(&value)?.object.size_bytes)
    }

    async fn drop(&mut self, value: Resource<IncomingObject>) -> Result<()> {
        self.resource_table().delete(value)?;
        Ok(())
    }
}
