//! Connects the application to `wasi:cli`.

use crate::app;
use std::io;

wit_bindgen::generate!({ generate_all });

struct Component;
export!(Component);

impl exports::wasi::cli::run::Guest for Component {
    fn run() -> Result<(), ()> {
        let input =
            io::read_to_string(io::stdin()).map_err(|error| eprintln!("cannot read the input: {error}"))?;
        let output = app::process(&input).map_err(|error| eprintln!("{error}"))?;
        println!("{output}");
        Ok(())
    }
}
