//! `orbweave`: the node and the command line, in one binary.

use orbweave_host::MimallocOrSystemAllocator;
use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: MimallocOrSystemAllocator = MimallocOrSystemAllocator;

const _: () = assert!(
    !orbweave_model::plant::SOWABLE,
    "this build allows injected defects: build without the feature `plants`, which is only for the \
     simulator"
);

fn main() -> ExitCode {
    // Check this first: the process may have been started only to compile a component or to evaluate policies.
    if std::env::args_os().nth(1).is_some_and(|arg| arg == orbweave_wasm::COMPILE_ARGUMENT) {
        return orbweave_wasm::compile_child_main();
    }
    if std::env::args_os().nth(1).is_some_and(|arg| arg == orbweave_host::POLICY_ARGUMENT) {
        return orbweave_host::policy_child_main();
    }
    orbweave_node::api::version::set(env!("ORBWEAVE_VERSION"));
    orbweave_net::install_crypto_provider();
    orbweave_node::cli::run()
}
