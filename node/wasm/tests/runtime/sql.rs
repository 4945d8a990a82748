//! Tests the SQL interfaces with real guests, and databases that record their calls.

mod databases;

use crate::reuse::{Policy, REUSE};
use crate::support::{Bench, LIMITS, SECOND, bench, built_guest, capture_log, verified, wat_component};
use databases::Databases;
use orbweave_sql::postgres::{Column, Date, Rows, Time, Type, Value};
use orbweave_wasm::{
    Answer, Answered, CallError, HostBindings, Lacking, Link, LogLine, Service, unmet_imports,
};
use std::ops::Bound;
use std::sync::{Arc, Mutex};
use std::time::Duration;

struct Guest {
    service: Service,
    databases: Databases,
    log: Arc<Mutex<Vec<LogLine>>>,
}

impl Guest {
    async fn start(bench: &Bench, name: &str, is_reused: bool) -> Self {
        let (databases, (sink, log)) = (Databases::default(), capture_log());
        let mut bindings = HostBindings::default();
        bindings.providers.sqlite = Some(Arc::new(databases.clone()));
        bindings.providers.postgres = Some(Arc::new(databases.clone()));
        bindings.providers.reuse = is_reused.then(|| Policy::new(REUSE) as _);
        let loaded = bench.runtime.load(&verified(name, built_guest(name))).await.unwrap();
        let service = bench.runtime.start_with(&loaded, LIMITS, Vec::new(), sink, bindings).unwrap();
        Self { service, databases, log }
    }

    async fn expect(&self, function: &str, arguments: &str, parts: &[&str]) {
        assert_has(&self.service.call(function, arguments, 10 * SECOND).await.unwrap(), parts);
    }

    fn expect_in_log(&self, part: &str) {
        assert_has(&format!("{:?}", self.log.lock().unwrap()), &[part]);
    }

    fn set_row(&self, cells: Vec<(Type, Value)>) {
        let column = |data_type| Column { name: "c".into(), type_name: "odd".into(), data_type };
        let (columns, row) = cells.into_iter().map(|(of, value)| (column(of), value)).unzip();
        *self.databases.rows.lock().unwrap() = Rows { columns, rows: vec![row] };
        self.databases.take_events();
    }
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    let text = text.replace("\\\"", "'");
    parts.iter().for_each(|part| assert!(text.contains(part), "no {part} in {text}"));
}

fn array(of: Type, items: Vec<Value>) -> (Type, Value) {
    (Type::Array(Box::new(of)), Value::Array(items))
}

const NOON: Time = Time { hour: 12, minute: 1, second: 2, nanosecond: 3_000 };

#[tokio::test(flavor = "multi_thread")]
async fn sqlite_passes_values_and_errors_and_closes_connections_at_the_deadline() {
    let bench = bench();
    let guest = Guest::start(&bench, "try-sql", false).await;
    guest
        .expect("sqlite", r#"2, "default", "a""#, &["columns: ['c']", "[Value::Integer(-7), Value::Null]"])
        .await;
    let values = "[Value::Real(0.5), Value::Text('a'), Value::Blob([1])]";
    guest.expect("sqlite", r#"3, "default", "a""#, &[values, ", 3, 9))"]).await;
    assert!((SECOND..=8 * SECOND).contains(&*guest.databases.timeout.lock().unwrap()));
    guest.expect("sqlite", r#"3, "default", "lost""#, &["Io('indeterminate: lost')"]).await;
    guest.expect("sqlite", r#"3, "default", "full""#, &["DatabaseFull"]).await;
    guest.expect("sqlite", r#"2, "other", "a""#, &["NoSuchDatabase"]).await;
    guest.expect_in_log("add it to `uses.sqlite`");
    guest.expect("leak", "64", &["Ok(())"]).await;
    guest.expect("leak", "65", &["unavailable: the instance has 64 database connections"]).await;

    let guest = Guest::start(&bench, "try-sql", true).await;
    let hung = guest.service.call("sqlite", r#"3, "default", "hang""#, SECOND / 2).await;
    assert!(matches!(hung, Err(CallError::DeadlineExceeded)), "{hung:?}");
    guest.databases.wait_for("close").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reused_instance_keeps_its_connections_but_not_their_transactions() {
    let bench = bench();
    let guest = Guest::start(&bench, "try-sql", true).await;
    for _ in 0..3 {
        guest.expect("keep", "", &["[true, true, true]"]).await;
        guest.databases.wait_for("end session").await;
        // Only the connection without a handle is closed.
        let events = guest.databases.take_events();
        assert_eq!(events, ["begin", "begin []", "batch begin", "close", "rollback", "end session"]);
    }
    // Handles that are never dropped cost the instance, and fail no call.
    for _ in 0..10 {
        guest.expect("leak", "30", &["Ok(())"]).await;
    }
    guest.expect_in_log("too many database connections");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_version_of_spin_gets_the_values_and_errors_that_it_has_types_for() {
    let bench = bench();
    let guest = Guest::start(&bench, "try-sql", false).await;
    let up_to_ten = Value::Range(Box::new((Bound::Unbounded, Bound::Excluded(Value::Int64(10)))));
    guest.set_row(vec![
        (Type::Int32, Value::Int32(1)),
        (Type::Text, Value::Null),
        (Type::Numeric, Value::Numeric("1.50".into())),
        (Type::TimestampTz, Value::Timestamp(Date::Day(2024, 2, 29), NOON)),
        (Type::Range(Box::new(Type::Int64)), up_to_ten),
        array(Type::Int16, vec![Value::Int16(2), Value::Null]),
        (Type::Other, Value::Other(vec![7])),
    ]);
    let noon = "DbValue::Datetime((2024, 2, 29, 12, 1, 2, 3000))";
    let cases: [(u8, &[&str], &str, &str); 3] = [
        (
            2,
            &["Str('1.50'), DbValue::Unsupported"],
            "Numeric(\"18446744073709551615\")",
            "postgres 23505: duplicate",
        ),
        (3, &["Str('1.50')", noon], "Date(Day(2024, 2, 29))", "postgres 23505: duplicate"),
        (
            4,
            &[
                "Decimal('1.50')",
                noon,
                "RangeInt64((None, Some((10, RangeBoundKind::Exclusive))))",
                "ArrayInt32([Some(2), None])",
                "Other('odd')",
                "Unsupported([7])",
            ],
            "Text(\"{}\"), Range((Included(Int32(1)), Unbounded)), Array([Null])",
            "code: '23505'",
        ),
    ];
    for (version, values, parameters, refusal) in cases {
        let call = |address: &str, sql: &str| format!("{version}, {address:?}, {sql:?}");
        let common = ["[[DbValue::Int32(1), DbValue::DbNull, ", ", 5))"];
        guest.expect("postgres", &call("default", "a"), &[&common, values].concat()).await;
        let events = guest.databases.take_events();
        assert!(events.contains(&format!("query [{parameters}]")), "{events:?}");
        assert_eq!(events.contains(&"PEM".to_owned()), version == 4);
        guest.expect("postgres", &call("default", "refused"), &["QueryFailed(", refusal]).await;
        guest.expect("postgres", &call("default", "lost"), &["ConnectionFailed('indeterminate: "]).await;
        guest.expect("postgres", &call("other", "a"), &["ConnectionFailed('denied: "]).await;
    }
    guest.set_row(vec![(Type::Money, Value::Int64(150)), array(Type::Money, vec![Value::Int64(150)])]);
    let unsupported = "[[DbValue::Unsupported([]), DbValue::Unsupported([])]]";
    guest.expect("postgres", r#"4, "default", "a""#, &[unsupported]).await;
    guest.set_row(vec![(Type::Date, Value::Date(Date::Infinity))]);
    guest
        .expect("postgres", r#"4, "default", "a""#, &["ValueConversionFailed", "cast the column to text"])
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn values_of_wasmcloud_return_to_the_database_unchanged() {
    let bench = bench();
    let guest = Guest::start(&bench, "try-sql", false).await;
    let floats = [0.0, -0.0, 0.1, f64::MAX, f64::MIN_POSITIVE, 5e-324, f64::NEG_INFINITY, f64::NAN];
    let cells = vec![
        array(Type::Float64, floats.map(Value::Float64).into()),
        array(Type::Float32, [1.0, 1e-45, f32::MAX, f32::INFINITY, f32::NAN].map(Value::Float32).into()),
        (Type::Int64, Value::Int64(i64::MIN)),
        (Type::Bool, Value::Null),
        (Type::Varchar, Value::Text("å".into())),
        array(Type::Jsonb, vec![Value::Text("{}".into())]),
        (Type::Varbit, Value::Bits(3, vec![0xa0])),
        (Type::MacAddress, Value::MacAddress(vec![1, 2, 3, 4, 5, 6])),
        (Type::Date, Value::Date(Date::NegativeInfinity)),
        (Type::Timestamp, Value::Timestamp(Date::Day(2024, 2, 29), NOON)),
        (Type::Box, Value::Points(vec![(0.0, 1.0), (2.5, 3.0)])),
        (Type::Circle, Value::Circle((1.0, 2.0), 3.0)),
        (Type::Hstore, Value::Hstore(vec![("a".into(), None)])),
    ];
    let expected = format!("query {:?}", Vec::from_iter(cells.iter().map(|(_, value)| value)));
    guest.set_row(cells);
    guest.expect("wasmcloud", r#""a""#, &["column-name: 'c'", "Float4Array([(8388608, -23, 1), "]).await;
    assert_eq!(guest.databases.take_events()[1], expected);
    guest.set_row(vec![array(Type::Int32, vec![Value::Null])]);
    guest.expect("wasmcloud", r#""a""#, &["Unexpected('conversion: "]).await;
    guest.expect("wasmcloud", r#""refused""#, &["InvalidQuery('postgres 23505"]).await;

    // The text of a statement is not its token.
    guest
        .expect(
            "prepare",
            r#""a""#,
            &["Ok(Ok(5)) Err(PreparedStatementExecError::UnknownPreparedQuery) Ok(())"],
        )
        .await;
    guest.databases.wait_for("a [Int64(3)]").await;
    guest.expect("prepare", r#""refused""#, &["Err(StatementPrepareError::Unexpected('postgres 23505"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn async_interfaces_stream_rows_within_a_memory_limit() {
    let bench = bench();
    let guest = Guest::start(&bench, "try-sql-async", true).await;
    guest
        .expect("sqlite", r#""a""#, &["Ok((['c'], [[Value::Integer(1)], [Value::Integer(1)]], 3, 9))"])
        .await;
    guest.expect("sqlite", r#""none""#, &["Ok((['c'], [], 3, 9))"]).await;
    guest.expect("sqlite", r#""full""#, &["DatabaseFull"]).await;
    guest.set_row(vec![(Type::Int32, Value::Int32(1))]);
    guest.expect("postgres", r#""a""#, &["[[DbValue::Int32(1)]], 5))"]).await;
    guest.expect("wasmcloud", r#""a""#, &["Ok((['c'], [[PgValue::Int4(1)]], 5))"]).await;
    guest.expect("wasmcloud", r#""refused""#, &["QueryFailed(", "code: '23505'"]).await;
    guest.expect("hoard", r#""none", 3"#, &["all"]).await;
    assert!(guest.log.lock().unwrap().iter().all(|line| !line.text.contains("unread")));

    // The second call gets as far as the first, because it has a fresh instance.
    for _ in 0..2 {
        guest.expect("hoard", r#""large", 9"#, &["2: Error::Io('too-large: the statement ran"]).await;
    }
    guest.expect_in_log("its rows unread");
}

struct Refusal;

impl Answer for Refusal {
    fn call(&self, function: String, _: Vec<u8>, _: Duration) -> Answered {
        Box::pin(async move { Err(format!("the link got {function}")) })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_database_the_imports_need_stubs_or_a_link() {
    let bench = bench();
    let start = async |component, stubs_unknown_imports, links: &[Link]| {
        let loaded = bench.runtime.load(&component).await.unwrap();
        let mut bindings = HostBindings::default();
        (bindings.stubs_unknown_imports, bindings.links) = (stubs_unknown_imports, links);
        bench.runtime.start_with(&loaded, LIMITS, Vec::new(), Arc::new(|_| {}), bindings)
    };
    let guest = || verified("try-sql", built_guest("try-sql"));
    let error = start(guest(), false, &[]).await.err().unwrap().to_string();
    assert_has(&error, &["names no SQLite database: add", "names no PostgreSQL database: add"]);

    let link = Link { import: "wasmcloud:postgres/query".into(), answer: Arc::new(Refusal) };
    let service = start(guest(), true, &[link]).await.unwrap();
    assert_has(&service.call("sqlite", r#"3, "default", "a""#, SECOND).await.unwrap(), &["NoSuchDatabase"]);
    assert_has(
        &service.call("postgres", r#"4, "default", "a""#, SECOND).await.unwrap(),
        &["`uses.postgres`"],
    );
    let linked = service.call("wasmcloud", r#""a""#, SECOND).await.unwrap_err().to_string();
    assert_has(&linked, &["the link got wasmcloud:postgres/query.query"]);

    // Stubs also replace other versions, and drafts with other types.
    for import in ["fermyon:spin/sqlite", "spin:sqlite/sqlite@3.2.0", "spin:postgres/postgres@4.0.0"] {
        let wat = format!(r#"(component (import "{import}" (instance (export "a" (func)))))"#);
        let lacks = unmet_imports(&wat::parse_str(&wat).unwrap()).unwrap().remove(0).lacks;
        assert_eq!(matches!(lacks, Lacking::Version(_)), !import.ends_with("4.0.0"), "{lacks:?}");
        start(wat_component("draft", &wat), true, &[]).await.unwrap();
    }
}
