//! A command that prints a greeting with its arguments and counts the lines of its input. It fails if the
//! input is empty.

use std::process::ExitCode;

fn main() -> std::io::Result<ExitCode> {
    let greeting = std::env::var("GREETING").unwrap_or_else(|_| "Hello".into());
    let words: Vec<String> = std::iter::once(greeting).chain(std::env::args().skip(1)).collect();
    println!("rust: {}", words.join(" "));
    let input = std::io::read_to_string(std::io::stdin())?;
    let lines = input.lines().count();
    if lines == 0 {
        eprintln!("rust: no input");
        return Ok(ExitCode::from(3));
    }
    println!("{lines} lines");
    Ok(ExitCode::SUCCESS)
}
