//! `wasi:sockets/ip-name-lookup`, which asks the driver in the place of the system's resolver.

use crate::instance::state::{State, patience};
use crate::providers::network::{LookupError, Network};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use wasmtime::Result;
use wasmtime::component::{Accessor, Linker, Resource};
use wasmtime_wasi::p2::bindings::sockets::ip_name_lookup::{self, Host as _, ResolveAddressStream};
use wasmtime_wasi::p2::bindings::sockets::network::{self, Host as _};
use wasmtime_wasi::p3::bindings::sockets::ip_name_lookup::ErrorCode;
use wasmtime_wasi::p3::bindings::sockets::types::IpAddress;
use wasmtime_wasi::sockets::WasiSocketsView;

type Found = std::result::Result<Vec<IpAddr>, LookupError>;

/// Takes the place of functions that were linked before.
pub(super) fn add_to_linker(linker: &mut Linker<State>, concurrent: bool) -> Result<()> {
    let mut lookup = linker.instance("wasi:sockets/ip-name-lookup@0.2.12")?;
    lookup.func_wrap_async(
        "resolve-addresses",
        |mut store, (network, name): (Resource<network::Network>, String)| {
            Box::new(async move {
                let asked = store.data().asked();
                let found = found(asked, name).await;
                Ok((stream(store.data_mut(), network, found)?,))
            })
        },
    )?;
    if concurrent {
        let mut lookup = linker.instance("wasi:sockets/ip-name-lookup@0.3.0")?;
        lookup.func_wrap_concurrent("resolve-addresses", |store: &Accessor<State>, (name,): (String,)| {
            Box::pin(async move {
                let asked = store.with(|mut store| store.get().asked());
                let found = found(asked, name).await.map_err(|error| match error {
                    LookupError::Denied => ErrorCode::PermanentResolverFailure,
                    LookupError::Unknown => ErrorCode::NameUnresolvable,
                    LookupError::Unavailable => ErrorCode::TemporaryResolverFailure,
                });
                Ok((found.map(|found| found.into_iter().map(IpAddress::from).collect::<Vec<_>>()),))
            })
        })?;
    }
    Ok(())
}

impl State {
    /// Who is asked for addresses, and how long that may take.
    fn asked(&self) -> (Option<Arc<dyn Network>>, Duration) {
        (self.service().providers.network.clone(), patience(self))
    }
}

async fn found((network, within): (Option<Arc<dyn Network>>, Duration), name: String) -> Found {
    network.ok_or(LookupError::Denied)?.look_up(name, within).await
}

/// The addresses as 0.2 hands them out. wasmtime makes such a stream of a name alone, for which an
/// address passes: so there is one, the first.
fn stream(
    state: &mut State,
    network: Resource<network::Network>,
    found: Found,
) -> Result<std::result::Result<Resource<ResolveAddressStream>, ip_name_lookup::ErrorCode>> {
    let first = match found.and_then(|found| found.first().copied().ok_or(LookupError::Unknown)) {
        Ok(first) => first,
        Err(LookupError::Denied) => return Ok(Err(network::ErrorCode::PermanentResolverFailure)),
        Err(LookupError::Unknown) => return Ok(Err(network::ErrorCode::NameUnresolvable)),
        Err(LookupError::Unavailable) => return Ok(Err(network::ErrorCode::TemporaryResolverFailure)),
    };
    let mut sockets = state.sockets();
    match sockets.resolve_addresses(network, first.to_string()) {
        Ok(stream) => Ok(Ok(stream)),
        Err(error) => Ok(Err(sockets.convert_error_code(error)?)),
    }
}
