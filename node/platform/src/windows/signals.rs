//! Console events, under the names of the corresponding Unix signals.

use std::io;
use tokio::signal::windows::{CtrlBreak, CtrlC, CtrlClose, ctrl_break, ctrl_c, ctrl_close};

#[derive(Debug, Clone, Copy)]
pub enum SignalKind {
    Interrupt,
    Terminate,
    Hangup,
}

impl SignalKind {
    pub fn interrupt() -> Self {
        Self::Interrupt
    }

    pub fn terminate() -> Self {
        Self::Terminate
    }

    pub fn hangup() -> Self {
        Self::Hangup
    }
}

#[derive(Debug)]
pub enum Signal {
    Interrupt(CtrlC),
    Terminate(CtrlBreak),
    Hangup(CtrlClose),
}

pub fn signal(kind: SignalKind) -> io::Result<Signal> {
    match kind {
        SignalKind::Interrupt => ctrl_c().map(Signal::Interrupt),
        SignalKind::Terminate => ctrl_break().map(Signal::Terminate),
        SignalKind::Hangup => ctrl_close().map(Signal::Hangup),
    }
}

impl Signal {
    pub async fn recv(&mut self) -> Option<()> {
        match self {
            Self::Interrupt(events) => events.recv().await,
            Self::Terminate(events) => events.recv().await,
            Self::Hangup(events) => events.recv().await,
        }
    }
}
