//! The interface between a [`Node`](crate::Node) and its driver: one enum of inputs, and one of outputs. Later
//! releases add variants.

mod event;
mod input;
mod output;

pub use event::Event;
#[doc(hidden)]
pub use input::Direction;
pub use input::Input;
pub use orbweave_model::EventKind;
pub use output::Output;
