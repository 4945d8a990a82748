//! Test component whose functions run one statement through one async SQL interface, and return the result as text.

use bindings::spin::postgres::postgres;
use bindings::spin::sqlite::sqlite;
use bindings::wasmcloud::postgres::{prepared, query, types};

mod bindings {
    wit_bindgen::generate!({
        inline: "
            package test:try-sql-async;
            world try-sql-async {
                import spin:sqlite/sqlite@3.1.0;
                import spin:postgres/postgres@4.2.0;
                include wasmcloud:postgres/served@0.2.0;

                export sqlite: async func(sql: string) -> string;
                export postgres: async func(sql: string) -> string;
                export wasmcloud: async func(sql: string) -> string;
                export hoard: async func(sql: string, count: u32) -> string;
            }
        ",
        path: [
            "../../../../../wit/spin/sqlite-3.wit",
            "../../../../../wit/spin/postgres-4.wit",
            "../../../../../wit/wasmcloud/postgres-0.2.wit",
        ],
        world: "test:try-sql-async/try-sql-async",
        generate_all,
    });
}

struct TrySql;

impl bindings::Guest for TrySql {
    async fn sqlite(sql: String) -> String {
        let result: Result<_, sqlite::Error> = async {
            let db = sqlite::Connection::open_async("default".into()).await?;
            let (columns, mut stream, outcome) = db.execute_async(sql, vec![sqlite::Value::Integer(1)]).await?;
            let mut rows = Vec::new();
            while let Some(row) = stream.next().await {
                rows.push(row.values);
            }
            outcome.await?;
            Ok((columns, rows, db.changes_async().await, db.last_insert_rowid_async().await))
        }
        .await;
        format!("{result:?}")
    }

    async fn postgres(sql: String) -> String {
        let result: Result<_, postgres::Error> = async {
            let built = postgres::ConnectionBuilder::new("default").build_async().await?;
            let count = built.execute_async(sql.clone(), Vec::new()).await?;
            let db = postgres::Connection::open_async("default".into()).await?;
            let (columns, rows, outcome) = db.query_async(sql, Vec::new()).await?;
            let rows = rows.collect().await;
            outcome.await?;
            Ok((columns, rows, count))
        }
        .await;
        format!("{result:?}")
    }

    async fn wasmcloud(sql: String) -> String {
        let result: Result<_, types::Error> = async {
            query::query_batch(sql.clone()).await?;
            let count = prepared::exec(prepared::prepare(sql.clone()).await?, Vec::new()).await?;
            let (columns, rows, outcome) = query::query(sql, Vec::new()).await?;
            let rows = rows.collect().await;
            outcome.await?;
            Ok((columns, rows, count))
        }
        .await;
        format!("{result:?}")
    }

    /// Runs a statement several times, and neither reads nor drops its rows.
    async fn hoard(sql: String, count: u32) -> String {
        let db = sqlite::Connection::open("default").unwrap();
        for index in 0..count {
            match db.execute_async(sql.clone(), Vec::new()).await {
                Ok(result) => std::mem::forget(result),
                Err(error) => return format!("{index}: {error:?}"),
            }
        }
        "all".to_owned()
    }
}

bindings::export!(TrySql with_types_in bindings);
