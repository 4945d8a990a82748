//! Shortens wasmtime's backtraces, so that the guest's own frames fit into a trap message.

/// The first line of a backtrace. The ingress removes everything from here on before it answers a client.
const HEADING: &str = "error while executing at wasm backtrace:";
/// Prefixes of the functions that run between a panic in Rust and the trap.
const PANIC_FUNCTIONS: [&str; 10] = [
    "__rust",
    "rust_panic",
    "rust_begin_unwind",
    "panic_abort::",
    "core::panicking::",
    "std::panicking::",
    "std::process::abort",
    "std::rt::",
    "std::sys::",
    "core::intrinsics::abort",
];
/// Number of hexadecimal digits in the hash that ends a Rust symbol.
const SYMBOL_HASH_DIGITS: usize = 16;

/// A function in a backtrace, which may have been inlined.
struct Frame<'a> {
    /// The offset in the module, or an empty string.
    offset: &'a str,
    function: String,
    location: Option<&'a str>,
}

/// Formats a backtrace with one line per function, starting below the functions that implement a panic. Other
/// text is returned unchanged.
pub(super) fn shorten(text: &str) -> String {
    let Some(lines) = text.strip_prefix(HEADING) else { return text.to_owned() };
    let (mut frames, mut notes) = (Vec::<Frame<'_>>::new(), String::new());
    for line in lines.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let numbered = line.split_once(": ").filter(|(number, _)| number.parse::<u32>().is_ok());
        if let (Some(location), Some(frame)) = (line.strip_prefix("at "), frames.last_mut()) {
            frame.location = Some(location);
        } else if let Some(entry) =
            numbered.map(|(_, entry)| entry).or(line.starts_with("- ").then_some(line))
        {
            let (offset, name) = entry.split_once("- ").unwrap_or(("", entry));
            frames.push(Frame { offset: offset.trim(), function: without_hashes(name), location: None });
        } else {
            notes += &format!("\n{line}");
        }
    }
    let first = frames.iter().position(|frame| !frame.is_part_of_panic()).unwrap_or(0);
    let mut shortened = HEADING.to_owned();
    for (index, Frame { offset, function, location }) in frames.iter().skip(first).enumerate() {
        let function = function.strip_prefix("<unknown>!").unwrap_or(function);
        shortened += &match location {
            Some(location) => format!("\n{index:>3}: {function} at {}", without_compiler_dir(location)),
            None if offset.is_empty() => format!("\n{index:>3}: {function}"),
            None => format!("\n{index:>3}: {function} at {offset}"),
        };
    }
    shortened + &notes
}

impl Frame<'_> {
    fn is_part_of_panic(&self) -> bool {
        let name = self.function.split_once('!').map_or(&*self.function, |(module, name)| {
            // `!` is also Rust's never type, among a function's type arguments.
            if module.contains("::") { &self.function } else { name }
        });
        name == "abort" || PANIC_FUNCTIONS.iter().any(|prefix| name.starts_with(prefix))
    }
}

/// Removes the hashes from a demangled Rust name: `::h0123…` at its end, and `[0123…]` after each crate.
fn without_hashes(name: &str) -> String {
    let is_hash = |text: &str| {
        (SYMBOL_HASH_DIGITS / 2..=SYMBOL_HASH_DIGITS).contains(&text.len())
            && text.bytes().all(|byte| byte.is_ascii_hexdigit())
    };
    let name = name.rsplit_once("::h").filter(|(_, hash)| is_hash(hash)).map_or(name, |(name, _)| name);
    let mut parts = name.split('[');
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.split_once(']').filter(|(hash, _)| is_hash(hash)) {
            Some((_, rest)) => plain.push_str(rest),
            None => plain.extend(["[", part]),
        }
    }
    plain
}

/// Removes the `/rustc/COMMIT/` in front of the files of Rust's standard library.
fn without_compiler_dir(location: &str) -> &str {
    location.strip_prefix("/rustc/").and_then(|rest| rest.split_once('/')).map_or(location, |(_, file)| file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_starts_at_the_function_that_panicked() {
        let full = "error while executing at wasm backtrace:
    0:   0x10 - shop.wasm!abort
    1:   0x20 - std[0123456789abcdef]::panicking::panic_handler
                    at /rustc/abc/library/std/src/panicking.rs:1:2
    2:   0x30 - core[123456789abcdef]::option::unwrap_failed
                    at /rustc/abc/library/core/src/option.rs:3:4
                - shop::pay::h0123456789abcdef
                    at /shop/src/lib.rs:5:6
    3:   0x40 - <unknown>!<[u8] as Pay>::pay";
        let short = "error while executing at wasm backtrace:
  0: core::option::unwrap_failed at library/core/src/option.rs:3:4
  1: shop::pay at /shop/src/lib.rs:5:6
  2: <[u8] as Pay>::pay at 0x40";
        assert_eq!(shorten(full), short);
        assert_eq!(shorten("another error"), "another error");
    }
}
