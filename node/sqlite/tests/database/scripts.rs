//! The splitting of scripts into statements.

use orbweave_sqlite::split_statements;
use std::time::{Duration, Instant};

#[test]
fn semicolons_in_quotes_comments_and_triggers_end_no_statement() {
    let statements = [
        "SELECT ';''x', \";\", `;`, [;], 'é' /* ; **/ - -1 / 2;",
        "-- ;\nCREATE TABLE trigger_ (end);",
        "create temp trigger a after insert on t begin select case 1 when 1 then 2 end; select 1; /**/ End ;",
        "EXPLAIN QUERY PLAN CREATE TRIGGER b AFTER INSERT ON t BEGIN SELECT 1; END;",
        "DROP TRIGGER a;",
        "END;",
        "SELECT 'open; SELECT 1;",
    ];
    assert_eq!(split_statements(&statements.join(" ;\n")), statements);
    assert_eq!(split_statements("; /* a; */ ; -- b;"), [""; 0]);
}

#[test]
fn splitting_takes_linear_time_and_stops_at_a_statement_that_is_too_long() {
    let started = Instant::now();
    for (start, end) in [("SELECT '", "';"), ("SELECT /*", "*/;"), ("CREATE TRIGGER a BEGIN ", "END;")] {
        let [allowed, too_long] = [500_000, 2 << 20].map(|count| format!("{start}{}", ";".repeat(count)));
        assert_eq!(split_statements(&allowed).len(), 1);
        assert_eq!(split_statements(&format!("{allowed}{end} SELECT 1;")).len(), 2);
        assert_eq!(split_statements(&format!("SELECT 1; {too_long}{end} SELECT 1;")).len(), 2);
    }
    assert!(started.elapsed() < Duration::from_secs(20));
}
