//! Export, import and followers of mirrors.

use crate::{Memory, Node, Sql, TABLE, TIMEOUT, fill, integer};
use orbweave_sql::sqlite::Error;
use orbweave_sqlite::{Database, FileError, Follower, Options, Progress};
use std::collections::BTreeSet;
use std::sync::Arc;

#[tokio::test(flavor = "multi_thread")]
async fn an_ordinary_file_can_be_imported_and_exported_while_others_write() {
    let memory = Memory::new(64 << 20, 0);
    let [node, other] = [(); 2].map(|()| Node::with(&memory, |options| options.limits.log_bytes = 128 << 10));
    other.sql().ok(&format!("{TABLE}; {}; SELECT * FROM t", fill(50, 3000))).await;
    let path = |name| node.directory.path().join(name);
    let source = rusqlite::Connection::open(path("in")).unwrap();
    let settings = "PRAGMA page_size = 1024; PRAGMA auto_vacuum = FULL; PRAGMA journal_mode = WAL";
    source.execute_batch(&format!("{settings}; {TABLE}; {}", fill(600, 3000))).unwrap();
    std::fs::write(path("bad"), [1; 5000]).unwrap();
    assert!(matches!(node.database.import(path("bad"), TIMEOUT).await, Err(FileError::Invalid(_))));
    node.database.import(path("in"), TIMEOUT).await.unwrap();
    assert_eq!(other.sql().number("SELECT count(*) FROM t").await, 600);
    let writes = async {
        for _ in 0..10 {
            other
                .sql()
                .ok(&format!("BEGIN; DELETE FROM t WHERE id > 300; {}; COMMIT", fill(300, 3000)))
                .await;
            other.sql().ok(&format!("DELETE FROM t WHERE id > 300; {}", fill(300, 100))).await;
        }
    };
    let exports = async {
        for _ in 0..10 {
            node.database.export(path("out"), TIMEOUT).await.unwrap();
            let file = rusqlite::Connection::open(path("out")).unwrap();
            assert_eq!(file.query_row("PRAGMA integrity_check", [], |row| row.get(0)), Ok("ok".to_owned()));
            let count: i64 = file.query_row("SELECT count(*) FROM t", [], |row| row.get(0)).unwrap();
            assert!([300, 600].contains(&count));
        }
    };
    tokio::join!(writes, exports);
    Node::start(&memory).sql().assert_intact().await;
}

/// Brings some of the keys that differ up to date, in any order.
fn mirror_keys(home: &Memory, mirror: &Memory, percent: u64) {
    let (from, to) = (home.values.lock().unwrap(), &mut *mirror.values.lock().unwrap());
    let keys: BTreeSet<String> = from.map.keys().chain(to.map.keys()).cloned().collect();
    for key in keys.into_iter().filter(|_| mirror.random(100) < percent) {
        mirror.put(to, key.clone(), from.map.get(&key).cloned()).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_shows_whole_transactions_in_order_whatever_its_mirror_lacks() {
    let (home, mirror) = (Memory::new(8 << 20, 0), Memory::new(64 << 20, 1));
    let (node, directory) = (Node::start(&home), tempfile::tempdir().unwrap());
    node.sql().ok(&format!("{TABLE}; {}", fill(100, 3000))).await;
    let copy = directory.path().join("copy");
    let open = || {
        let follower = Follower::open(&copy).unwrap();
        let options = Options { is_read_only: true, ..Options::new(directory.path().join("cache"), 8 << 20) };
        let database = Database::open(Arc::new(follower.clone()), options).unwrap();
        (follower, Sql(database.connect(), TIMEOUT), database)
    };
    let (mut follower, mut sql, mut database) = open();
    assert!(matches!(sql.run("SELECT 1").await, Err(Error::NotApplied(_))));
    let (mut shown, mut incomplete_count) = (0, 0);
    for round in 1..=24 {
        node.sql().ok("UPDATE t SET n = n + 1, data = randomblob(3000)").await;
        let is_whole = round % 5 == 1;
        mirror_keys(&home, &mirror, if is_whole { 100 } else { 70 });
        let progress = follower.sync(mirror.link()).await.unwrap();
        incomplete_count += u32::from(progress == Progress::Incomplete);
        if round % 3 == 0 {
            std::fs::remove_dir_all(directory.path().join("cache")).unwrap();
            (follower, sql, database) = open();
        }
        let rows = sql.run("SELECT DISTINCT n FROM t").await.unwrap().rows;
        assert!(rows.len() == 1 && integer(&rows[0][0]) >= if is_whole { round } else { shown });
        shown = integer(&rows[0][0]);
    }
    assert!(incomplete_count > 3);
    assert!(std::fs::read_dir(&copy).unwrap().count() < 50);
    assert!(matches!(sql.run("DELETE FROM t").await, Err(Error::Statement(8, _))));

    let (restored, file) = (Node::start(&Memory::new(8 << 20, 0)), directory.path().join("file"));
    database.export(file.clone(), TIMEOUT).await.unwrap();
    restored.database.import(file, TIMEOUT).await.unwrap();
    assert_eq!(restored.sql().number("SELECT sum(n) FROM t").await, shown * 100);

    std::fs::read_dir(&copy)
        .unwrap()
        .for_each(|entry| std::fs::write(entry.unwrap().path(), "damage").unwrap());
    mirror_keys(&home, &mirror, 100);
    (follower, sql, _) = open();
    assert_eq!(follower.sync(mirror.link()).await.unwrap(), Progress::Current);
    sql.assert_intact().await;
}
