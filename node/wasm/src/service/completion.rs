//! How the instance behind a response ended, for whoever still reads what it wrote.

use crate::error::CallError;
use crate::instance::shared::Shared;
use crate::instance::state::{self, State};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use wasmtime::Store;
use wasmtime::component::ResourceTable;
use wasmtime_wasi::I32Exit;
use wasmtime_wasi_http::p2::body::HyperOutgoingBody;

/// Shared by an instance and the reader of its response.
pub(crate) struct Ending {
    service: Arc<Shared>,
    failure: OnceLock<CallError>,
    /// The guest's ends of its streams, where it ended badly.
    streams: Mutex<Option<ResourceTable>>,
    /// The reading end of a response that is whole, for as long as its guest goes on.
    reader: Mutex<Option<HyperOutgoingBody>>,
}

impl Ending {
    pub(crate) fn new(service: &Arc<Shared>) -> Self {
        Self {
            service: Arc::clone(service),
            failure: OnceLock::new(),
            streams: Mutex::default(),
            reader: Mutex::default(),
        }
    }

    /// Keeps the first reason, and tells the service's log.
    pub(crate) fn failed(&self, why: CallError) {
        if self.failure.set(why.clone()).is_ok() {
            self.service.note(&why);
        }
    }

    /// Why the guest failed; in these words where it has no reason of its own.
    pub(crate) fn failure(&self, otherwise: &str) -> CallError {
        if self.failure.get().is_none() {
            self.failed(CallError::Trapped(otherwise.to_owned()));
        }
        self.failure.get().cloned().unwrap_or_else(|| CallError::Trapped(otherwise.to_owned()))
    }

    pub(crate) fn keep_reader(&self, reader: Option<HyperOutgoingBody>) {
        *self.reader.lock().unwrap_or_else(PoisonError::into_inner) = reader;
    }
}

/// A guest's instance. Dropped before it ended well, it leaves its streams open: the end of a
/// body that goes with its store cannot be told from one that was finished.
pub(crate) struct Instance {
    pub(crate) store: Store<State>,
    ending: Arc<Ending>,
    ended_well: bool,
}

impl Instance {
    pub(crate) fn new(store: Store<State>, ending: Arc<Ending>) -> Self {
        Self { store, ending, ended_well: false }
    }

    /// Its call is over. One that answered may also end by a successful exit.
    pub(crate) fn ended(mut self, result: wasmtime::Result<()>, answered: bool) {
        match result {
            Ok(()) => self.ended_well = true,
            Err(error) if answered && matches!(error.downcast_ref(), Some(I32Exit(0))) => {
                self.ended_well = true;
            }
            Err(error) => self.ending.failed(state::classify(self.store.data(), &error)),
        }
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        if !self.ended_well {
            let streams = std::mem::take(self.store.data_mut().resources());
            *self.ending.streams.lock().unwrap_or_else(PoisonError::into_inner) = Some(streams);
        }
    }
}
