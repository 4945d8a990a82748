//! Imports that are linked to other workloads. The arguments of each call are encoded ([`codec`]) and sent
//! out of the guest, and the response is decoded as the call's result.

use crate::codec;
use crate::component::wit;
use crate::instance::state::{InstanceState, outbound_timeout};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use wasmtime::component::types::{ComponentFunc, ComponentInstance, ComponentItem};
use wasmtime::component::{Component, Linker, LinkerInstance, Type, Val};
use wasmtime::{Engine, Error, Result};

/// Minimum time that must remain before the deadline for a call to a linked workload to be attempted.
const LINKED_CALL_TIMEOUT_MIN: Duration = Duration::from_millis(1);

/// A future for the result of a call to a linked workload: the encoded results, or an error message.
pub type Answered = Pin<Box<dyn Future<Output = std::result::Result<Vec<u8>, String>> + Send>>;

/// A handler for a guest's calls to an imported interface that is linked to another workload.
pub trait Answer: Send + Sync {
    /// Calls a function with encoded parameters. `function` is the full name without the interface version.
    /// The caller waits at most `within`.
    fn call(&self, function: String, params: Vec<u8>, within: Duration) -> Answered;
}

/// An interface that a component imports, and the handler for its calls.
#[derive(Clone)]
pub struct Link {
    /// The import's name in the component, with or without its version.
    pub import: String,
    /// The handler for calls to the interface.
    pub answer: Arc<dyn Answer>,
}

impl Link {
    /// Returns whether this link applies to `import`.
    fn matches_import(&self, import: &str) -> bool {
        self.import == import || strip_version(import) == self.import
    }
}

fn strip_version(interface: &str) -> &str {
    interface.split('@').next().unwrap_or(interface)
}

/// Returns the link for `import`, if there is one.
pub(crate) fn find_link<'l>(links: &'l [Link], import: &str) -> Option<&'l Link> {
    links.iter().find(|link| link.matches_import(import))
}

/// Returns a copy of the `granted` linker, extended with the component's linked imports.
pub(crate) fn linker_with_linked_imports(
    granted: &Linker<InstanceState>,
    component: &Component,
    engine: &Engine,
    links: &[Link],
) -> Result<Linker<InstanceState>> {
    let mut linker = granted.clone();
    // A link overrides the host's implementation of the same interface.
    linker.allow_shadowing(true);
    for (import, item) in component.component_type().imports(engine) {
        let Some(link) = find_link(links, import) else { continue };
        let ComponentItem::ComponentInstance(interface) = item.ty else {
            return Err(Error::msg(format!(
                "{import} is not an interface, so it cannot be linked to a workload"
            )));
        };
        link_interface(&mut linker.instance(import)?, import, &interface, engine, link)?;
    }
    Ok(linker)
}

fn link_interface(
    linker: &mut LinkerInstance<'_, InstanceState>,
    import: &str,
    interface: &ComponentInstance,
    engine: &Engine,
    link: &Link,
) -> Result<()> {
    for (name, item) in interface.exports(engine) {
        let function = format!("{}.{name}", strip_version(import));
        let ty = match item.ty {
            ComponentItem::ComponentFunc(ty) => ty,
            ComponentItem::Type(_) => continue,
            _ => return Err(Error::msg(format!("{function} cannot be called over a link"))),
        };
        if !ty.params().map(|(_, ty)| ty).chain(ty.results()).all(|ty| wit::is_serializable(&ty)) {
            return Err(Error::msg(format!(
                "{function} passes a resource or stream, which cannot be sent over a link"
            )));
        }
        let handler = Arc::clone(&link.answer);
        if ty.async_() {
            // The guest's other tasks keep running during the call.
            let handler = Arc::new(TaskSpawningHandler(handler));
            linker.func_new_concurrent(name, move |store, ty, params, results| {
                let (handler, function) = (Arc::clone(&handler), function.clone());
                let timeout = store.with(|mut store| outbound_timeout(store.get()));
                Box::pin(async move {
                    call_linked_function(&*handler, function, &ty, params, results, timeout).await
                })
            })?;
        } else {
            linker.func_new_async(name, move |store, ty, params, results| {
                let (handler, function) = (Arc::clone(&handler), function.clone());
                let timeout = outbound_timeout(store.data());
                Box::new(async move {
                    call_linked_function(&*handler, function, &ty, params, results, timeout).await
                })
            })?;
        }
    }
    Ok(())
}

/// A wrapper that runs each call to a linked workload in a separate task. An async import is polled inside
/// its guest's event loop, and the callee may be another guest. Without the separate task the two event loops
/// would be nested, which makes wasmtime panic.
struct TaskSpawningHandler(Arc<dyn Answer>);

impl Answer for TaskSpawningHandler {
    fn call(&self, function: String, params: Vec<u8>, within: Duration) -> Answered {
        let answer = Arc::clone(&self.0);
        Box::pin(async move {
            // Dropping this future aborts the task.
            let mut tasks = JoinSet::new();
            tasks.spawn(async move { answer.call(function, params, within).await });
            match tasks.join_next().await {
                Some(Ok(answer)) => answer,
                Some(Err(error)) => Err(error.to_string()),
                None => Err("the call was not started".to_owned()),
            }
        })
    }
}

async fn call_linked_function(
    handler: &dyn Answer,
    function: String,
    ty: &ComponentFunc,
    params: &[Val],
    results: &mut [Val],
    timeout: Duration,
) -> Result<()> {
    let mut bytes = Vec::new();
    for (value, (_, ty)) in params.iter().zip(ty.params()) {
        codec::encode(value, &ty, &mut bytes)?;
    }
    let types: Vec<Type> = ty.results().collect();
    let response = if timeout < LINKED_CALL_TIMEOUT_MIN {
        Err("no time is left before the deadline".to_owned())
    } else {
        handler.call(function.clone(), bytes, timeout).await
    };
    match response {
        Ok(bytes) => {
            let values = codec::decode(&bytes, &types)?;
            results.iter_mut().zip(values).for_each(|(result, value)| *result = value);
            Ok(())
        }
        Err(reason) => {
            let reason = format!("the call to {function} failed: {reason}");
            match (&types[..], results) {
                // A function that returns `result<_, string>` receives the error. Any other function traps.
                ([Type::Result(ty)], [result]) if ty.err() == Some(Type::String) => {
                    *result = Val::Result(Err(Some(Box::new(Val::String(reason)))));
                    Ok(())
                }
                _ => Err(Error::msg(reason)),
            }
        }
    }
}
