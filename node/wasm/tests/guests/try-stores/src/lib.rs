//! Test program that performs one operation on a key-value store and prints the result. Its arguments are the
//! draft (`1` or `2`), the store's name, and one of `get KEY`, `set KEY VALUE`, `delete KEY`, `add KEY N` or
//! `keys`. Draft 2 also has `swap KEY VALUE` and `late-swap KEY VALUE`, which changes the value between the
//! read and the swap.

use bindings::exports::wasi::cli::run::Guest;
use bindings::wasi::cli::{environment, stdout};
use bindings::wasi::keyvalue0_2_0_draft as first;
use bindings::wasi::keyvalue0_2_0_draft2 as second;
use second::atomics::CasError;

mod bindings {
    wit_bindgen::generate!({
        inline: "
            package test:try-stores;
            world try-stores {
                include wasi:cli/command@0.2.12;
                import wasi:keyvalue/store@0.2.0-draft;
                import wasi:keyvalue/atomics@0.2.0-draft;
                import wasi:keyvalue/batch@0.2.0-draft;
                import wasi:keyvalue/store@0.2.0-draft2;
                import wasi:keyvalue/atomics@0.2.0-draft2;
                import wasi:keyvalue/batch@0.2.0-draft2;
            }
        ",
        path: [
            "../../../../../wit/deps/io.wit",
            "../../../../../wit/deps/clocks.wit",
            "../../../../../wit/deps/random.wit",
            "../../../../../wit/deps/filesystem.wit",
            "../../../../../wit/deps/sockets.wit",
            "../../../../../wit/deps/cli.wit",
            "../../../../../wit/deps/keyvalue.wit",
            "../../../../../wit/deps/keyvalue-draft2.wit",
        ],
        world: "test:try-stores/try-stores",
        generate_all,
    });
}

struct TryStores;

impl Guest for TryStores {
    fn run() -> Result<(), ()> {
        let arguments = environment::get_arguments();
        let arguments: Vec<&str> = arguments.iter().skip(1).map(String::as_str).collect();
        let answer = match arguments.as_slice() {
            ["1", store, rest @ ..] => by_first(store, rest).map_err(|e| format!("{e:?}")),
            ["2", store, rest @ ..] => by_second(store, rest).map_err(|e| format!("{e:?}")),
            _ => return Err(()),
        };
        let text = answer.unwrap_or_else(|error| error);
        let _ = stdout::get_stdout().blocking_write_and_flush(text.as_bytes());
        Ok(())
    }
}

fn text(value: Option<Vec<u8>>) -> String {
    value.map_or("none".to_owned(), |value| String::from_utf8_lossy(&value).into_owned())
}

fn by_first(store: &str, rest: &[&str]) -> Result<String, first::store::Error> {
    let bucket = first::store::open(store)?;
    Ok(match rest {
        ["get", key] => {
            let many = first::batch::get_many(&bucket, &[(*key).to_owned()])?;
            assert_eq!(many[0].is_some(), bucket.exists(key)?);
            text(bucket.get(key)?)
        }
        ["set", key, value] => format!("{:?}", bucket.set(key, value.as_bytes())?),
        ["delete", key] => format!("{:?}", bucket.delete(key)?),
        ["add", key, delta] => {
            first::atomics::increment(&bucket, key, delta.parse().unwrap_or_default())?.to_string()
        }
        _ => {
            let mut keys = bucket.list_keys(None)?.keys;
            keys.sort();
            keys.join(" ")
        }
    })
}

fn by_second(store: &str, rest: &[&str]) -> Result<String, second::store::Error> {
    let bucket = second::store::open(store)?;
    Ok(match rest {
        ["get", key] => {
            let many = second::batch::get_many(&bucket, &[(*key).to_owned()])?;
            assert_eq!(many[0].is_some(), bucket.exists(key)?);
            text(bucket.get(key)?)
        }
        ["set", key, value] => {
            format!("{:?}", second::batch::set_many(&bucket, &[((*key).to_owned(), value.as_bytes().to_vec())])?)
        }
        ["delete", key] => format!("{:?}", second::batch::delete_many(&bucket, &[(*key).to_owned()])?),
        ["add", key, delta] => {
            second::atomics::increment(&bucket, key, delta.parse().unwrap_or_default())?.to_string()
        }
        [how @ ("swap" | "late-swap"), key, value] => {
            let cas = second::atomics::Cas::new(&bucket, key)?;
            let was = text(cas.current()?);
            if *how == "late-swap" {
                bucket.set(key, b"meanwhile")?;
            }
            match second::atomics::swap(cas, value.as_bytes()) {
                Ok(()) => format!("swapped {was}"),
                Err(CasError::CasFailed(now)) => format!("it is {} now", text(now.current()?)),
                Err(CasError::StoreError(error)) => return Err(error),
            }
        }
        _ => {
            let mut keys = bucket.list_keys(None)?.keys;
            keys.sort();
            keys.join(" ")
        }
    })
}

bindings::export!(TryStores with_types_in bindings);
