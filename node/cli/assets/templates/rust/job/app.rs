//! A job that counts words.

/// Returns a task's output for its input. An error fails the task.
pub fn process(input: &str) -> Result<String, String> {
    Ok(format!("{} words", input.split_whitespace().count()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_counted() {
        assert_eq!(process("one two\nthree\n").unwrap(), "3 words");
    }
}
