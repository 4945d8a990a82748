//! Tests join tickets.
