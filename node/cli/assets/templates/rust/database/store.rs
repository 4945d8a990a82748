/// The table `notes`, in the database that the manifest names `default`.
struct DefaultStore;

impl app::Store for DefaultStore {
    fn get(&self, key: &str) -> Result<Option<Vec<u8>>, String> {
        let rows = execute("SELECT body FROM notes WHERE title = ?", &[Value::Text(key.to_owned())])?;
        match rows.first().map(|row| row.values.as_slice()) {
            None => Ok(None),
            Some([Value::Text(body)]) => Ok(Some(body.clone().into_bytes())),
            Some(other) => Err(format!("unexpected row: {other:?}")),
        }
    }

    fn set(&self, key: &str, value: &[u8]) -> Result<(), String> {
        let sql = "INSERT INTO notes (title, body) VALUES (?1, ?2) ON CONFLICT DO UPDATE SET body = ?2";
        let body = String::from_utf8_lossy(value).into_owned();
        execute(sql, &[Value::Text(key.to_owned()), Value::Text(body)]).map(drop)
    }
}

/// Runs one statement. For a transaction, run `BEGIN`, its statements and `COMMIT` on one connection.
fn execute(sql: &str, parameters: &[Value]) -> Result<Vec<RowResult>, String> {
    let result = Connection::open("default").and_then(|connection| connection.execute(sql, parameters));
    result.map(|result| result.rows).map_err(|error| error.to_string())
}
