//! The host interfaces that a component may import. All other interfaces are unavailable.

use super::bindings::HostBindings;
use super::{blobstore, config, filesystem, keyvalue, logging, messaging, otel, response_body, sockets};
use crate::component::imports::{Lacking, UnmetImport};
use crate::component::outline::Import;
use crate::instance::state::InstanceState;
use crate::limit;
use std::collections::BTreeSet;
use wasmtime::component::Linker;
use wasmtime::{Engine, Result};
use wasmtime_wasi::{p2, p3};
use wasmtime_wasi_http::p2::bindings::http;
use wasmtime_wasi_http::{WasiHttp, WasiHttpView};

/// Builds the linker with all interfaces listed in [`crate::component::imports`]. Whether a component may
/// import them is checked separately. WASI 0.3 is linked only if `concurrent` is set, because it needs an
/// engine with concurrent tasks.
pub(crate) fn build_linker(engine: &Engine, concurrent: bool) -> Result<Linker<InstanceState>> {
    let mut linker = Linker::<InstanceState>::new(engine);
    let l = &mut linker;
    // Also link unstable functions: components that were built against them need them.
    let mut unstable = p2::bindings::LinkOptions::default();
    unstable.network_error_code(true);
    p2::add_to_linker_with_options_async(l, &unstable)?;
    let mut unstable = http::types::LinkOptions::default();
    unstable.informational_outbound_responses(true);
    http::types::add_to_linker::<_, WasiHttp>(l, &unstable, InstanceState::http_types)?;
    http::outgoing_handler::add_to_linker::<_, WasiHttp>(l, InstanceState::http)?;
    if concurrent {
        p3::add_to_linker(l)?;
        wasmtime_wasi_http::p3::add_to_linker(l)?;
    }
    response_body::add_to_linker(l)?;
    super::relative_requests::add_to_linker(l, concurrent)?;
    sockets::link_socket_functions_with_limits(l, concurrent)?;
    filesystem::add_to_linker(l, concurrent)?;
    config::add_to_linker(l, concurrent)?;
    logging::add_to_linker(l)?;
    otel::add_to_linker(l)?;
    keyvalue::add_to_linker(l, concurrent)?;
    blobstore::add_to_linker(l)?;
    super::sql::add_to_linker(l, concurrent)?;
    messaging::add_to_linker(l, concurrent)?;
    Ok(linker)
}

/// Returns whether `bindings` provides the capability that `lacks` describes.
fn is_capability_provided(lacks: &Lacking, bindings: &HostBindings<'_>) -> bool {
    match lacks {
        Lacking::Topics => bindings.messaging.is_some(),
        Lacking::Config => bindings.providers.config.is_some(),
        Lacking::Data => bindings.providers.stores.is_some(),
        Lacking::Containers => bindings.providers.containers.is_some(),
        // With stubs, a component may import these without having a database.
        Lacking::Sqlite => bindings.providers.sqlite.is_some() || bindings.stubs_unknown_imports,
        Lacking::Postgres => bindings.providers.postgres.is_some() || bindings.stubs_unknown_imports,
        _ => false,
    }
}

/// Returns the imports that are neither granted nor linked.
fn unmet_imports(imports: &[Import], bindings: &HostBindings<'_>) -> Vec<UnmetImport> {
    let linked = || bindings.links.iter().map(|link| link.import.as_str());
    let unmet = imports.iter().filter_map(UnmetImport::from_import);
    unmet
        .filter(|import| !is_capability_provided(&import.lacks, bindings))
        .filter(|import| !import.is_answered(linked(), bindings.data.is_some()))
        .collect()
}

/// Returns the names of the imports that are linked to stubs.
pub(crate) fn stubbed_imports(imports: &[Import], bindings: &HostBindings<'_>) -> BTreeSet<String> {
    let unmet = if bindings.stubs_unknown_imports { unmet_imports(imports, bindings) } else { Vec::new() };
    unmet.into_iter().filter(UnmetImport::is_unknown).map(|import| import.name).collect()
}

/// Returns the SQL imports that stubs replace if the component cannot be linked otherwise. Earlier releases
/// stubbed them whatever their types, so a component that was built against a draft must still start.
pub(crate) fn sql_imports_to_stub(imports: &[Import], bindings: &HostBindings<'_>) -> BTreeSet<String> {
    let is_sql = |import: &UnmetImport| matches!(import.lacks, Lacking::Sqlite | Lacking::Postgres);
    let imports = imports.iter().filter(|_| bindings.stubs_unknown_imports);
    imports.filter_map(UnmetImport::from_import).filter(is_sql).map(|import| import.name).collect()
}

/// Describes each import that is not granted, linked or stubbed, with advice on how to fix it.
pub(crate) fn describe_missing_imports(imports: &[Import], bindings: &HostBindings<'_>) -> Vec<String> {
    let mut missing: Vec<_> = unmet_imports(imports, bindings)
        .into_iter()
        .filter(|import| !(bindings.stubs_unknown_imports && import.is_unknown()))
        .map(|import| import.to_string())
        .collect();
    let omitted = missing.len().saturating_sub(limit::MISSING_IMPORTS_NAMED);
    if omitted > 0 {
        missing.truncate(limit::MISSING_IMPORTS_NAMED);
        missing.push(format!("{omitted} more"));
    }
    missing
}
