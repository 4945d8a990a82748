//! End-to-end tests of contacts.
