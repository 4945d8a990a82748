//! Stores and containers that the replicas of a workload share: asked for through the node, and kept by voters of the
//! mesh.

use super::actor::{Inbox, Message};
use super::handle::NodeHandle;
use super::objects::MeshContainer;
use crate::api::types::StoresView;
use crate::state_dir::random_bytes;
use futures::FutureExt;
use orbweave_core::Node;
use orbweave_core::migration::{Member, Writers};
use orbweave_core::register::{StoreOperation, StoreOutcome, StoreRequest};
use orbweave_model::WorkloadName;
use orbweave_providers::{Cursors, MeshStores, Peers};
use orbweave_wasm::{Container, KeyPage, Later, Store};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;
use tokio::sync::oneshot;

/// Those of all workloads.
#[derive(Clone)]
pub struct SharedStores {
    inbox: Inbox,
    /// The node, once it runs.
    handle: Arc<OnceLock<NodeHandle>>,
}

impl SharedStores {
    /// Asked for through this inbox.
    pub fn new(inbox: Inbox) -> Self {
        Self { inbox, handle: Arc::default() }
    }

    /// The node runs.
    pub fn begin(&self, handle: NodeHandle) {
        let _ = self.handle.set(handle);
    }

    fn ask<T: Send + 'static>(&self, question: impl FnOnce(&Node) -> Option<T> + Send + 'static) -> Later<T> {
        let handle = self.handle.get().cloned();
        async move { handle?.ask(question).await? }
            .map(|answer| answer.ok_or("the node is stopping".into()))
            .boxed()
    }
}

impl Peers for SharedStores {
    fn me(&self) -> Later<Member> {
        self.ask(|node| {
            let (life, name) = (u64::from_le_bytes(random_bytes().ok()?), node.name(node.id()));
            Some(Member { node: node.id(), life, name, zone: node.zone().to_owned(), is_ready: false })
        })
    }

    fn writers(&self, workload: &str) -> Later<Writers> {
        let workload = workload.parse().ok();
        self.ask(move |node| Some(node.writers(&workload?)))
    }
}

impl MeshStores for SharedStores {
    fn open(&self, workload: &str, store: &str) -> Option<Arc<dyn Store>> {
        Some(Arc::new(SharedStore::new(&self.inbox, workload.parse().ok()?, store.to_owned())))
    }

    fn container(&self, workload: &str, container: &str) -> Option<Arc<dyn Container>> {
        let container = container.to_owned();
        Some(Arc::new(MeshContainer::new(&self.inbox, &self.handle, (workload.parse().ok()?, container))))
    }
}

/// One store.
pub struct SharedStore {
    inbox: Inbox,
    workload: WorkloadName,
    store: String,
    pages: Arc<Mutex<Cursors<String>>>,
}

impl SharedStore {
    /// A workload's store of this name.
    pub fn new(inbox: &Inbox, workload: WorkloadName, store: String) -> Self {
        Self { inbox: inbox.clone(), workload, store, pages: Arc::default() }
    }

    /// Asks something, and reads the outcome, which is none where it answers something else.
    pub fn ask<T: Send + 'static>(
        &self,
        operation: StoreOperation,
        within: Duration,
        read: impl FnOnce(StoreOutcome) -> Option<T> + Send + 'static,
    ) -> Later<T> {
        let (workload, store) = (self.workload.clone(), self.store.clone());
        let request = Box::new(StoreRequest { workload, store, operation, within });
        let inbox = self.inbox.clone();
        async move {
            let (answer, answered) = oneshot::channel();
            let gone = || "the node is stopping".to_owned();
            inbox.send(Message::Store(request, answer)).await.map_err(|_| gone())?;
            let outcome = answered.await.map_err(|_| gone())??;
            read(outcome).ok_or_else(|| "the answer to something else".to_owned())
        }
        .boxed()
    }
}

impl Store for SharedStore {
    fn get(&self, keys: Vec<String>, within: Duration) -> Later<Vec<Option<Vec<u8>>>> {
        self.ask(StoreOperation::Get(keys), within, |outcome| match outcome {
            StoreOutcome::Values(values) => Some(values),
            _ => None,
        })
    }

    fn set(&self, changes: Vec<(String, Option<Vec<u8>>)>, within: Duration) -> Later<()> {
        self.ask(StoreOperation::Set(changes), within, |outcome| {
            (outcome == StoreOutcome::Done).then_some(())
        })
    }

    fn add(&self, key: String, delta: i64, within: Duration) -> Later<i64> {
        self.ask(StoreOperation::Add(key, delta), within, |outcome| match outcome {
            StoreOutcome::Number(number) => Some(number),
            _ => None,
        })
    }

    fn swap(&self, key: String, was: Option<Vec<u8>>, value: Vec<u8>, within: Duration) -> Later<bool> {
        self.ask(StoreOperation::Swap(key, was, value), within, |outcome| match outcome {
            StoreOutcome::Swapped(is_swapped) => Some(is_swapped),
            _ => None,
        })
    }

    fn keys(&self, from: Option<u64>, within: Duration) -> Later<KeyPage> {
        let pages = Arc::clone(&self.pages);
        let after = from.map(|page| pages.lock().unwrap_or_else(PoisonError::into_inner).take(page));
        let after = match after.transpose() {
            Ok(after) => after,
            Err(why) => return std::future::ready(Err(why)).boxed(),
        };
        self.ask(StoreOperation::Keys(after), within, move |outcome| {
            let StoreOutcome::Keys(keys, next) = outcome else { return None };
            let keep = |last| pages.lock().unwrap_or_else(PoisonError::into_inner).keep(last);
            let next = next.map(keep);
            Some((keys, next))
        })
    }
}

/// Who keeps the shared stores of a workload, and how much they hold where this node does.
pub fn view(node: &Node, name: &WorkloadName) -> Option<StoresView> {
    let voters = node.store_voters(name)?;
    let before = if node.is_lent_as_said(name) { Vec::new() } else { voters.voters.clone() };
    let size = node.store_size(name);
    Some(StoresView {
        voters: voters.lenders().to_vec(),
        before,
        keys: size.map(|(keys, _)| keys as u64),
        bytes: size.map(|(_, bytes)| bytes),
    })
}
