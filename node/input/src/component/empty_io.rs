//! Adds descriptor checks to zero-length reads and writes. The preview 1 adapter lets them succeed without
//! checking the descriptor, but programs use them to test whether a descriptor is open.

use super::wrap::AdapterPatcher;
use wasm_encoder::{BlockType, Function, MemArg, ValType};

/// The WASI read and write functions that are wrapped, with their parameter counts. In each function, the
/// first parameter is the descriptor, and the last points to the resulting byte count.
const WRAPPED_IO_FUNCTIONS: [(&str, u32); 4] =
    [("fd_read", 4), ("fd_write", 4), ("fd_pread", 5), ("fd_pwrite", 5)];
/// Name of the WASI function that is called to test whether a descriptor is open. The call needs no memory,
/// and has no effect because WASI 0.2 has no descriptor rights.
const DESCRIPTOR_PROBE_FUNCTION: &str = "fd_fdstat_set_rights";
const ERRNO_BADF: i32 = 8;

/// Makes zero-length reads and writes fail if their descriptor is not open.
pub fn add_descriptor_checks(adapter: &mut AdapterPatcher) {
    let Some(probe) = adapter.exported_function_index(DESCRIPTOR_PROBE_FUNCTION) else { return };
    for (name, params) in WRAPPED_IO_FUNCTIONS {
        adapter.wrap_export(name, |original| descriptor_check_wrapper(original, params, probe));
    }
}

fn descriptor_check_wrapper(original: u32, params: u32, probe: u32) -> Function {
    let (descriptor, count, errno) = (0, params - 1, params);
    let mut function = Function::new([(1, ValType::I32)]);
    let mut code = function.instructions();
    for param in 0..params {
        code.local_get(param);
    }
    code.call(original).local_set(errno);
    code.block(BlockType::Empty);
    code.local_get(errno).br_if(0);
    code.local_get(count).i32_load(MemArg { offset: 0, align: 0, memory_index: 0 }).br_if(0);
    code.local_get(descriptor).i64_const(0).i64_const(0).call(probe).i32_const(ERRNO_BADF).i32_ne().br_if(0);
    code.i32_const(ERRNO_BADF).local_set(errno);
    code.end();
    code.local_get(errno).end();
    function
}
