//! Transfers between accounts through the replicas on three nodes, while these fail in turn.

use super::history::{self, ACCOUNTS, Call, Outcome, Snapshot, Transfer};
use super::{attempt, cut_off, database_files, run, write_links, write_migration};
use crate::damage::{damage, start_by_its_advice};
use crate::support::{CHANGE_TIMEOUT, Fleet, SeededRng, acquire_permit, is_nightly, manifest, wait_for};
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::task::JoinSet;

const HOST: &str = "bank.mesh";
const CLIENTS_PER_MACHINE: u64 = 2;
/// Number of transfers through each machine that count as progress.
const PROGRESS_TRANSFERS: usize = 4;

/// Each account fills a page, and the memos make the log long enough to be compacted often.
const SCHEMA: &str = "
CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance INTEGER NOT NULL, padding BLOB);
INSERT INTO accounts WITH RECURSIVE n(id) AS (SELECT 0 UNION ALL SELECT id + 1 FROM n WHERE id < 23)
    SELECT id, 0, randomblob(3000) FROM n;
CREATE TABLE ledger (position INTEGER PRIMARY KEY, id, source, target, amount, memo);
CREATE INDEX ledger_by_id ON ledger (id);
CREATE VIEW orders AS SELECT id, source, target, amount, memo FROM ledger;
CREATE TRIGGER book INSTEAD OF INSERT ON orders BEGIN
    UPDATE accounts SET balance = balance - new.amount WHERE id = new.source;
    UPDATE accounts SET balance = balance + new.amount WHERE id = new.target;
    INSERT INTO ledger VALUES (NULL, new.id, new.source, new.target, new.amount, new.memo);
END;";
const SNAPSHOT: &str = "SELECT coalesce(max(position), 0), \
    coalesce((SELECT id FROM ledger ORDER BY position DESC LIMIT 1), 0), \
    (SELECT group_concat(balance ORDER BY id) FROM accounts) FROM ledger";

#[derive(Debug, Clone, Copy)]
enum Fault {
    Kill,
    KillAll,
    Freeze,
    Partition,
    Damage,
    Drain,
    Loss,
}

struct Bank {
    clients: JoinSet<()>,
    shared: Arc<Mutex<Shared>>,
    fleet: Fleet,
    /// The node that is each of the three machines now.
    names: [String; 3],
    links: (TempDir, String),
    rng: SeededRng,
}

/// The state of the clients.
struct Shared {
    ingresses: [SocketAddr; 3],
    calls: Vec<Call>,
    last_id: u64,
    is_stopping: bool,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfers_are_strictly_serializable_under_faults() {
    use Fault::*;
    let _permit = acquire_permit().await;
    let seed = std::env::var("ORBWEAVE_FIRST_SEED").map_or(0, |seed| seed.parse().unwrap());
    println!("ORBWEAVE_FIRST_SEED={seed}");
    let (mut bank, mut schedule) = (Bank::open(seed).await, SeededRng(!seed));
    for _ in 0..if is_nightly() { 10 } else { 1 } {
        let mut faults = vec![Kill, KillAll, Freeze, Partition, Damage, Loss];
        faults.extend(is_nightly().then_some(Drain));
        while !faults.is_empty() {
            let fault = faults.swap_remove(schedule.below(faults.len() as u64) as usize);
            let (machine, started) = (schedule.below(3) as usize, Instant::now());
            println!("{fault:?} of {}", bank.names[machine]);
            bank.inject(fault, machine).await;
            bank.wait_for_progress(None).await;
            bank.fleet.wait_for_three_copies("bank").await;
            println!("  recovered after {:.1?}", started.elapsed());
        }
    }
    bank.audit().await;
}

impl Bank {
    async fn open(seed: u64) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let flag = write_links(directory.path(), "");
        let mut fleet = Fleet::create("n0", &[&flag]).await;
        fleet.join("n1", &[&flag]).await;
        fleet.join("n2", &[&flag]).await;
        fleet.wait_until_connected().await;
        let migrations = write_migration(directory.path(), "1.sql", SCHEMA);
        let spec = format!(
            "replicas: each-node\nlimits: {{ callTime: 4s }}\nroute: {{ host: {HOST} }}\n\
             uses: {{ sqlite: {{ default: {{ mesh: 512Mi, migrations: {migrations} }} }} }}"
        );
        fleet["n0"].deploy(&manifest("bank", "run-sql", &spec)).await;
        fleet.wait_for_three_copies("bank").await;
        let names = ["n0", "n1", "n2"].map(str::to_owned);
        let ingresses = names.each_ref().map(|name| fleet[name].ingress());
        let shared = Shared { ingresses, calls: Vec::new(), last_id: 0, is_stopping: false };
        let (shared, mut rng, mut clients) = (Arc::new(Mutex::new(shared)), SeededRng(seed), JoinSet::new());
        for client in 0..3 * CLIENTS_PER_MACHINE {
            let (shared, mut rng) = (shared.clone(), SeededRng(rng.below(u64::MAX)));
            clients.spawn(async move {
                while !shared.lock().unwrap().is_stopping {
                    call(&shared, (client % 3) as usize, Script::random(&shared, &mut rng)).await;
                    tokio::time::sleep(Duration::from_millis(rng.below(40))).await;
                }
            });
        }
        let mut bank = Self { clients, shared, fleet, names, links: (directory, flag), rng };
        bank.wait_for_progress(None).await;
        bank
    }

    /// Injects a fault, demands progress of the other machines meanwhile, and ends it.
    async fn inject(&mut self, fault: Fault, machine: usize) {
        let name = self.names[machine].clone();
        match fault {
            Fault::Kill => {
                self.fleet[&name].kill();
                self.wait_for_progress(Some(machine)).await;
                self.fleet[&name].up().await;
            }
            Fault::KillAll => {
                self.names.iter().for_each(|name| self.fleet[name].signal(Signal::KILL));
                for name in &self.names {
                    self.fleet[name].kill();
                    self.fleet[name].up().await;
                }
            }
            Fault::Freeze => {
                self.fleet[&name].signal(Signal::STOP);
                self.leave_behind(machine).await;
                self.fleet[&name].signal(Signal::CONT);
            }
            Fault::Partition => {
                write_links(self.links.0.path(), &cut_off(&name));
                wait_for("a failure on the node that is cut off", CHANGE_TIMEOUT, async || {
                    call(&self.shared, machine, Script::read()).await.is_none().then_some(())
                })
                .await;
                self.leave_behind(machine).await;
                write_links(self.links.0.path(), "");
            }
            Fault::Damage => {
                self.damage_caches().await;
                self.fleet[&name].kill();
                let file = self.fleet[&name].dir.database();
                let original = fs::read(&file).unwrap();
                let kind = damage(&file, original.clone(), &mut self.rng);
                self.wait_for_progress(Some(machine)).await;
                let remedy = start_by_its_advice(&mut self.fleet[&name], (&file, &original)).await;
                println!("  {kind} its store: {remedy}");
            }
            Fault::Drain => {
                self.replace(machine).await;
                self.fleet.drain(&name, &[]).await.ok();
                self.fleet.destroy(&name);
            }
            Fault::Loss => {
                self.fleet.destroy(&name);
                self.wait_for_progress(Some(machine)).await;
                self.replace(machine).await;
                self.fleet.any().run(&["revoke", &name]).await.ok();
            }
        }
    }

    /// Lets the others commit, and then reads through a machine that cannot have seen that.
    async fn leave_behind(&mut self, machine: usize) {
        self.wait_for_progress(Some(machine)).await;
        let shared = self.shared.clone();
        self.clients.spawn(async move { _ = call(&shared, machine, Script::read()).await });
        self.wait_for_progress(Some(machine)).await;
    }

    /// Changes the cached pages of all running nodes, and then cuts the files short.
    async fn damage_caches(&mut self) {
        let caches = wait_for("pages in every cache", CHANGE_TIMEOUT, async || {
            let files: Vec<_> = self.fleet.running().flat_map(|node| database_files(node, "cache")).collect();
            let is_filled = |file| fs::metadata(file).is_ok_and(|metadata| metadata.len() > 0);
            (files.len() == 3 && files.iter().all(is_filled)).then_some(files)
        })
        .await;
        let open = |path| fs::File::options().write(true).open(path).unwrap();
        let files: Vec<_> = caches.iter().map(open).collect();
        for file in &files {
            for start in (0..file.metadata().unwrap().len()).step_by(4_096) {
                file.write_all_at(&[self.rng.below(256) as u8; 1_024], start + self.rng.below(3_072))
                    .unwrap();
            }
        }
        self.wait_for_progress(None).await;
        files.iter().for_each(|file| file.set_len(self.rng.below(100_000)).unwrap());
    }

    /// Adds a node, and moves the machine's clients to it.
    async fn replace(&mut self, machine: usize) {
        let name = format!("n{}", self.fleet.mesh.nodes.len());
        self.fleet.join(&name, &[&self.links.1]).await;
        self.shared.lock().unwrap().ingresses[machine] = self.fleet[&name].ingress();
        self.names[machine] = name;
    }

    /// Waits until each machine has the database open, and new transfers are committed through each.
    async fn wait_for_progress(&mut self, except: Option<usize>) {
        for machine in (0..3).filter(|machine| Some(*machine) != except) {
            let node = &self.fleet[&self.names[machine]];
            wait_for(&format!("an open database on {}", node.name), CHANGE_TIMEOUT, async || {
                database_files(node, "cache").pop()
            })
            .await;
        }
        let since = Instant::now();
        wait_for("transfers through each machine", CHANGE_TIMEOUT, async || {
            self.clients.try_join_next().transpose().expect("a client failed");
            let mut counts = [0; 3];
            let shared = self.shared.lock().unwrap();
            for call in shared.calls.iter().rev().take_while(|call| call.finished > since) {
                let is_new = call.started > since && call.transfer.is_some();
                counts[call.machine] += usize::from(is_new && call.outcome == Outcome::Committed);
            }
            (0..3)
                .all(|machine| Some(machine) == except || counts[machine] >= PROGRESS_TRANSFERS)
                .then_some(())
        })
        .await;
    }

    /// Stops the clients, and checks their history against the ledger that each node returns.
    async fn audit(self) {
        self.shared.lock().unwrap().is_stopping = true;
        self.clients.join_all().await;
        let calls = std::mem::take(&mut self.shared.lock().unwrap().calls);
        let entries = "SELECT id, source, target, amount FROM ledger ORDER BY position";
        for node in self.fleet.running() {
            let statements = ["BEGIN DEFERRED", SNAPSHOT, entries, "PRAGMA integrity_check"];
            let lines = run(node, HOST, &statements).await.unwrap();
            let (end, ledger) =
                (parse_snapshot(&lines[1]), Vec::from_iter(lines[2].split(';').map(parse_entry)));
            history::check(&calls, &ledger, &end).unwrap_or_else(|violation| panic!("{violation}"));
            history::assert_falsifications_are_found(&calls, &ledger, &end);
            assert_eq!(lines[3], "ok");
        }
        let mut counts = BTreeMap::new();
        for call in &calls {
            let kind = if call.transfer.is_some() { "transfer" } else { "read" };
            *counts.entry((kind, call.outcome)).or_insert(0) += 1;
        }
        println!("{counts:?}");
    }
}

/// The statements of one request.
struct Script {
    statements: Vec<String>,
    transfer: Option<Transfer>,
    /// Whether the last statement commits the transfer.
    commits: bool,
}

impl Script {
    fn read() -> Self {
        Self { statements: vec![SNAPSHOT.to_owned()], transfer: None, commits: false }
    }

    fn random(shared: &Mutex<Shared>, rng: &mut SeededRng) -> Self {
        let id = {
            let last_id = &mut shared.lock().unwrap().last_id;
            *last_id += 1;
            *last_id
        };
        let (source, amount) = (rng.below(ACCOUNTS as u64) as usize, 1 + rng.below(1_000) as i64);
        let target = (source + 1 + rng.below(ACCOUNTS as u64 - 1) as usize) % ACCOUNTS;
        let memo_bytes = [10, 10, 3_000, 30_000][rng.below(4) as usize];
        let values = format!("{id}, {source}, {target}, {amount}, randomblob({memo_bytes})");
        // The guest writes back the balances that it has read, so a lack of isolation would lose money.
        let mut statements = vec![
            if rng.below(6) == 0 { "BEGIN DEFERRED" } else { "BEGIN" }.to_owned(),
            if rng.below(2) == 0 { SNAPSHOT } else { "SELECT 1" }.to_owned(),
            format!("SELECT balance FROM accounts WHERE id = {source}"),
            format!("SELECT balance FROM accounts WHERE id = {target}"),
            format!("UPDATE accounts SET balance = ? - {amount} WHERE id = {source}\t@2"),
            format!("UPDATE accounts SET balance = ? + {amount} WHERE id = {target}\t@3"),
            format!("INSERT INTO ledger VALUES (NULL, {values})"),
            "COMMIT".to_owned(),
        ];
        let kind = rng.below(10);
        match kind {
            0 => statements.truncate(5 + rng.below(3) as usize),
            1..3 => return Self::read(),
            3..6 => statements = vec![format!("INSERT INTO orders VALUES ({values})")],
            _ => {}
        }
        Self { statements, transfer: Some(Transfer { id, source, target, amount }), commits: kind != 0 }
    }
}

/// Sends a request, records it, and returns the state that it saw.
async fn call(shared: &Mutex<Shared>, machine: usize, script: Script) -> Option<Snapshot> {
    let (at, started) = (shared.lock().unwrap().ingresses[machine], Instant::now());
    let statements: Vec<&str> = script.statements.iter().map(String::as_str).collect();
    let result = attempt(at, HOST, &statements).await;
    let (is_unsent, output) =
        (result.as_ref().is_err_and(|error| error.starts_with("connect:")), result.ok());
    let outcome = match output.as_ref().map(|output| output.error.as_deref()) {
        Some(Some(error)) if error.starts_with("unavailable: ") => Outcome::NotApplied,
        Some(Some(error)) => {
            let is_commit = script.commits && output.as_ref().unwrap().lines.len() + 1 == statements.len();
            assert!(is_commit && error.starts_with("indeterminate: "), "{statements:?}: {output:?}");
            Outcome::Indeterminate
        }
        _ if is_unsent || (script.transfer.is_some() && !script.commits) => Outcome::NotApplied,
        Some(None) => Outcome::Committed,
        None => Outcome::Indeterminate,
    };
    let mut results = statements.iter().zip(output.iter().flat_map(|output| &output.lines));
    let seen = results.find(|(sql, _)| **sql == SNAPSHOT).map(|(_, line)| parse_snapshot(line));
    let (calls, transfer) = (&mut shared.lock().unwrap().calls, script.transfer);
    calls.push(Call { machine, started, finished: Instant::now(), transfer, outcome, seen: seen.clone() });
    seen
}

fn parse_numbers(row: &str) -> Vec<i64> {
    row.split(',').map(|number| number.parse().unwrap_or_else(|_| panic!("{row}"))).collect()
}

fn parse_snapshot(row: &str) -> Snapshot {
    let numbers = parse_numbers(row);
    let balances = numbers[2..].try_into().unwrap();
    Snapshot { position: numbers[0] as usize, last_id: numbers[1] as u64, balances }
}

fn parse_entry(row: &str) -> Transfer {
    let [id, source, target, amount] = parse_numbers(row)[..] else { panic!("{row}") };
    Transfer { id: id as u64, source: source as usize, target: target as usize, amount }
}
