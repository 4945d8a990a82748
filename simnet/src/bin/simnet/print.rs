//! Writes to standard output without panicking on a closed pipe or a full disk.

use std::fmt::Arguments;
use std::io::{ErrorKind, Write};
use std::process;

/// Like the standard `println!`, but exits cleanly if the line cannot be written.
macro_rules! println {
    ($($words:tt)*) => { $crate::print::print_line(format_args!($($words)*)) };
}

/// Writes a line to standard output. Exits with status 0 on a broken pipe, and 2 on any other error.
pub fn print_line(args: Arguments<'_>) {
    if let Err(error) = writeln!(std::io::stdout().lock(), "{args}") {
        if error.kind() == ErrorKind::BrokenPipe {
            process::exit(0);
        }
        eprintln!("simnet: cannot write to standard output: {error}");
        process::exit(2);
    }
}
