//! Conversions of values, with the server as the reference.

use crate::fixture::*;
use orbweave_requires::requires;
use orbweave_sql::postgres::Value::*;
use orbweave_sql::postgres::{Connection, Date, Error, Time, Type, Value};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

const NOON: Time = Time { hour: 12, minute: 3, second: 4, nanosecond: 5000 };
const LEAP_DAY: Date = Date::Day(2024, 2, 29);

async fn row(connection: &Arc<dyn Connection>, sql: String, parameters: Vec<Value>) -> Vec<Value> {
    let result = connection.query(sql.clone(), parameters, TIMEOUT).await;
    result.unwrap_or_else(|error| panic!("{sql}: {error}")).rows.remove(0)
}

fn examples() -> Vec<(&'static str, &'static str, Value)> {
    let number = |text: &str| Numeric(text.to_owned());
    let two_points = || Points(vec![(0.0, 1.0), (1.0, 3.0)]);
    vec![
        ("bool", "t", Bool(true)),
        ("\"char\"", "A", Int16(65)),
        ("\"char\"", "\\377", Int16(-1)),
        ("int2", "-32768", Int16(i16::MIN)),
        ("int4", "7", Int32(7)),
        ("int8", "-9223372036854775808", Int64(i64::MIN)),
        ("oid", "4294967295", Int64(u32::MAX.into())),
        ("float4", "0.1", Float32(0.1)),
        ("float8", "1.5e300", Float64(1.5e300)),
        ("float8", "-Infinity", Float64(f64::NEG_INFINITY)),
        ("numeric", "NaN", number("NaN")),
        ("numeric", "-0.000010", number("-0.000010")),
        ("text", "é \"a\\\" ,{} NULL", text("é \"a\\\" ,{} NULL")),
        ("varchar", "NULL", text("NULL")),
        ("char(3)", "a", text("a  ")),
        ("name", "", text("")),
        ("citext", "Ab", text("Ab")),
        ("mood", "fine", text("fine")),
        ("positive", "3", Int32(3)),
        ("xml", "<a/>", text("<a/>")),
        ("json", "{\"a\":1}", text("{\"a\":1}")),
        ("jsonb", "{\"a\":1}", text("{\"a\": 1}")),
        ("uuid", "000102030405060708090A0B0C0D0E0F", text("00010203-0405-0607-0809-0a0b0c0d0e0f")),
        ("inet", "192.0.2.1", text("192.0.2.1")),
        ("cidr", "2001:db8::/32", text("2001:db8::/32")),
        ("bytea", "\\x005cff", Bytes(vec![0, b'\\', 255])),
        ("bit(3)", "101", Bits(3, vec![0xa0])),
        ("varbit", "111111110", Bits(9, vec![255, 0])),
        ("macaddr", "01:02:03:04:05:06", MacAddress(vec![1, 2, 3, 4, 5, 6])),
        ("macaddr8", "01:02:03:04:05:06:07:08", MacAddress(vec![1, 2, 3, 4, 5, 6, 7, 8])),
        ("date", "2024-02-29", Value::Date(LEAP_DAY)),
        ("date", "0044-03-15 BC", Value::Date(Date::Day(-43, 3, 15))),
        ("date", "infinity", Value::Date(Date::Infinity)),
        ("time", "24:00", Value::Time(Time { hour: 24, ..Time::default() })),
        ("timetz", "12:03:04.000005-03:30", TimeTz(NOON, -12_600)),
        ("timestamp", "0001-01-01 12:03:04.000005 BC", Timestamp(Date::Day(0, 1, 1), NOON)),
        ("timestamp", "-infinity", Timestamp(Date::NegativeInfinity, Time::default())),
        ("timestamptz", "2024-02-29 14:03:04.000005+02", Timestamp(LEAP_DAY, NOON)),
        (
            "interval",
            "-1 month +2 days -3 seconds",
            Interval { months: -1, days: 2, microseconds: -3_000_000 },
        ),
        ("point", "(1.5,-2)", Points(vec![(1.5, -2.0)])),
        ("line", "{2,-1,1}", two_points()),
        ("lseg", "(0,1),(1,3)", two_points()),
        ("box", "(0,1),(1,3)", two_points()),
        ("path", "[(0,1),(1,3)]", two_points()),
        ("polygon", "(0,1),(1,3)", two_points()),
        ("circle", "<(1,2),3>", Circle((1.0, 2.0), 3.0)),
        ("pg_lsn", "1/A", Lsn((1 << 32) + 10)),
        (
            "hstore",
            "a=>NULL,bb=>\"\\\"\"",
            Hstore(vec![("a".into(), None), ("bb".into(), Some("\"".into()))]),
        ),
        ("int4range", "[1,5)", Range(Box::new((Included(Int32(1)), Excluded(Int32(5)))))),
        ("numrange", "(,1.50]", Range(Box::new((Unbounded, Included(number("1.50")))))),
        ("int8range", "empty", EmptyRange),
        ("int2vector", "1 2", Array(vec![Int16(1), Int16(2)])),
    ]
}

#[requires("pg_ctlcluster")]
#[tokio::test]
async fn values_equal_their_literals_in_both_directions() {
    let server = Postgres::start();
    let connection = server.admin();
    let setup = "CREATE EXTENSION hstore; CREATE EXTENSION citext; CREATE TYPE mood AS ENUM ('fine'); \
        CREATE DOMAIN positive AS int CHECK (VALUE > 0); \
        SET TimeZone = 'Asia/Tokyo'; SET DateStyle = 'German'; SET IntervalStyle = 'sql_standard'";
    run(&connection, setup).await;
    for (name, literal, value) in examples() {
        let array = Array(vec![value.clone(), Null, value.clone()]);
        let sql = format!("SELECT '{literal}'::{name}, $1::{name}, $2::{name}[], $3::{name}");
        let found = row(&connection, sql, vec![value.clone(), array.clone(), Null]).await;
        assert_eq!(found, [value.clone(), value, array, Null], "{name}");
    }
    let matrix = Array(vec![Array(vec![Int32(1), Null]), Array(vec![Int32(3), Int32(4)])]);
    let midnight = |day| Timestamp(day, Time::default());
    for (name, parameter, expected) in [
        ("int4[]", matrix.clone(), matrix),
        ("text[]", Array(vec![]), Array(vec![])),
        ("int2", Int64(5), Int16(5)),
        ("int8", Float64(5.0), Int64(5)),
        ("money", Numeric("1.5".into()), Int64(150)),
        ("jsonb", Bytes(b"[1]".to_vec()), text("[1]")),
        ("bytea", text("\\x"), Bytes(b"\\x".to_vec())),
        ("timestamptz", UnixTime(-86_400), midnight(Date::Day(1969, 12, 31))),
        (
            "timestamptz",
            TimestampAtOffset(LEAP_DAY, Time { hour: 13, ..NOON }, 3600),
            Timestamp(LEAP_DAY, NOON),
        ),
        ("tid", Other(vec![0, 0, 0, 1, 0, 2]), Other(vec![0, 0, 0, 1, 0, 2])),
    ] {
        assert_eq!(
            row(&connection, format!("SELECT $1::{name}"), vec![parameter]).await,
            [expected],
            "{name}"
        );
    }
    let with_offset = vec![TimestampAtOffset(LEAP_DAY, NOON, 3600)];
    let refused = connection.query("SELECT $1::timestamp".into(), with_offset, TIMEOUT).await;
    assert!(matches!(&refused, Err(Error::Parameter(reason)) if reason.contains("UTC")), "{refused:?}");
    let empty =
        connection.query("SELECT '{}'::int8[] AS a WHERE false".into(), vec![], TIMEOUT).await.unwrap();
    let column = &empty.columns[0];
    assert_eq!((&*column.name, &*column.type_name), ("a", "_int8"));
    assert_eq!(column.data_type, Type::Array(Box::new(Type::Int64)));

    let mut random = fastrand::Rng::with_seed(65);
    for _ in 0..300 {
        let digits: String =
            (0..random.usize(1..30)).map(|_| ['0', random.digit(10)][random.usize(..2)]).collect();
        let number = format!("{}{digits}e{}", ["", "-"][random.usize(..2)], random.i32(-40..40));
        let found =
            row(&connection, "SELECT $1::numeric, $1::numeric::text".into(), vec![Numeric(number)]).await;
        assert!(matches!(&found[..], [Numeric(ours), Text(theirs)] if ours == theirs), "{found:?}");
    }
    let days = "SELECT d, extract(year FROM d)::int, extract(month FROM d)::int, extract(day FROM d)::int FROM \
        (SELECT date '2000-01-01' + generate_series(-2000, 2000) UNION ALL \
         SELECT date '2100-01-01' + generate_series(0, 400) UNION ALL \
         SELECT date '2000-01-01' + generate_series(-2451545, 2145031948, 1000003)) days (d)";
    for found in connection.query(days.into(), vec![], TIMEOUT).await.unwrap().rows {
        let [ours, Int32(year), Int32(month), Int32(day)] = &found[..] else { panic!("{found:?}") };
        assert_eq!(*ours, Value::Date(Date::Day(year + i32::from(*year < 0), *month as u8, *day as u8)));
    }
}
