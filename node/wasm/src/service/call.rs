//! Calls to exported functions. Each call has an instance to itself.

use super::{Service, completion, direct_call};
use crate::codec::{self, CodecError, Reader, encode_length};
use crate::component::exports::{ExportedFunction, FunctionId, TypedCallSignature};
use crate::component::wave;
use crate::error::CallError;
use crate::instance::admission::{InstancePermit, PendingCall};
use crate::instance::lease::{CallEnd, InstanceLease};
use crate::instance::run;
use crate::instance::shared::ServiceState;
use crate::instance::state::InstanceState;
use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, Instant};
use wasmtime::Store;
use wasmtime::component::{ComponentNamedList, Instance, Lift, Lower, Val};

impl Service {
    /// Calls a function by name. Arguments and results use WAVE syntax, for example `"world", 7`.
    pub async fn call(
        &self,
        function: &str,
        wave_args: &str,
        deadline: Duration,
    ) -> Result<String, CallError> {
        let id = self.resolve(function)?;
        let (_, found) = self.state.export_table.get_callable_function(id)?;
        let values = wave::parse_arguments(wave_args, &found.params)?;
        match self.invoke_function(id, CallArguments::Values(values), deadline).await? {
            CallOutput::Values(values) => wave::format_results(&values),
            CallOutput::Encoded(_) => Err(CallError::Host(
                "a call with dynamic values unexpectedly returned an encoded result".into(),
            )),
        }
    }

    /// Calls a resolved function with encoded parameters (see [`codec`]), and returns the encoded results.
    pub async fn call_encoded(
        &self,
        function: FunctionId,
        params: &[u8],
        deadline: Duration,
    ) -> Result<Vec<u8>, CallError> {
        let (info, found) = self.state.export_table.get_callable_function(function)?;
        let arguments = CallArguments::decode(found, params).map_err(|e| {
            CallError::BadArguments(format!("the encoded arguments do not match {info}: {e}"))
        })?;
        match self.invoke_function(function, arguments, deadline).await? {
            CallOutput::Encoded(bytes) => Ok(bytes),
            CallOutput::Values(values) => {
                let mut bytes = Vec::new();
                for (value, ty) in values.iter().zip(&found.results) {
                    codec::encode(value, ty, &mut bytes)
                        .map_err(|e| CallError::Host(format!("the result cannot be encoded: {e}")))?;
                }
                Ok(bytes)
            }
        }
    }

    async fn invoke_function(
        &self,
        function: FunctionId,
        arguments: CallArguments<'_>,
        timeout: Duration,
    ) -> Result<CallOutput, CallError> {
        let shared = &self.state;
        let deadline = shared.call_deadline(timeout);
        let mut call = PendingCall::new(shared, deadline);
        let permit = call.admit().await?;
        let starts_inline = shared.should_start_on_caller_thread();
        let use_fast_path = starts_inline && shared.has_no_imports && shared.reuse_settings().is_none();
        if use_fast_path
            && let Some(result) =
                direct_call::try_call_in_one_slice(shared, &permit, function, &arguments, deadline)
        {
            return call.finish(result).inspect_err(|error| shared.log_failure(error));
        }
        let arguments = arguments.into_owned();
        let guest = run::guest_future(run_call(Arc::clone(shared), permit, function, arguments, deadline));
        // A call that tried the fast path has already used its time slice on this thread.
        let ended = if starts_inline && !use_fast_path {
            run::run_starting_on_caller_thread(shared, deadline, guest).await
        } else {
            run::run_on_pool(shared, deadline, guest).await
        };
        let result = ended.unwrap_or_else(|_| Err(shared.aborted_guest_error()));
        call.finish(result).inspect_err(|error| shared.log_failure(error))
    }
}

async fn run_call(
    shared: Arc<ServiceState>,
    permit: InstancePermit,
    function: FunctionId,
    arguments: CallArguments<'static>,
    deadline: Instant,
) -> Result<CallOutput, CallError> {
    let (_, function) = shared.export_table.get_callable_function(function)?;
    let mut lease = InstanceLease::new(&shared, permit, deadline);
    let result = instantiate_and_call(&mut lease, function, arguments).await;
    let output = match result {
        Ok(output) => output,
        Err(error) => return Err(lease.fail(&error)),
    };
    completion::prevent_reuse_if_tasks_remain(&mut lease).await;
    lease.release(CallEnd::Returned);
    Ok(output)
}

async fn instantiate_and_call(
    lease: &mut InstanceLease<'_>,
    function: &ExportedFunction,
    arguments: CallArguments<'static>,
) -> wasmtime::Result<CallOutput> {
    let instance = lease.instance().await?;
    let store = &mut lease.guest.store;
    let typed = match (arguments, function.typed_call_signature) {
        (CallArguments::String(v), TypedCallSignature::StringToString) => {
            call_typed::<_, String>(store, instance, function, v.into_owned()).await?
        }
        (CallArguments::String(v), TypedCallSignature::StringToBytes) => {
            call_typed::<_, Vec<u8>>(store, instance, function, v.into_owned()).await?
        }
        (CallArguments::String(v), TypedCallSignature::StringToStringOrError) => {
            call_typed::<_, Result<String, String>>(store, instance, function, v.into_owned()).await?
        }
        (CallArguments::Bytes(v), TypedCallSignature::BytesToBytes) => {
            call_typed::<_, Vec<u8>>(store, instance, function, v.into_owned()).await?
        }
        (CallArguments::Bytes(v), TypedCallSignature::BytesToString) => {
            call_typed::<_, String>(store, instance, function, v.into_owned()).await?
        }
        (CallArguments::Bytes(v), TypedCallSignature::BytesToBytesOrError) => {
            call_typed::<_, Result<Vec<u8>, String>>(store, instance, function, v.into_owned()).await?
        }
        (CallArguments::Values(values), _) => return call_untyped(store, instance, function, &values).await,
        _ => return Err(wasmtime::Error::msg("the arguments do not match the function's signature")),
    };
    Ok(CallOutput::Encoded(typed))
}

async fn call_untyped(
    store: &mut Store<InstanceState>,
    instance: Instance,
    function: &ExportedFunction,
    arguments: &[Val],
) -> wasmtime::Result<CallOutput> {
    let entry = instance.get_func(&mut *store, function.export_index).ok_or_else(missing_export_error)?;
    let mut results = vec![Val::Bool(false); function.results.len()];
    entry.call_async(&mut *store, arguments, &mut results).await?;
    Ok(CallOutput::Values(results))
}

async fn call_typed<P, R>(
    store: &mut Store<InstanceState>,
    instance: Instance,
    function: &ExportedFunction,
    argument: P,
) -> wasmtime::Result<Vec<u8>>
where
    (P,): ComponentNamedList + Lower + Send + Sync,
    (R,): ComponentNamedList + Lift + Send + Sync + 'static,
    R: EncodeResult,
{
    let entry = instance.get_typed_func::<(P,), (R,)>(&mut *store, function.export_index)?;
    let (result,) = entry.call_async(&mut *store, (argument,)).await?;
    Ok(result.to_encoded_bytes())
}

pub(crate) fn missing_export_error() -> wasmtime::Error {
    wasmtime::Error::msg("the function is not among the instance's exports")
}

/// The arguments of a function call.
pub(crate) enum CallArguments<'a> {
    String(Cow<'a, str>),
    Bytes(Cow<'a, [u8]>),
    Values(Vec<Val>),
}

/// The results of a function call.
pub(crate) enum CallOutput {
    Encoded(Vec<u8>),
    Values(Vec<Val>),
}

impl<'a> CallArguments<'a> {
    fn into_owned(self) -> CallArguments<'static> {
        match self {
            CallArguments::String(v) => CallArguments::String(v.into_owned().into()),
            CallArguments::Bytes(v) => CallArguments::Bytes(v.into_owned().into()),
            CallArguments::Values(values) => CallArguments::Values(values),
        }
    }

    fn decode(function: &ExportedFunction, params: &'a [u8]) -> Result<Self, CodecError> {
        let mut reader = Reader::new(params);
        let arguments = match function.typed_call_signature {
            TypedCallSignature::StringToString
            | TypedCallSignature::StringToBytes
            | TypedCallSignature::StringToStringOrError => {
                CallArguments::String(reader.read_string()?.into())
            }
            TypedCallSignature::BytesToBytes
            | TypedCallSignature::BytesToString
            | TypedCallSignature::BytesToBytesOrError => {
                CallArguments::Bytes(reader.read_length_prefixed_bytes()?.into())
            }
            TypedCallSignature::Other => {
                return codec::decode_params(params, &function.params).map(CallArguments::Values);
            }
        };
        reader.finish()?;
        Ok(arguments)
    }
}

/// A typed result that can be written in the binary value encoding.
pub(crate) trait EncodeResult {
    fn to_encoded_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.encoded_len_max());
        self.encode_into(&mut bytes);
        bytes
    }

    fn encode_into(&self, out: &mut Vec<u8>);

    /// Returns an upper bound on the encoded size in bytes.
    fn encoded_len_max(&self) -> usize;
}

/// Maximum size of a LEB128-encoded length.
const LENGTH_PREFIX_BYTES_MAX: usize = 5;

impl EncodeResult for String {
    fn encode_into(&self, out: &mut Vec<u8>) {
        encode_length(self.len(), out);
        out.extend_from_slice(self.as_bytes());
    }

    fn encoded_len_max(&self) -> usize {
        LENGTH_PREFIX_BYTES_MAX + self.len()
    }
}

impl EncodeResult for Vec<u8> {
    fn encode_into(&self, out: &mut Vec<u8>) {
        encode_length(self.len(), out);
        out.extend_from_slice(self);
    }

    fn encoded_len_max(&self) -> usize {
        LENGTH_PREFIX_BYTES_MAX + self.len()
    }
}

impl<O: EncodeResult, E: EncodeResult> EncodeResult for Result<O, E> {
    fn encode_into(&self, out: &mut Vec<u8>) {
        out.push(u8::from(self.is_err()));
        match self {
            Ok(ok) => ok.encode_into(out),
            Err(err) => err.encode_into(out),
        }
    }

    fn encoded_len_max(&self) -> usize {
        1 + self.as_ref().map_or_else(EncodeResult::encoded_len_max, EncodeResult::encoded_len_max)
    }
}
