//! Fast path for calling a component that has no imports.
//!
//! Such a component has no side effects, so a call can be discarded and repeated. The call first runs
//! synchronously on the current thread, without its own stack, for one time slice. If it needs longer, it
//! restarts on the fair pool, where it can be suspended. Most calls finish within the slice, which saves a
//! fiber and two context switches.

use super::call::{CallArguments, CallOutput, EncodeResult, missing_export_error};
use crate::component::exports::{ExportedFunction, FunctionId, TypedCallSignature};
use crate::error::CallError;
use crate::instance::admission::InstancePermit;
use crate::instance::shared::ServiceState;
use crate::instance::state::{self, InstanceState};
use std::sync::Arc;
use std::time::Instant;
use wasmtime::component::{ComponentNamedList, Instance, Lift, Lower, Val};
use wasmtime::{Store, Trap};

/// Runs a guest call for at most one time slice. Returns `None` if the call needs longer; the caller must
/// then restart the call.
pub(crate) fn try_call_in_one_slice(
    shared: &Arc<ServiceState>,
    permit: &InstancePermit,
    id: FunctionId,
    arguments: &CallArguments<'_>,
    deadline: Instant,
) -> Option<Result<CallOutput, CallError>> {
    let function = match shared.export_table.get_callable_function(id) {
        Ok((_, function)) => function,
        Err(error) => return Some(Err(error)),
    };
    shared.runtime_resources.epoch_ticker.request_fast_ticks();
    let mut store = state::new_single_slice_store(shared, deadline);
    permit.attach(store.data_mut());
    // The call never waits, so the elapsed time stands in for CPU time, which takes system calls to read.
    let started = Instant::now();
    let result = instantiate_and_call(shared, &mut store, function, arguments);
    shared.providers.usage.add_cpu_time(started.elapsed());
    let error = match result {
        Ok(output) => return Some(Ok(output)),
        Err(error) => error,
    };
    if error.downcast_ref() != Some(&Trap::Interrupt) {
        return Some(Err(state::classify_error(store.data(), &error)));
    }
    shared.call_thread_policy.record_slice_overrun();
    (Instant::now() >= deadline).then_some(Err(CallError::DeadlineExceeded))
}

fn instantiate_and_call(
    shared: &ServiceState,
    store: &mut Store<InstanceState>,
    function: &ExportedFunction,
    arguments: &CallArguments<'_>,
) -> wasmtime::Result<CallOutput> {
    let instance = shared.instance_pre.instantiate(&mut *store)?;
    let typed = match (arguments, function.typed_call_signature) {
        (CallArguments::String(v), TypedCallSignature::StringToString) => {
            call_typed::<_, String>(store, instance, function, &**v)?
        }
        (CallArguments::String(v), TypedCallSignature::StringToBytes) => {
            call_typed::<_, Vec<u8>>(store, instance, function, &**v)?
        }
        (CallArguments::String(v), TypedCallSignature::StringToStringOrError) => {
            call_typed::<_, Result<String, String>>(store, instance, function, &**v)?
        }
        (CallArguments::Bytes(v), TypedCallSignature::BytesToBytes) => {
            call_typed::<_, Vec<u8>>(store, instance, function, &**v)?
        }
        (CallArguments::Bytes(v), TypedCallSignature::BytesToString) => {
            call_typed::<_, String>(store, instance, function, &**v)?
        }
        (CallArguments::Bytes(v), TypedCallSignature::BytesToBytesOrError) => {
            call_typed::<_, Result<Vec<u8>, String>>(store, instance, function, &**v)?
        }
        (CallArguments::Values(values), _) => {
            let entry =
                instance.get_func(&mut *store, function.export_index).ok_or_else(missing_export_error)?;
            let mut results = vec![Val::Bool(false); function.results.len()];
            entry.call(&mut *store, values, &mut results)?;
            return Ok(CallOutput::Values(results));
        }
        _ => return Err(wasmtime::Error::msg("the arguments do not match the function's signature")),
    };
    Ok(CallOutput::Encoded(typed))
}

fn call_typed<P, R>(
    store: &mut Store<InstanceState>,
    instance: Instance,
    function: &ExportedFunction,
    argument: P,
) -> wasmtime::Result<Vec<u8>>
where
    (P,): ComponentNamedList + Lower,
    (R,): ComponentNamedList + Lift,
    R: EncodeResult,
{
    let entry = instance.get_typed_func::<(P,), (R,)>(&mut *store, function.export_index)?;
    let (result,) = entry.call(&mut *store, (argument,))?;
    Ok(result.to_encoded_bytes())
}
