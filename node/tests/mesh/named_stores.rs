//! Stores that several workloads share.
