//! A handler of messages.

/// Handles a message, and returns a line for the log. After an error, the message is delivered again.
pub fn handle(topic: &str, body: &[u8]) -> Result<String, String> {
    Ok(format!("Received on {topic}: {}", String::from_utf8_lossy(body)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_is_described() {
        assert_eq!(handle("orders.new", b"tea").unwrap(), "Received on orders.new: tea");
    }
}
