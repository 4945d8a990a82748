//! Test program that performs one operation on an object container and prints the result. Its arguments are
//! the container's name and one of `put NAME TEXT`, `late-put NAME TEXT` (writes before passing the value to
//! the container), `drop NAME TEXT` (does not finish the value), `fill NAME MIB`, `early-fill NAME MIB`,
//! `sum NAME` (length and sum of all bytes), `get NAME FIRST LAST`, `info NAME`, `list`, `delete NAME…`,
//! `copy NAME CONTAINER NAME`, `move NAME CONTAINER NAME`, `clear`.

use bindings::exports::wasi::cli::run::Guest;
use bindings::wasi::blobstore::blobstore::{self, ObjectId};
use bindings::wasi::blobstore::container::Container;
use bindings::wasi::blobstore::types::{IncomingValue, OutgoingValue};
use bindings::wasi::cli::{environment, stdout};
use bindings::wasi::io::streams::StreamError;

mod bindings {
    wit_bindgen::generate!({
        inline: "
            package test:try-blobs;
            world try-blobs {
                include wasi:cli/command@0.2.12;
                import wasi:blobstore/blobstore@0.2.0-draft;
            }
        ",
        path: [
            "../../../../../wit/deps/io.wit",
            "../../../../../wit/deps/clocks.wit",
            "../../../../../wit/deps/random.wit",
            "../../../../../wit/deps/filesystem.wit",
            "../../../../../wit/deps/sockets.wit",
            "../../../../../wit/deps/cli.wit",
            "../../../../../wit/deps/blobstore.wit",
        ],
        world: "test:try-blobs/try-blobs",
        generate_all,
    });
}

struct TryBlobs;

/// The chunk that `fill` writes repeatedly.
const PIECE: [u8; 4_096] = [7; 4_096];

impl Guest for TryBlobs {
    fn run() -> Result<(), ()> {
        let arguments = environment::get_arguments();
        let arguments: Vec<&str> = arguments.iter().skip(1).map(String::as_str).collect();
        let [container, rest @ ..] = arguments.as_slice() else { return Err(()) };
        let text = answer(container, rest).unwrap_or_else(|error| format!("error: {error}"));
        let _ = stdout::get_stdout().blocking_write_and_flush(text.as_bytes());
        Ok(())
    }
}

fn answer(container: &str, rest: &[&str]) -> Result<String, String> {
    let object = |container: &str, object: &str| ObjectId { container: container.into(), object: object.into() };
    let open = blobstore::get_container(container)?;
    Ok(match rest {
        [how @ ("put" | "late-put" | "drop"), name, text] => {
            let value = OutgoingValue::new_outgoing_value();
            if *how != "late-put" {
                open.write_data(name, &value)?;
            }
            let body = value.outgoing_value_write_body().map_err(|()| "no stream")?;
            assert!(value.outgoing_value_write_body().is_err(), "it has one stream");
            body.blocking_write_and_flush(text.as_bytes()).map_err(in_words)?;
            drop(body);
            if *how == "late-put" {
                open.write_data(name, &value)?;
            }
            if *how != "drop" {
                OutgoingValue::finish(value)?;
            }
            "written".to_owned()
        }
        [how @ ("fill" | "early-fill"), name, mib] => {
            let value = OutgoingValue::new_outgoing_value();
            if *how == "fill" {
                open.write_data(name, &value)?;
            }
            let body = value.outgoing_value_write_body().map_err(|()| "no stream")?;
            for _ in 0..mib.parse::<usize>().unwrap_or_default() << 8 {
                body.blocking_write_and_flush(&PIECE).map_err(in_words)?;
            }
            drop(body);
            if *how == "early-fill" {
                open.write_data(name, &value)?;
            }
            OutgoingValue::finish(value)?;
            "written".to_owned()
        }
        ["sum", name] => {
            let value = open.get_data(name, 0, u64::MAX)?;
            let size = value.size();
            let body = IncomingValue::incoming_value_consume_async(value)?;
            let (mut len, mut sum) = (0, 0);
            loop {
                match body.blocking_read(1 << 16) {
                    Ok(bytes) => {
                        len += bytes.len() as u64;
                        sum += bytes.iter().map(|byte| u64::from(*byte)).sum::<u64>();
                    }
                    Err(StreamError::Closed) => break,
                    Err(error) => return Err(in_words(error)),
                }
            }
            assert_eq!(len, size);
            format!("{len} {sum}")
        }
        ["get", name, first, last] => {
            let number = |text: &str| text.parse().unwrap_or(u64::MAX);
            let value = open.get_data(name, number(first), number(last))?;
            let bytes = IncomingValue::incoming_value_consume_sync(value)?;
            String::from_utf8_lossy(&bytes).into_owned()
        }
        ["info", name] => {
            assert!(open.has_object(name)?);
            let info = open.object_info(name)?;
            assert!(info.created_at > 1_700_000_000, "{}", info.created_at);
            format!("{} {} {}", info.container, info.name, info.size)
        }
        ["list"] => {
            let (names, mut all) = (open.list_objects()?, Vec::new());
            loop {
                let (some, is_last) = names.read_stream_object_names(2)?;
                all.extend(some);
                if is_last {
                    break;
                }
            }
            all.sort();
            all.join("|")
        }
        ["delete", names @ ..] => {
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            format!("{:?}", open.delete_objects(&names)?)
        }
        ["copy", name, to, new] => {
            format!("{:?}", blobstore::copy_object(&object(container, name), &object(to, new))?)
        }
        ["move", name, to, new] => {
            format!("{:?}", blobstore::move_object(&object(container, name), &object(to, new))?)
        }
        _ => format!("{:?}", Container::clear(&open)?),
    })
}

fn in_words(error: StreamError) -> String {
    match error {
        StreamError::LastOperationFailed(error) => error.to_debug_string(),
        StreamError::Closed => "closed".to_owned(),
    }
}

bindings::export!(TryBlobs with_types_in bindings);
