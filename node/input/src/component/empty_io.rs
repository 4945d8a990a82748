//! Adds descriptor checks to zero-length reads and writes. The preview 1 adapter lets them succeed without
//! checking the descriptor, but programs use them to test whether a descriptor is open.

use super::wrap::Adapter;
use wasm_encoder::{BlockType, Function, MemArg, ValType};

/// The I/O functions and their parameter counts. The first parameter is the descriptor, and the last points
/// to the resulting byte count.
const IO_FUNCTIONS: [(&str, u32); 4] = [("fd_read", 4), ("fd_write", 4), ("fd_pread", 5), ("fd_pwrite", 5)];
/// The function used to test whether a descriptor is open. It needs no memory and has no effect, because WASI
/// 0.2 has no rights.
const PROBE: &str = "fd_fdstat_set_rights";
const ERRNO_BADF: i32 = 8;

/// Makes zero-length reads and writes fail if their descriptor is not open.
pub fn wrap(adapter: &mut Adapter) {
    let Some(probe) = adapter.function(PROBE) else { return };
    for (name, params) in IO_FUNCTIONS {
        adapter.wrap(name, |original| checking_wrapper(original, params, probe));
    }
}

fn checking_wrapper(original: u32, params: u32, probe: u32) -> Function {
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
