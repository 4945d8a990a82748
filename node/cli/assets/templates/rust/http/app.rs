//! An HTTP service that keeps notes in a key-value store.

use http::{Method, Request, Response, StatusCode};

/// A key-value store.
pub trait Store {
    /// Returns the value of a key, if it has one.
    fn get(&self, key: &str) -> Result<Option<Vec<u8>>, String>;
    /// Sets the value of a key.
    fn set(&self, key: &str, value: &[u8]) -> Result<(), String>;
}

/// Handles a request. An error is logged, and the client gets the status 500.
pub fn handle(request: &Request<Vec<u8>>, store: &impl Store) -> Result<Response<Vec<u8>>, String> {
    let path = request.uri().path();
    let note = path.strip_prefix("/notes/").filter(|key| !key.is_empty());
    match (request.method(), note) {
        (&Method::GET, None) if path == "/" => text(StatusCode::OK, "Hello, world!\n"),
        (&Method::GET, Some(key)) => match store.get(key)? {
            Some(note) => text(StatusCode::OK, note),
            None => text(StatusCode::NOT_FOUND, "No such note\n"),
        },
        (&Method::PUT, Some(key)) => {
            store.set(key, request.body())?;
            text(StatusCode::NO_CONTENT, "")
        }
        _ => text(StatusCode::NOT_FOUND, "Not found\n"),
    }
}

fn text(status: StatusCode, body: impl Into<Vec<u8>>) -> Result<Response<Vec<u8>>, String> {
    let response = Response::builder().status(status).header("content-type", "text/plain; charset=utf-8");
    response.body(body.into()).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;
    use std::collections::HashMap;

    #[derive(Default)]
    struct MemoryStore(RefCell<HashMap<String, Vec<u8>>>);

    impl Store for MemoryStore {
        fn get(&self, key: &str) -> Result<Option<Vec<u8>>, String> {
            Ok(self.0.borrow().get(key).cloned())
        }

        fn set(&self, key: &str, value: &[u8]) -> Result<(), String> {
            self.0.borrow_mut().insert(key.to_owned(), value.to_vec());
            Ok(())
        }
    }

    #[test]
    fn note_is_stored() {
        let store = MemoryStore::default();
        let get = Request::get("/notes/monday").body(Vec::new()).unwrap();
        assert_eq!(handle(&get, &store).unwrap().status(), 404);
        handle(&Request::put("/notes/monday").body(b"buy milk".to_vec()).unwrap(), &store).unwrap();
        assert_eq!(handle(&get, &store).unwrap().body(), b"buy milk");
    }
}
