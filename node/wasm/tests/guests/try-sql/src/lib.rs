//! Test component whose functions run one statement through one SQL interface, and return the result as text.

use bindings::fermyon::spin::{postgres as postgres_2, sqlite as sqlite_2};
use bindings::spin::postgres3_0_0::postgres as postgres_3;
use bindings::spin::postgres4_2_0::postgres as postgres_4;
use bindings::spin::sqlite::sqlite as sqlite_3;
use bindings::wasmcloud::postgres::{prepared, query, types};
use std::sync::OnceLock;

mod bindings {
    wit_bindgen::generate!({
        inline: "
            package test:try-sql;
            world try-sql {
                import fermyon:spin/sqlite@2.0.0;
                import fermyon:spin/postgres@2.0.0;
                import spin:sqlite/sqlite@3.1.0;
                import spin:postgres/postgres@3.0.0;
                import spin:postgres/postgres@4.2.0;
                include wasmcloud:postgres/served@0.1.1-draft;

                export sqlite: func(version: u8, database: string, sql: string) -> string;
                export postgres: func(version: u8, address: string, sql: string) -> string;
                export wasmcloud: func(sql: string) -> string;
                export prepare: func(sql: string) -> string;
                export keep: func() -> string;
                export leak: func(count: u32) -> string;
            }
        ",
        path: [
            "../../../../../wit/spin/spin-2.wit",
            "../../../../../wit/spin/sqlite-3.wit",
            "../../../../../wit/spin/postgres-3.wit",
            "../../../../../wit/spin/postgres-4.wit",
            "../../../../../wit/wasmcloud/postgres-0.1.wit",
        ],
        world: "test:try-sql/try-sql",
        generate_all,
    });
}

struct TrySql;

impl bindings::Guest for TrySql {
    fn sqlite(version: u8, database: String, sql: String) -> String {
        if version == 2 {
            let parameters = [sqlite_2::Value::Integer(-7), sqlite_2::Value::Null];
            let result = sqlite_2::Connection::open(&database).and_then(|db| db.execute(&sql, &parameters));
            return format!("{result:?}");
        }
        use sqlite_3::Value::{Blob, Real, Text};
        let result = sqlite_3::Connection::open(&database).and_then(|db| {
            let rows = db.execute(&sql, &[Real(0.5), Text("a".into()), Blob(vec![1])])?;
            Ok((rows, db.changes(), db.last_insert_rowid()))
        });
        format!("{result:?}")
    }

    fn postgres(version: u8, address: String, sql: String) -> String {
        macro_rules! run {
            ($connection:expr, $parameters:expr) => {{
                let run = || -> Result<_, _> {
                    let db = $connection?;
                    db.query(&sql, &$parameters).and_then(|rows| Ok((rows, db.execute(&sql, &[])?)))
                };
                format!("{:?}", run())
            }};
        }
        match version {
            2 => run!(postgres_2::Connection::open(&address), [postgres_2::ParameterValue::Uint64(u64::MAX)]),
            3 => run!(postgres_3::Connection::open(&address), [postgres_3::ParameterValue::Date((2024, 2, 29))]),
            _ => {
                use postgres_4::ParameterValue::{ArrayStr, Jsonb, RangeInt32};
                let builder = postgres_4::ConnectionBuilder::new(&address);
                builder.set_ca_root("PEM").unwrap();
                let from_one = RangeInt32((Some((1, postgres_4::RangeBoundKind::Inclusive)), None));
                run!(builder.build(), [Jsonb(b"{}".into()), from_one.clone(), ArrayStr(vec![None])])
            }
        }
    }

    /// Runs a query, and then a second one with the first row as its parameters.
    fn wasmcloud(sql: String) -> String {
        let result = query::query(&sql, &[]).and_then(|rows| {
            let values: Vec<_> = rows[0].iter().map(|cell| cell.value.clone()).collect();
            query::query(&sql, &values)
        });
        format!("{result:?}")
    }

    fn prepare(sql: String) -> String {
        let run = |token: &str| prepared::exec(token, &[types::PgValue::Serial(3)]);
        format!("{:?} {:?} {:?}", prepared::prepare(&sql).map(|token| run(&token)), run(&sql), query::query_batch(&sql))
    }

    /// Begins transactions on connections that outlive the call.
    fn keep() -> String {
        static KEPT: OnceLock<(sqlite_3::Connection, postgres_4::Connection)> = OnceLock::new();
        let (sqlite, postgres) = KEPT.get_or_init(|| {
            (sqlite_3::Connection::open("default").unwrap(), postgres_4::Connection::open("default").unwrap())
        });
        let outcomes = [
            sqlite.execute("begin", &[]).is_ok(),
            postgres.execute("begin", &[]).is_ok(),
            query::query_batch("begin").is_ok(),
        ];
        format!("{outcomes:?}")
    }

    fn leak(count: u32) -> String {
        format!("{:?}", (0..count).try_for_each(|_| sqlite_3::Connection::open("default").map(std::mem::forget)))
    }
}

bindings::export!(TrySql with_types_in bindings);
