//! A component's entry points for each WASI version: the HTTP handler and the command.

use crate::component::exports::{ExportTable, WasiVersion};
use crate::instance::state::InstanceState;
use wasmtime::component::InstancePre;
use wasmtime::{Result, Store};
use wasmtime_wasi::{p2, p3};
use wasmtime_wasi_http::p2::bindings::ProxyIndices;
use wasmtime_wasi_http::p3::bindings::ServiceIndices;

/// The entry point of a component that handles HTTP requests.
#[derive(Clone)]
pub(crate) enum HttpHandler {
    /// The component exports `wasi:http/incoming-handler@0.2`.
    P2(ProxyIndices),
    /// The component exports `wasi:http/handler@0.3`.
    P3(ServiceIndices),
}

/// The entry point of a component that runs to completion.
#[derive(Clone)]
pub(crate) enum ProgramEntryPoint {
    /// The component exports `wasi:cli/run@0.2`.
    P2(p2::bindings::CommandPre<InstanceState>),
    /// The component exports `wasi:cli/run@0.3`.
    P3(p3::bindings::CommandPre<InstanceState>),
}

impl HttpHandler {
    pub(crate) fn from_exports(
        pre: &InstancePre<InstanceState>,
        table: &ExportTable,
    ) -> Result<Option<Self>> {
        Ok(Some(match table.http_handler_wasi_version {
            None => return Ok(None),
            Some(WasiVersion::P2) => Self::P2(ProxyIndices::new(pre)?),
            Some(WasiVersion::P3) => Self::P3(ServiceIndices::new(pre)?),
        }))
    }
}

impl ProgramEntryPoint {
    pub(crate) fn from_exports(
        pre: &InstancePre<InstanceState>,
        table: &ExportTable,
    ) -> Result<Option<Self>> {
        Ok(Some(match table.program_wasi_version {
            None => return Ok(None),
            Some(WasiVersion::P2) => Self::P2(p2::bindings::CommandPre::new(pre.clone())?),
            Some(WasiVersion::P3) => Self::P3(p3::bindings::CommandPre::new(pre.clone())?),
        }))
    }

    /// Runs the program in a fresh instance.
    pub(crate) async fn run(&self, store: &mut Store<InstanceState>) -> Result<std::result::Result<(), ()>> {
        match self {
            Self::P2(command) => {
                let instance = command.instantiate_async(&mut *store).await?;
                instance.wasi_cli_run().call_run(store).await
            }
            Self::P3(command) => {
                let instance = command.instantiate_async(&mut *store).await?;
                store.run_concurrent(async |store| instance.wasi_cli_run().call_run(store).await).await?
            }
        }
    }
}
