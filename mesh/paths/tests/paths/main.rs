//! The path machine in virtual time.

mod frames;
mod network;
mod selection;
