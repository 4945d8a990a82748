//! What the parent asks of the compile child: a line on standard input, and the component after it.

use std::io::{BufRead, Read};
use std::str::FromStr;

/// A line that is longer is no order.
const LINE_BYTES_MAX: u64 = 1_024;

/// How one component is to be compiled. Each field stands in the line by its name, so that a
/// further one is a line in each of the two functions below.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Order {
    /// Memory that the child may fill.
    pub memory_bytes: u64,
    /// Processor time that all of its threads together may take.
    pub cpu_seconds: u64,
}

impl Order {
    /// The line, with its end.
    pub fn to_line(self) -> String {
        let Self { memory_bytes, cpu_seconds } = self;
        format!("memory={memory_bytes} cpu={cpu_seconds}\n")
    }

    /// Reads the line and nothing after it.
    pub fn read(input: &mut impl BufRead) -> Result<Self, String> {
        let mut line = String::new();
        input.take(LINE_BYTES_MAX).read_line(&mut line).map_err(|e| format!("no order: {e}"))?;
        Ok(Self { memory_bytes: field(&line, "memory")?, cpu_seconds: field(&line, "cpu")? })
    }
}

fn field<T: FromStr>(line: &str, name: &str) -> Result<T, String> {
    let mut fields = line.split_ascii_whitespace().filter_map(|field| field.split_once('='));
    fields
        .find_map(|(key, value)| (key == name).then(|| value.parse().ok())?)
        .ok_or_else(|| format!("the order {:?} does not say `{name}`", line.trim_end()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_is_read_back_and_the_component_is_left() {
        let order = Order { memory_bytes: 2 << 30, cpu_seconds: 300 };
        let input = [order.to_line().as_bytes(), b"\0asm\n"].concat();
        let mut input = &input[..];
        assert_eq!(Order::read(&mut input), Ok(order));
        assert_eq!(input, b"\0asm\n");
    }

    #[test]
    fn what_is_no_order_is_refused_by_what_it_lacks() {
        for (text, lacks) in [("", "memory"), ("memory=1\n", "cpu"), ("memory=1 cpu=-1\n", "cpu")] {
            let error = Order::read(&mut text.as_bytes()).unwrap_err();
            assert!(error.ends_with(&format!("does not say `{lacks}`")), "{text:?}: {error}");
        }
        assert!(Order::read(&mut &[b'm'; 4_096][..]).is_err());
    }
}
