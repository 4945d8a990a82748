//! Implements `wasi:sockets/ip-name-lookup` with the workload's `Network` provider instead of the system's
//! resolver.

use crate::instance::state::{InstanceState, outbound_timeout};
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

type LookupResult = std::result::Result<Vec<IpAddr>, LookupError>;

/// Overrides the already linked lookup functions.
pub(super) fn add_to_linker(linker: &mut Linker<InstanceState>, concurrent: bool) -> Result<()> {
    let mut lookup = linker.instance("wasi:sockets/ip-name-lookup@0.2.12")?;
    lookup.func_wrap_async(
        "resolve-addresses",
        |mut store, (network, name): (Resource<network::Network>, String)| {
            Box::new(async move {
                let resolver = store.data().resolver_and_timeout();
                let found = resolve_name(resolver, name).await;
                Ok((to_address_stream(store.data_mut(), network, found)?,))
            })
        },
    )?;
    if concurrent {
        let mut lookup = linker.instance("wasi:sockets/ip-name-lookup@0.3.0")?;
        lookup.func_wrap_concurrent(
            "resolve-addresses",
            |store: &Accessor<InstanceState>, (name,): (String,)| {
                Box::pin(async move {
                    let resolver = store.with(|mut store| store.get().resolver_and_timeout());
                    let found = resolve_name(resolver, name).await.map_err(|error| match error {
                        LookupError::Denied => ErrorCode::PermanentResolverFailure,
                        LookupError::Unknown => ErrorCode::NameUnresolvable,
                        LookupError::Unavailable => ErrorCode::TemporaryResolverFailure,
                    });
                    Ok((found.map(|found| found.into_iter().map(IpAddress::from).collect::<Vec<_>>()),))
                })
            },
        )?;
    }
    Ok(())
}

impl InstanceState {
    /// Returns the workload's resolver and the timeout for a lookup.
    fn resolver_and_timeout(&self) -> (Option<Arc<dyn Network>>, Duration) {
        (self.service().providers.network.clone(), outbound_timeout(self))
    }
}

async fn resolve_name(
    (network, timeout): (Option<Arc<dyn Network>>, Duration),
    name: String,
) -> LookupResult {
    network.ok_or(LookupError::Denied)?.look_up(name, timeout).await
}

/// Converts a DNS lookup result into a WASI 0.2 address stream. The stream contains only the first address:
/// wasmtime builds such a stream from a single name, so the address is passed as an IP literal.
fn to_address_stream(
    state: &mut InstanceState,
    network: Resource<network::Network>,
    found: LookupResult,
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
