//! Imports that somebody else answers: each call of one leaves the guest as encoded values
//! ([`codec`]) and comes back as its result.

use crate::codec;
use crate::component::wit;
use crate::instance::state::{State, patience};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use wasmtime::component::types::{ComponentFunc, ComponentInstance, ComponentItem};
use wasmtime::component::{Component, Linker, LinkerInstance, Type, Val};
use wasmtime::{Engine, Error, Result};

/// With less time than this nobody is asked.
const WITHIN_MIN: Duration = Duration::from_millis(1);

/// An answer on its way: encoded results, or why there are none, in words.
pub type Answered = Pin<Box<dyn Future<Output = std::result::Result<Vec<u8>, String>> + Send>>;

/// Answers the functions of an interface.
pub trait Answer: Send + Sync {
    /// Calls a function by its full name, without the version of its interface, with encoded
    /// parameters. Whoever asks waits no longer than `within`.
    fn call(&self, function: String, params: Vec<u8>, within: Duration) -> Answered;
}

/// An interface that a component imports, and who answers it.
#[derive(Clone)]
pub struct Link {
    /// The interface as the component names it, with or without its version.
    pub import: String,
    /// Who answers.
    pub answer: Arc<dyn Answer>,
}

impl Link {
    /// Whether it is for this import.
    fn is_for(&self, import: &str) -> bool {
        self.import == import || unversioned(import) == self.import
    }
}

fn unversioned(interface: &str) -> &str {
    interface.split('@').next().unwrap_or(interface)
}

/// The link for an import, if there is one.
pub(crate) fn of<'l>(links: &'l [Link], import: &str) -> Option<&'l Link> {
    links.iter().find(|link| link.is_for(import))
}

/// What the host grants, and beside it what these links answer of a component's imports.
pub(crate) fn linker(
    granted: &Linker<State>,
    component: &Component,
    engine: &Engine,
    links: &[Link],
) -> Result<Linker<State>> {
    let mut linker = granted.clone();
    // A link answers also what the host would.
    linker.allow_shadowing(true);
    for (import, item) in component.component_type().imports(engine) {
        let Some(link) = of(links, import) else { continue };
        let ComponentItem::ComponentInstance(interface) = item.ty else {
            return Err(Error::msg(format!("{import} is no interface, and cannot be linked to a workload")));
        };
        bind(&mut linker.instance(import)?, import, &interface, engine, link)?;
    }
    Ok(linker)
}

fn bind(
    linker: &mut LinkerInstance<'_, State>,
    import: &str,
    interface: &ComponentInstance,
    engine: &Engine,
    link: &Link,
) -> Result<()> {
    for (name, item) in interface.exports(engine) {
        let function = format!("{}.{name}", unversioned(import));
        let ty = match item.ty {
            ComponentItem::ComponentFunc(ty) => ty,
            ComponentItem::Type(_) => continue,
            _ => return Err(Error::msg(format!("{function} cannot leave its node"))),
        };
        if !ty.params().map(|(_, ty)| ty).chain(ty.results()).all(|ty| wit::is_plain(&ty)) {
            return Err(Error::msg(format!(
                "{function} passes a resource or stream, which stays on its node"
            )));
        }
        let answer = Arc::clone(&link.answer);
        if ty.async_() {
            // The guest's other tasks go on meanwhile.
            let answer = Arc::new(Apart(answer));
            linker.func_new_concurrent(name, move |store, ty, params, results| {
                let (answer, function) = (Arc::clone(&answer), function.clone());
                let within = store.with(|mut store| patience(store.get()));
                Box::pin(async move { call(&*answer, function, &ty, params, results, within).await })
            })?;
        } else {
            linker.func_new_async(name, move |store, ty, params, results| {
                let (answer, function) = (Arc::clone(&answer), function.clone());
                let within = patience(store.data());
                Box::new(async move { call(&*answer, function, &ty, params, results, within).await })
            })?;
        }
    }
    Ok(())
}

/// Answers in a task of its own. An async function is polled within the event loop of its guest,
/// and an answer may come from another guest: wasmtime panics where one loop runs within another.
struct Apart(Arc<dyn Answer>);

impl Answer for Apart {
    fn call(&self, function: String, params: Vec<u8>, within: Duration) -> Answered {
        let answer = Arc::clone(&self.0);
        Box::pin(async move {
            // Whoever stops waiting ends the task.
            let mut asked = JoinSet::new();
            asked.spawn(async move { answer.call(function, params, within).await });
            match asked.join_next().await {
                Some(Ok(answer)) => answer,
                Some(Err(error)) => Err(error.to_string()),
                None => Err("nobody was asked".to_owned()),
            }
        })
    }
}

async fn call(
    answer: &dyn Answer,
    function: String,
    ty: &ComponentFunc,
    params: &[Val],
    results: &mut [Val],
    within: Duration,
) -> Result<()> {
    let mut bytes = Vec::new();
    for (value, (_, ty)) in params.iter().zip(ty.params()) {
        codec::encode(value, &ty, &mut bytes)?;
    }
    let types: Vec<Type> = ty.results().collect();
    let answered = if within < WITHIN_MIN {
        Err("no time is left for it".to_owned())
    } else {
        answer.call(function.clone(), bytes, within).await
    };
    match answered {
        Ok(bytes) => {
            let values = codec::decode(&bytes, &types)?;
            results.iter_mut().zip(values).for_each(|(result, value)| *result = value);
            Ok(())
        }
        Err(why) => {
            let why = format!("{function} gave no answer: {why}");
            match (&types[..], results) {
                // An interface that has words for errors is told; any other call ends here.
                ([Type::Result(ty)], [result]) if ty.err() == Some(Type::String) => {
                    *result = Val::Result(Err(Some(Box::new(Val::String(why)))));
                    Ok(())
                }
                _ => Err(Error::msg(why)),
            }
        }
    }
}
