//! Imports that are linked to other workloads or to plugins. The arguments of each call are encoded ([`codec`])
//! and sent out of the guest, and the response is decoded as the call's result.

use crate::codec;
use crate::component::wit;
use crate::instance::state::{InstanceState, outbound_timeout};
use crate::trace::Traced;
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
/// The case of an error type that reports a failed call.
const UNAVAILABLE_CASE: &str = "unavailable";

/// A future for the result of a call to a linked workload: the encoded results, or an error message.
pub type Answered = Pin<Box<dyn Future<Output = std::result::Result<Vec<u8>, String>> + Send>>;

/// A handler for a guest's calls to an imported interface that is linked to another workload.
pub trait Answer: Send + Sync {
    /// Calls a function with encoded parameters. `function` is the full name without the interface version.
    /// The caller waits at most `within`.
    fn call(&self, function: String, params: Vec<u8>, within: Duration) -> Answered;

    /// Like [`Answer::call`], for handlers that need more than the function's name.
    #[doc(hidden)]
    fn call_import(&self, function: Arc<ImportedFunction>, params: Vec<u8>, within: Duration) -> Answered {
        self.call(function.full_name(), params, within)
    }
}

/// A function of a linked interface.
#[doc(hidden)]
#[derive(Debug, Clone)]
pub struct ImportedFunction {
    /// The interface's name as the component imports it, including any version.
    pub import: String,
    /// The function's name within the interface.
    pub name: String,
    /// Whether the function returns a value.
    pub has_results: bool,
}

impl ImportedFunction {
    fn full_name(&self) -> String {
        format!("{}.{}", strip_version(&self.import), self.name)
    }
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
                "{function} passes a resource or stream, which cannot be sent over a link or to a plugin"
            )));
        }
        let (handler, has_results) = (Arc::clone(&link.answer), ty.results().len() > 0);
        let function =
            Arc::new(ImportedFunction { import: import.to_owned(), name: name.to_owned(), has_results });
        if ty.async_() {
            // The guest's other tasks keep running during the call.
            linker.func_new_concurrent(name, move |store, ty, params, results| {
                let (handler, function) = (Arc::clone(&handler), function.clone());
                let timeout = store.with(|mut store| outbound_timeout(store.get()));
                Box::pin(async move {
                    let send = |bytes| call_in_task(handler, Arc::clone(&function), bytes, timeout);
                    call_linked_function(send, &function, &ty, params, results, timeout).await
                })
            })?;
        } else {
            linker.func_new_async(name, move |store, ty, params, results| {
                let (handler, function) = (Arc::clone(&handler), function.clone());
                let timeout = outbound_timeout(store.data());
                Box::new(async move {
                    let send = |bytes| handler.call_import(Arc::clone(&function), bytes, timeout);
                    call_linked_function(send, &function, &ty, params, results, timeout).await
                })
            })?;
        }
    }
    Ok(())
}

/// Runs a call in a separate task. An async import is polled inside its guest's event loop, and the callee may be
/// another guest. Without the separate task the two event loops would be nested, which makes wasmtime panic.
fn call_in_task(
    handler: Arc<dyn Answer>,
    function: Arc<ImportedFunction>,
    params: Vec<u8>,
    within: Duration,
) -> Answered {
    Box::pin(async move {
        // Dropping this future aborts the task.
        let mut tasks = JoinSet::new();
        let call = Box::pin(async move { handler.call_import(function, params, within).await });
        tasks.spawn(Traced::inherit(call));
        match tasks.join_next().await {
            Some(Ok(answer)) => answer,
            Some(Err(error)) => Err(error.to_string()),
            None => Err("the call was not started".to_owned()),
        }
    })
}

async fn call_linked_function(
    send: impl FnOnce(Vec<u8>) -> Answered,
    function: &ImportedFunction,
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
        send(bytes).await
    };
    let decode = |bytes: Vec<u8>| {
        codec::decode(&bytes, &types).map_err(|error| format!("cannot decode the response: {error}"))
    };
    let values = response.and_then(decode).or_else(|reason| {
        let reason = format!("{}{} failed: {reason}", crate::LINK_FAILURE_PREFIX, function.full_name());
        failure_value(&types, &reason).map(|value| vec![value]).ok_or_else(|| Error::msg(reason))
    })?;
    results.iter_mut().zip(values).for_each(|(result, value)| *result = value);
    Ok(())
}

/// Returns the result with which a function reports a failed call, or `None` if it has none and must trap. That is
/// the error of a `result`, if the error is a string or has the case [`UNAVAILABLE_CASE`].
fn failure_value(results: &[Type], reason: &str) -> Option<Val> {
    let [Type::Result(result)] = results else { return None };
    let reason = Val::String(reason.to_owned());
    let error = match result.err()? {
        Type::String => reason,
        Type::Enum(cases) => Val::Enum(cases.names().find(|name| *name == UNAVAILABLE_CASE)?.to_owned()),
        Type::Variant(variant) => {
            let payload = match variant.cases().find(|case| case.name == UNAVAILABLE_CASE)?.ty {
                None => None,
                Some(Type::String) => Some(Box::new(reason)),
                Some(_) => return None,
            };
            Val::Variant(UNAVAILABLE_CASE.to_owned(), payload)
        }
        _ => return None,
    };
    Some(Val::Result(Err(Some(Box::new(error)))))
}
