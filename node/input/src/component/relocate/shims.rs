//! Shim functions that translate pointers between a relocated program and WASI.

use super::{RELOCATION_OFFSET_BYTES, WASM_PAGE_BYTES};
use wasm_encoder::{BlockType, Function, InstructionSink, MemArg, ValType};

/// Memory address at which the shims record the last page allocated to the WASI adapter. Like the shims'
/// other variables, it lies in the first reserved page.
const LAST_ALLOCATED_PAGE_ADDRESS: i32 = 8;
const ARGUMENT_COUNT_ADDRESS: i32 = 12;
const ENV_VAR_COUNT_ADDRESS: i32 = 16;
const TRANSLATED_IOVEC_ADDRESS: i32 = 24;

/// The WASI functions whose second and third parameters are the address and length of an `iovec` list.
const VECTORED_IO_FUNCTIONS: [&str; 6] =
    ["fd_read", "fd_write", "fd_pread", "fd_pwrite", "sock_recv", "sock_send"];

/// Returns the indices of a WASI function's pointer parameters, excluding `iovec` lists.
fn pointer_param_indices(function: &str) -> &'static [u32] {
    match function {
        "random_get" => &[0],
        "args_get" | "args_sizes_get" | "environ_get" | "environ_sizes_get" => &[0, 1],
        "poll_oneoff" => &[0, 1, 3],
        "path_symlink" => &[0, 3],
        "clock_res_get" | "fd_fdstat_get" | "fd_filestat_get" | "fd_tell" => &[1],
        "fd_prestat_get" | "fd_prestat_dir_name" => &[1],
        "path_create_directory" | "path_remove_directory" | "path_unlink_file" => &[1],
        "path_readlink" => &[1, 3, 5],
        "fd_readdir" | "path_rename" => &[1, 4],
        "clock_time_get" | "path_filestat_set_times" | "sock_accept" => &[2],
        "path_filestat_get" => &[2, 4],
        "path_link" => &[2, 5],
        "path_open" => &[2, 8],
        "fd_read" | "fd_write" | "fd_seek" => &[3],
        "fd_pread" | "fd_pwrite" | "sock_send" => &[4],
        "sock_recv" => &[4, 5],
        _ => &[],
    }
}

/// Builds a shim: a function that calls a WASI import with its pointer arguments adjusted for the relocated
/// memory. `import` is the import's function index, and `params` is its number of parameters.
pub fn build_shim(name: &str, import: u32, params: u32) -> Function {
    let mut function = Function::new([(1, ValType::I32)]);
    let mut code = function.instructions();
    if VECTORED_IO_FUNCTIONS.contains(&name) {
        emit_select_first_buffer(&mut code);
    }
    for param in 0..params {
        code.local_get(param);
        if pointer_param_indices(name).contains(&param) {
            code.i32_const(RELOCATION_OFFSET_BYTES).i32_add();
        }
    }
    code.call(import);
    let count = if name.starts_with("args_") { ARGUMENT_COUNT_ADDRESS } else { ENV_VAR_COUNT_ADDRESS };
    match name {
        "args_sizes_get" | "environ_sizes_get" => {
            code.i32_const(count)
                .local_get(0)
                .i32_load(mem_arg(RELOCATION_OFFSET_BYTES))
                .i32_store(mem_arg(0));
        }
        "args_get" | "environ_get" => emit_translate_string_pointers(&mut code, count, params),
        _ => {}
    }
    code.end();
    function
}

/// Emits code that replaces an `iovec` list with its first non-empty buffer. The WASI adapter uses only that
/// buffer.
fn emit_select_first_buffer(code: &mut InstructionSink<'_>) {
    let (list, len) = (1, 2);
    code.block(BlockType::Empty).loop_(BlockType::Empty);
    code.local_get(len).i32_eqz().br_if(1);
    code.local_get(list).i32_load(mem_arg(RELOCATION_OFFSET_BYTES + 4)).i32_eqz().if_(BlockType::Empty);
    code.local_get(list).i32_const(8).i32_add().local_set(list);
    code.local_get(len).i32_const(1).i32_sub().local_set(len);
    code.br(1).end();
    code.i32_const(TRANSLATED_IOVEC_ADDRESS)
        .local_get(list)
        .i32_load(mem_arg(RELOCATION_OFFSET_BYTES))
        .i32_const(RELOCATION_OFFSET_BYTES)
        .i32_add()
        .i32_store(mem_arg(0));
    code.i32_const(TRANSLATED_IOVEC_ADDRESS)
        .local_get(list)
        .i32_load(mem_arg(RELOCATION_OFFSET_BYTES + 4))
        .i32_store(mem_arg(4));
    code.i32_const(1).local_set(len);
    code.end().end();
    code.i32_const(TRANSLATED_IOVEC_ADDRESS).local_set(list);
}

/// Emits code that translates the string pointers written by the adapter back to program addresses. The
/// number of pointers was saved during the program's earlier `*_sizes_get` call.
fn emit_translate_string_pointers(code: &mut InstructionSink<'_>, count: i32, remaining: u32) {
    let list = 0;
    code.i32_const(count).i32_load(mem_arg(0)).local_set(remaining);
    code.block(BlockType::Empty).loop_(BlockType::Empty);
    code.local_get(remaining).i32_eqz().br_if(1);
    code.local_get(list)
        .local_get(list)
        .i32_load(mem_arg(RELOCATION_OFFSET_BYTES))
        .i32_const(RELOCATION_OFFSET_BYTES)
        .i32_sub()
        .i32_store(mem_arg(RELOCATION_OFFSET_BYTES));
    code.local_get(list).i32_const(4).i32_add().local_set(list);
    code.local_get(remaining).i32_const(1).i32_sub().local_set(remaining);
    code.br(0).end().end();
}

/// Builds the `realloc` function that the adapter allocates its memory with. The adapter calls it twice, and
/// gets one reserved page each time.
pub fn build_allocator() -> Function {
    let (size, page) = (3, 4);
    let mut function = Function::new([(1, ValType::I32)]);
    let mut code = function.instructions();
    code.i32_const(LAST_ALLOCATED_PAGE_ADDRESS)
        .i32_const(LAST_ALLOCATED_PAGE_ADDRESS)
        .i32_load(mem_arg(0))
        .i32_const(WASM_PAGE_BYTES)
        .i32_add();
    code.local_tee(page).i32_store(mem_arg(0));
    code.local_get(page)
        .i32_const(RELOCATION_OFFSET_BYTES)
        .i32_ge_u()
        .local_get(size)
        .i32_const(WASM_PAGE_BYTES)
        .i32_gt_u()
        .i32_or();
    code.if_(BlockType::Empty).unreachable().end();
    code.local_get(page).end();
    function
}

fn mem_arg(offset: i32) -> MemArg {
    MemArg { offset: offset as u64, align: 0, memory_index: 0 }
}
