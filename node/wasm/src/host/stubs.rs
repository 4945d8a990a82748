//! Links the imports that nothing serves to stubs, which trap with the import's name when called.

use crate::instance::state::InstanceState;
use std::collections::BTreeSet;
use wasmtime::component::types::ComponentItem;
use wasmtime::component::{Component, Linker, LinkerInstance, ResourceType};
use wasmtime::{Engine, Error, Result};

/// The host type of all resources of stubs. No function creates a value of it.
struct StubResource;

/// Defines a stub for each of the component's imports that `names` lists.
pub(crate) fn link_stubs(
    linker: &mut Linker<InstanceState>,
    component: &Component,
    engine: &Engine,
    names: &BTreeSet<String>,
) -> Result<()> {
    linker.allow_shadowing(true);
    // An interface also exports the resources that it uses from earlier imports. Those keep their type.
    let mut resources = Vec::new();
    let mut is_definition = |item: &ComponentItem| match item {
        ComponentItem::Resource(ty) if resources.contains(ty) => false,
        ComponentItem::Resource(ty) => {
            resources.push(*ty);
            true
        }
        _ => true,
    };
    for (import, item) in component.component_type().imports(engine) {
        let is_stub = names.contains(import);
        let ComponentItem::ComponentInstance(interface) = &item.ty else {
            if is_definition(&item.ty) && is_stub {
                define_stub(&mut linker.root(), import, import, &item.ty)?;
            }
            continue;
        };
        let mut stub = if is_stub { Some(linker.instance(import)?) } else { None };
        for (name, item) in interface.exports(engine) {
            if let (true, Some(stub)) = (is_definition(&item.ty), &mut stub) {
                define_stub(stub, name, &format!("{import}#{name}"), &item.ty)?;
            }
        }
    }
    Ok(())
}

fn define_stub(
    linker: &mut LinkerInstance<'_, InstanceState>,
    name: &str,
    full_name: &str,
    item: &ComponentItem,
) -> Result<()> {
    let message = format!(
        "the component called {full_name}, which nodes do not serve and `stubUnknownImports` replaced with a \
         stub: link or compose an implementation, or remove the call"
    );
    match item {
        ComponentItem::ComponentFunc(ty) if ty.async_() => linker
            .func_new_concurrent(name, move |_, _, _, _| {
                Box::pin(std::future::ready(Err(Error::msg(message.clone()))))
            }),
        ComponentItem::ComponentFunc(_) => {
            linker.func_new(name, move |_, _, _, _| Err(Error::msg(message.clone())))
        }
        ComponentItem::Resource(_) => {
            linker.resource(name, ResourceType::host::<StubResource>(), |_, _| Ok(()))
        }
        ComponentItem::Type(_) => Ok(()),
        _ => Err(Error::msg(format!("{full_name} is not a function or a resource, so it cannot be a stub"))),
    }
}
