//! Messages between workloads, as components publish and get them: by both versions of
//! `wasmcloud:messaging`, and by `orbweave:mesh` what these have no words for.
//!
//! Who carries them is the driver's business ([`Messaging`]); without one the interfaces are not
//! granted.

pub(crate) mod consumer;
pub(crate) mod p3;

use crate::instance::state::State;
use crate::providers::messaging::{Messaging, MessagingError};
use std::sync::Arc;
use wasmtime::Result;
use wasmtime::component::Linker;

/// Links the interfaces. Whether a component may import them is judged before.
pub(crate) fn add_to_linker(linker: &mut Linker<State>, concurrent: bool) -> Result<()> {
    consumer::add_to_linker(linker)?;
    if concurrent { p3::add_to_linker(linker) } else { Ok(()) }
}

impl State {
    fn messaging(&self) -> std::result::Result<Arc<dyn Messaging>, MessagingError> {
        let none = || MessagingError::Unavailable("this host carries no messages".to_owned());
        self.service().messaging.clone().ok_or_else(none)
    }
}
