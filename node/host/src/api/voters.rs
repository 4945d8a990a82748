//! The voters of stores and exclusive work.
