//! Adapter support for modules that import `wasi_unstable`, the predecessor of preview 1. Four functions
//! differ in the order of an enum or the layout of a struct, so each is wrapped in the preview 1 adapter to
//! accept the old ABI.

use super::wrap::AdapterPatcher;
use wasm_encoder::{BlockType, Function, MemArg, ValType};

/// Wraps the adapter functions whose ABI differs between WASI preview 1 and `wasi_unstable`, so that they
/// accept the `wasi_unstable` ABI.
pub fn add_preview0_wrappers(adapter: &mut AdapterPatcher) {
    adapter.wrap_export("fd_seek", build_seek_wrapper);
    adapter.wrap_export("fd_filestat_get", |original| build_filestat_wrapper(original, 2));
    adapter.wrap_export("path_filestat_get", |original| build_filestat_wrapper(original, 5));
    adapter.wrap_export("poll_oneoff", build_poll_oneoff_wrapper);
}

fn mem_arg(offset: u64) -> MemArg {
    MemArg { offset, align: 0, memory_index: 0 }
}

/// Builds the wrapper for `fd_seek(fd, offset, whence, result)`, which translates `whence`. Its values are
/// ordered (current, end, set) in `wasi_unstable`, but (set, current, end) in preview 1.
fn build_seek_wrapper(original: u32) -> Function {
    let mut function = Function::new([]);
    let mut code = function.instructions();
    code.local_get(0).local_get(1);
    code.i32_const(0).local_get(2).i32_const(1).i32_add().local_get(2).i32_const(2).i32_eq().select();
    code.local_get(3).call(original).end();
    function
}

/// Builds the wrapper for `fd_filestat_get` or `path_filestat_get`. The link count has 4 bytes in the
/// `wasi_unstable` ABI and 8 in preview 1, so the preview 1 function writes 8 bytes past the caller's buffer.
/// The wrapper saves and restores those bytes.
fn build_filestat_wrapper(original: u32, params: u32) -> Function {
    let (result, saved_bytes, errno) = (params - 1, params, params + 1);
    let mut function = Function::new([(1, ValType::I64), (1, ValType::I32)]);
    let mut code = function.instructions();
    code.local_get(result).i64_load(mem_arg(56)).local_set(saved_bytes);
    for param in 0..params {
        code.local_get(param);
    }
    code.call(original).local_tee(errno).i32_eqz().if_(BlockType::Empty);
    code.local_get(result).local_get(result).i32_load(mem_arg(24)).i32_store(mem_arg(20));
    for field in [24, 32, 40, 48] {
        code.local_get(result).local_get(result).i64_load(mem_arg(field + 8)).i64_store(mem_arg(field));
    }
    code.end();
    code.local_get(result).local_get(saved_bytes).i64_store(mem_arg(56));
    code.local_get(errno).end();
    function
}

/// Builds the wrapper for `poll_oneoff(subscriptions, events, count, result)`. A subscription has 56 bytes in
/// `wasi_unstable` but 48 in preview 1, which has no clock identifier. The wrapper converts the subscriptions
/// in place; this is safe because callers rewrite them for every call.
fn build_poll_oneoff_wrapper(original: u32) -> Function {
    let (from, to, remaining) = (4, 5, 6);
    let mut function = Function::new([(3, ValType::I32)]);
    let mut code = function.instructions();
    code.local_get(0).local_tee(from).local_set(to).local_get(2).local_set(remaining);
    code.block(BlockType::Empty).loop_(BlockType::Empty);
    code.local_get(remaining).i32_eqz().br_if(1);
    // Copy the subscription's user data and tag.
    for field in [0, 8] {
        code.local_get(to).local_get(from).i64_load(mem_arg(field)).i64_store(mem_arg(field));
    }
    code.local_get(to).i32_load8_u(mem_arg(8)).if_(BlockType::Empty);
    code.local_get(to).local_get(from).i64_load(mem_arg(16)).i64_store(mem_arg(16));
    code.else_();
    for field in [16, 24, 32, 40] {
        code.local_get(to).local_get(from).i64_load(mem_arg(field + 8)).i64_store(mem_arg(field));
    }
    code.end();
    code.local_get(from).i32_const(56).i32_add().local_set(from);
    code.local_get(to).i32_const(48).i32_add().local_set(to);
    code.local_get(remaining).i32_const(1).i32_sub().local_set(remaining);
    code.br(0).end().end();
    for param in 0..4 {
        code.local_get(param);
    }
    code.call(original).end();
    function
}
