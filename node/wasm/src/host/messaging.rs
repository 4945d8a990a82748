//! Lets components publish and receive messages, through both versions of `wasmcloud:messaging`, and through
//! `orbweave:mesh` for features that `wasmcloud:messaging` lacks.
//!
//! The node supplies the transport ([`Messaging`]). Without a transport, components may not import these
//! interfaces.

pub(crate) mod consumer;
pub(crate) mod p3;

use crate::instance::state::InstanceState;
use crate::providers::messaging::{Messaging, MessagingError};
use std::sync::Arc;
use wasmtime::Result;
use wasmtime::component::Linker;

/// Links the messaging interfaces. A component's permission to import them is checked separately, before it
/// starts.
pub(crate) fn add_to_linker(linker: &mut Linker<InstanceState>, concurrent: bool) -> Result<()> {
    consumer::add_to_linker(linker)?;
    if concurrent { p3::add_to_linker(linker) } else { Ok(()) }
}

impl InstanceState {
    fn messaging_transport(&self) -> std::result::Result<Arc<dyn Messaging>, MessagingError> {
        let unavailable =
            || MessagingError::Unavailable("messaging is not available on this host".to_owned());
        self.service().messaging.clone().ok_or_else(unavailable)
    }
}
