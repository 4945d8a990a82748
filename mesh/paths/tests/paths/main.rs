//! Tests of the path state machine in virtual time.

mod frames;
mod network;
mod selection;
