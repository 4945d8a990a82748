//! Minimal executable to use as a runtime's `compiler` in tests. Under `cargo test` the current executable is
//! the test binary, which cannot act as the compiler.

use std::process::ExitCode;

fn main() -> ExitCode {
    if std::env::args().nth(1).as_deref() == Some(orbweave_wasm::COMPILE_ARGUMENT) {
        return orbweave_wasm::compile_child_main();
    }
    eprintln!(
        "this program is only meant to be started by a runtime, as `compile-child {}`",
        orbweave_wasm::COMPILE_ARGUMENT
    );
    ExitCode::FAILURE
}
