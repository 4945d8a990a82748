//! Connects the application to `wasmcloud:messaging`.

use crate::app;
use exports::wasmcloud::messaging::handler::{BrokerMessage, Guest};

wit_bindgen::generate!({ generate_all });

struct Component;
export!(Component);

impl Guest for Component {
    fn handle_message(message: BrokerMessage) -> Result<(), String> {
        println!("{}", app::handle(&message.subject, &message.body)?);
        Ok(())
    }
}
