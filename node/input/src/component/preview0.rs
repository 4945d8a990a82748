//! The adapter for modules of `wasi_unstable`, as preview 1 was called before it was settled. Four of
//! its functions differ in the order of an enumeration or in the layout of a structure: the adapter of
//! preview 1 gets a wrapper around each, which takes the old form.

use super::wrap::Adapter;
use wasm_encoder::{BlockType, Function, MemArg, ValType};

/// Gives the functions that differ their old form.
pub fn wrap(adapter: &mut Adapter) {
    adapter.wrap("fd_seek", seek);
    adapter.wrap("fd_filestat_get", |original| filestat(original, 2));
    adapter.wrap("path_filestat_get", |original| filestat(original, 5));
    adapter.wrap("poll_oneoff", poll);
}

fn at(offset: u64) -> MemArg {
    MemArg { offset, align: 0, memory_index: 0 }
}

/// `fd_seek(fd, offset, whence, result)`: whence was current, end, set, and is set, current, end.
fn seek(original: u32) -> Function {
    let mut function = Function::new([]);
    let mut code = function.instructions();
    code.local_get(0).local_get(1);
    code.i32_const(0).local_get(2).i32_const(1).i32_add().local_get(2).i32_const(2).i32_eq().select();
    code.local_get(3).call(original).end();
    function
}

/// `…_filestat_get(…, result)`: the count of links had 4 bytes and has 8, so the result is 8 bytes
/// longer. What lies behind the caller's is put back.
fn filestat(original: u32, params: u32) -> Function {
    let (result, behind, errno) = (params - 1, params, params + 1);
    let mut function = Function::new([(1, ValType::I64), (1, ValType::I32)]);
    let mut code = function.instructions();
    code.local_get(result).i64_load(at(56)).local_set(behind);
    for param in 0..params {
        code.local_get(param);
    }
    code.call(original).local_tee(errno).i32_eqz().if_(BlockType::Empty);
    code.local_get(result).local_get(result).i32_load(at(24)).i32_store(at(20));
    for field in [24, 32, 40, 48] {
        code.local_get(result).local_get(result).i64_load(at(field + 8)).i64_store(at(field));
    }
    code.end();
    code.local_get(result).local_get(behind).i64_store(at(56));
    code.local_get(errno).end();
    function
}

/// `poll_oneoff(subscriptions, events, count, result)`: a clock's subscription had an identifier in
/// front, so each took 56 bytes and takes 48. They are moved together where they are: whoever
/// subscribes writes them anew each time.
fn poll(original: u32) -> Function {
    let (from, to, left) = (4, 5, 6);
    let mut function = Function::new([(3, ValType::I32)]);
    let mut code = function.instructions();
    code.local_get(0).local_tee(from).local_set(to).local_get(2).local_set(left);
    code.block(BlockType::Empty).loop_(BlockType::Empty);
    code.local_get(left).i32_eqz().br_if(1);
    // What the caller calls it, and its kind.
    for field in [0, 8] {
        code.local_get(to).local_get(from).i64_load(at(field)).i64_store(at(field));
    }
    code.local_get(to).i32_load8_u(at(8)).if_(BlockType::Empty);
    code.local_get(to).local_get(from).i64_load(at(16)).i64_store(at(16));
    code.else_();
    for field in [16, 24, 32, 40] {
        code.local_get(to).local_get(from).i64_load(at(field + 8)).i64_store(at(field));
    }
    code.end();
    code.local_get(from).i32_const(56).i32_add().local_set(from);
    code.local_get(to).i32_const(48).i32_add().local_set(to);
    code.local_get(left).i32_const(1).i32_sub().local_set(left);
    code.br(0).end().end();
    for param in 0..4 {
        code.local_get(param);
    }
    code.call(original).end();
    function
}
