//! What depends on a key.
