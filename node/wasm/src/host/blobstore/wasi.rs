//! `wasi:blobstore@0.2.0-draft`.

use super::incoming::{Incoming, LATE, Listing};
use super::outgoing::Outgoing;
use crate::instance::state::{State, patience};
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

/// A container that a guest has open.
pub struct Open {
    name: String,
    container: Arc<dyn Container>,
}

type Outcome<T> = std::result::Result<T, String>;
/// An answer of the interface, whose errors are in words.
type Answer<T> = Result<Outcome<T>>;

/// Links the interfaces. Whether a component may import them is judged before.
pub(crate) fn add_to_linker(linker: &mut Linker<State>) -> Result<()> {
    types::add_to_linker::<State, HasSelf<State>>(linker, |state| state)?;
    container::add_to_linker::<State, HasSelf<State>>(linker, |state| state)?;
    blobstore::add_to_linker::<State, HasSelf<State>>(linker, |state| state)
}

impl Open {
    /// Asks for something, and says of which container an error is.
    async fn ask<T>(&self, within: Duration, answer: impl Future<Output = Outcome<T>>) -> Outcome<T> {
        let answer = timeout(within, answer).await.unwrap_or_else(|_| Err(LATE.to_owned()));
        answer.map_err(|why| format!("the container {}: {why}", self.name))
    }

    async fn object(&self, within: Duration, name: &str, range: Range<u64>) -> Outcome<Object> {
        check(name)?;
        let found = self.ask(within, self.container.get(name.to_owned(), range)).await?;
        found.ok_or_else(|| self.has_no(name))
    }

    async fn info_of(&self, within: Duration, name: &str) -> Outcome<Option<ObjectInfo>> {
        check(name)?;
        self.ask(within, self.container.info(name.to_owned())).await
    }

    async fn delete(&self, within: Duration, names: Vec<String>) -> Outcome<()> {
        names.iter().try_for_each(|name| check(name))?;
        if names.is_empty() {
            return Ok(());
        }
        self.ask(within, self.container.delete(names)).await
    }

    fn has_no(&self, name: &str) -> String {
        format!("the container {} has no object {name:?}", self.name)
    }
}

fn check(name: &str) -> Outcome<()> {
    let most = limit::OBJECT_NAME_BYTES_MAX;
    match name.len() {
        len if (1..=most).contains(&len) => Ok(()),
        len => Err(format!("the name of an object has 1 to {most} bytes, and this one {len}")),
    }
}

impl State {
    fn container(&mut self, name: &str) -> Outcome<Open> {
        let (opened, providers) = self.providers();
        let Some(container) = opened.container(providers, name) else {
            let why = format!("there is no container {name:?}: name it in `uses.blobstore` of the manifest");
            self.service().logs.host(why.clone());
            return Err(why);
        };
        Ok(Open { name: name.to_owned(), container })
    }

    fn open_container(&mut self, name: &str) -> Answer<Resource<Open>> {
        let open = match self.container(name) {
            Ok(open) => open,
            Err(why) => return Ok(Err(why)),
        };
        Ok(Ok(self.resources().push(open)?))
    }

    fn opened(&mut self, container: &Resource<Open>) -> Result<Open> {
        let Open { name, container } = self.resources().get(container)?;
        Ok(Open { name: name.clone(), container: Arc::clone(container) })
    }

    /// The deadline of a stream that begins now. It may go on after the head of a response was sent.
    fn stream_due(&self) -> Instant {
        Instant::now() + self.remaining_in_all() * 3 / 4
    }

    async fn copy(&mut self, from: &types::ObjectId, to: &types::ObjectId) -> Outcome<()> {
        let (source, target) = (self.container(&from.container)?, self.container(&to.container)?);
        check(&to.object)?;
        let (begins, ends) = (patience(self), self.stream_due());
        let object = source.object(begins, &from.object, 0..u64::MAX).await?;
        let left = ends.saturating_duration_since(Instant::now());
        target.ask(left, target.container.put(to.object.clone(), object.chunks)).await
    }
}

impl blobstore::Host for State {
    /// Containers of the manifest always exist.
    async fn create_container(&mut self, name: String) -> Answer<Resource<Open>> {
        self.open_container(&name)
    }

    async fn get_container(&mut self, name: String) -> Answer<Resource<Open>> {
        self.open_container(&name)
    }

    async fn delete_container(&mut self, name: String) -> Answer<()> {
        let delete = |_| Err(format!("the container {name} belongs to the manifest: clear it instead"));
        Ok(self.container(&name).and_then(delete))
    }

    async fn container_exists(&mut self, name: String) -> Answer<bool> {
        let containers = self.service().providers.containers.as_ref();
        Ok(Ok(containers.is_some_and(|containers| containers.open(&name).is_some())))
    }

    async fn copy_object(&mut self, src: types::ObjectId, dest: types::ObjectId) -> Answer<()> {
        Ok(self.copy(&src, &dest).await)
    }

    async fn move_object(&mut self, src: types::ObjectId, dest: types::ObjectId) -> Answer<()> {
        if (&src.container, &src.object) == (&dest.container, &dest.object) {
            return self.copy_object(src, dest).await;
        }
        if let Err(why) = self.copy(&src, &dest).await {
            return Ok(Err(why));
        }
        match self.container(&src.container) {
            Ok(source) => Ok(source.delete(patience(self), vec![src.object]).await),
            Err(why) => Ok(Err(why)),
        }
    }
}

impl container::Host for State {}

impl container::HostContainer for State {
    async fn name(&mut self, container: Resource<Open>) -> Answer<String> {
        Ok(Ok(self.opened(&container)?.name))
    }

    async fn info(&mut self, container: Resource<Open>) -> Answer<types::ContainerMetadata> {
        // The time of its creation is not known.
        Ok(Ok(types::ContainerMetadata { name: self.opened(&container)?.name, created_at: 0 }))
    }

    async fn get_data(
        &mut self,
        container: Resource<Open>,
        name: String,
        start: u64,
        end: u64,
    ) -> Answer<Resource<Incoming>> {
        let (open, due) = (self.opened(&container)?, self.stream_due());
        // The end is inclusive.
        let object = open.object(patience(self), &name, start..end.saturating_add(1)).await;
        let of = format!("the object {name:?} of the container {}", open.name);
        match object {
            Ok(object) => Ok(Ok(self.resources().push(Incoming { of, object, due })?)),
            Err(why) => Ok(Err(why)),
        }
    }

    async fn write_data(
        &mut self,
        container: Resource<Open>,
        name: String,
        data: Resource<Outgoing>,
    ) -> Answer<()> {
        let (open, due) = (self.opened(&container)?, self.stream_due());
        let value = self.resources().get_mut(&data)?;
        Ok(check(&name).and_then(|()| value.write_to(&open.container, name, due)))
    }

    async fn list_objects(&mut self, container: Resource<Open>) -> Answer<Resource<Listing>> {
        let (open, due) = (self.opened(&container)?, self.stream_due());
        let of = format!("the container {}", open.name);
        Ok(Ok(self.resources().push(Listing { of, names: open.container.list(), due })?))
    }

    async fn delete_object(&mut self, container: Resource<Open>, name: String) -> Answer<()> {
        Ok(self.opened(&container)?.delete(patience(self), vec![name]).await)
    }

    async fn delete_objects(&mut self, container: Resource<Open>, names: Vec<String>) -> Answer<()> {
        Ok(self.opened(&container)?.delete(patience(self), names).await)
    }

    async fn has_object(&mut self, container: Resource<Open>, name: String) -> Answer<bool> {
        let info = self.opened(&container)?.info_of(patience(self), &name).await;
        Ok(info.map(|info| info.is_some()))
    }

    async fn object_info(
        &mut self,
        container: Resource<Open>,
        name: String,
    ) -> Answer<types::ObjectMetadata> {
        let open = self.opened(&container)?;
        let info = open.info_of(patience(self), &name).await;
        let info = info.and_then(|info| info.ok_or_else(|| open.has_no(&name)));
        Ok(info.map(|ObjectInfo { size_bytes, written }| types::ObjectMetadata {
            name,
            container: open.name,
            created_at: written.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_secs()),
            size: size_bytes,
        }))
    }

    async fn clear(&mut self, container: Resource<Open>) -> Answer<()> {
        let (open, due) = (self.opened(&container)?, Instant::now() + patience(self));
        let of = format!("the container {}", open.name);
        let mut listing = Listing { of, names: open.container.list(), due };
        loop {
            let (names, is_last) = match listing.next(limit::DELETED_AT_ONCE_MAX).await {
                Ok(listed) => listed,
                Err(why) => return Ok(Err(why)),
            };
            let left = due.saturating_duration_since(Instant::now());
            let deleted = open.delete(left, names).await;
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
    ) -> Answer<(Vec<String>, bool)> {
        Ok(self.resources().get_mut(&names)?.next(len).await)
    }

    async fn skip_stream_object_names(&mut self, names: Resource<Listing>, num: u64) -> Answer<(u64, bool)> {
        let listing = self.resources().get_mut(&names)?;
        let mut skipped = 0;
        while skipped < num {
            match listing.next(num - skipped).await {
                Ok((names, is_last)) => {
                    skipped += names.len() as u64;
                    if is_last {
                        return Ok(Ok((skipped, true)));
                    }
                }
                Err(why) => return Ok(Err(why)),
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
        let Some(writer) = self.resources().get_mut(&value)?.writer() else { return Ok(Err(())) };
        let writer: DynOutputStream = Box::new(writer);
        Ok(Ok(self.resources().push_child(writer, &value)?))
    }

    async fn finish(&mut self, value: Resource<Outgoing>) -> Answer<()> {
        let value = self.resources().delete(value)?;
        Ok(value.finish(patience(self)).await)
    }

    async fn drop(&mut self, value: Resource<Outgoing>) -> Result<()> {
        if self.resources().delete(value)?.is_unfinished() {
            let why = "an object was not written: the value was dropped and not finished";
            self.service().logs.host(why.to_owned());
        }
        Ok(())
    }
}

impl types::HostIncomingValue for State {
    async fn incoming_value_consume_sync(&mut self, value: Resource<Incoming>) -> Answer<Vec<u8>> {
        Ok(self.resources().delete(value)?.whole().await)
    }

    async fn incoming_value_consume_async(
        &mut self,
        value: Resource<Incoming>,
    ) -> Answer<Resource<DynInputStream>> {
        let reader: DynInputStream = Box::new(self.resources().delete(value)?.reader());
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
