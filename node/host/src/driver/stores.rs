//! Connects the store drivers of `orbweave-store`, and provider migrations, to the node's task.

use super::actor::{ActorInput, Inbox, wall_now};
use crate::state_dir::random_bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use orbweave_core::Node;
use orbweave_core::durability::StoreError;
use orbweave_core::migration::{Member, Writers};
use orbweave_core::register::StoreOutcome;
use orbweave_model::{UploadId, Wall};
use orbweave_providers::Peers;
use orbweave_store::{Host, Operation, Question};
use orbweave_wasm::Later;
use tokio::sync::oneshot;

const STOPPING: &str = "the node is stopping";

/// The node, reached through its inbox.
#[derive(Clone)]
pub struct StoreHost(pub Inbox);

impl Host for StoreHost {
    fn inspect(&self, question: Question) -> BoxFuture<'_, ()> {
        self.0.send(ActorInput::Ask(question)).map(drop).boxed()
    }

    fn operate(&self, operation: Operation) -> BoxFuture<'_, Result<StoreOutcome, StoreError>> {
        async move {
            let (answer, answered) = oneshot::channel();
            let sent = self.0.send(ActorInput::Store(Box::new(operation), answer)).await;
            sent.map_err(|_| StoreError::NotApplied(STOPPING.to_owned()))?;
            answered.await.map_err(|_| StoreError::Indeterminate(STOPPING.to_owned()))?
        }
        .boxed()
    }

    fn wall(&self) -> Wall {
        wall_now()
    }

    fn upload_id(&self) -> std::io::Result<UploadId> {
        random_bytes().map(UploadId)
    }
}

impl StoreHost {
    fn ask<T: Send + 'static>(&self, question: impl FnOnce(&Node) -> Option<T> + Send + 'static) -> Later<T> {
        let host = self.clone();
        async move {
            let (answer, answered) = oneshot::channel();
            host.inspect(Box::new(move |node| drop(answer.send(question(node))))).await;
            answered.await.ok().flatten().ok_or_else(|| STOPPING.to_owned())
        }
        .boxed()
    }
}

impl Peers for StoreHost {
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
