//! The adapter of preview 1 lets a read or a write of no bytes succeed before it looks at the descriptor. Programs
//! use such calls to ask whether one is open, so each gets a wrapper that looks.

use super::wrap::Adapter;
use wasm_encoder::{BlockType, Function, MemArg, ValType};

/// The functions, and how many parameters each has: the descriptor first, and last where the count of bytes goes.
const TRANSFERS: [(&str, u32); 4] = [("fd_read", 4), ("fd_write", 4), ("fd_pread", 5), ("fd_pwrite", 5)];
/// WASI 0.2 has no rights, so this changes nothing. It tells an open descriptor from others, and needs no memory.
const PROBE: &str = "fd_fdstat_set_rights";
const ERRNO_BADF: i32 = 8;

/// Makes a transfer of no bytes fail where its descriptor is not open.
pub fn wrap(adapter: &mut Adapter) {
    let Some(probe) = adapter.function(PROBE) else { return };
    for (name, params) in TRANSFERS {
        adapter.wrap(name, |original| checked(original, params, probe));
    }
}

fn checked(original: u32, params: u32, probe: u32) -> Function {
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
