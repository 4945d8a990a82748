//! Damages one file of one node at a time. No client may get a wrong value, and the mesh must return to three sound
//! copies, by itself or by the advice that it prints.

use crate::support::{
    CHANGE_TIMEOUT, Fleet, Node, SeededRng, Service, acquire_all_permits, acquire_permit, http_put,
    http_request, is_nightly, manifest, wait_for,
};
use orbweave_node::api::types::Status;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

const VALUES: Service = Service::Values("values");
const OBJECTS: Service = Service::Objects("objects");
const INITIAL_VALUE_COUNT: u32 = 120;

struct Subject {
    fleet: Fleet,
    value_count: u32,
    last_number: u64,
}

pub fn files_in(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let files = paths.flat_map(|path| if path.is_file() { vec![path] } else { files_in(&path) });
    files.collect::<BTreeSet<_>>().into_iter().collect()
}

async fn put(node: &Node, (service, host): (Service, &str), number: u32) {
    wait_for("a write", CHANGE_TIMEOUT, async || {
        let response =
            http_put(node.ingress(), host, &format!("/w{number}"), service.body(number).into()).await;
        response.ok().filter(|response| response.status.is_success())
    })
    .await;
}

async fn has_finding(node: &Node, code: &str) -> bool {
    node.get::<Status>("/v1/status").await.findings.iter().any(|finding| finding.code == code)
}

impl Subject {
    async fn create() -> Self {
        let mut fleet = Fleet::create("a", &[]).await;
        for name in ["b", "c"] {
            fleet.join(name, &[]).await;
        }
        fleet.wait_until_connected().await;
        fleet["a"].set_secret("token", "a secret").await;
        for (name, guest, spec) in [
            ("values", "keep-value", "replicas: each-node\nuses: { keyvalue: { default: mesh } }"),
            ("objects", "keep-object", "replicas: each-node\nuses: { blobstore: { objects: mesh } }"),
            ("till", "counter", "partition: { class: exclusive, lease: 2s }"),
        ] {
            fleet["a"]
                .deploy(&manifest(name, guest, &format!("{spec}\nroute: {{ host: {name}.mesh }}")))
                .await;
        }
        for number in 0..INITIAL_VALUE_COUNT {
            put(&fleet["a"], (VALUES, "values.mesh"), number).await;
            put(&fleet["a"], (OBJECTS, "objects.mesh"), number.min(2)).await;
        }
        let mut subject = Self { fleet, value_count: INITIAL_VALUE_COUNT, last_number: 0 };
        subject.check_through("a").await;
        subject
    }

    /// Writes and reads through a node, and waits until all data has three sound copies.
    async fn check_through(&mut self, name: &str) {
        let node = &self.fleet[name];
        VALUES.assert_has(node, &Vec::from_iter(0..self.value_count)).await;
        put(node, (VALUES, "values.mesh"), self.value_count).await;
        self.value_count += 1;
        OBJECTS.assert_has(node, &[0, 1, 2]).await;
        for node in self.fleet.running() {
            wait_for("three copies of everything", CHANGE_TIMEOUT, async || {
                let groups: Vec<serde_json::Value> = node.get("/v1/stores").await;
                (groups.len() == 3 && groups.iter().all(|group| group["copies"] == 3)).then_some(())
            })
            .await;
            assert!(!has_finding(node, "data-damaged").await && !has_finding(node, "data-repaired").await);
            wait_for("intact files of all objects", CHANGE_TIMEOUT, async || {
                let contents: Vec<_> = files_in(&node.dir.objects()).iter().flat_map(fs::read).collect();
                let has =
                    |number| contents.iter().any(|file| file.starts_with(OBJECTS.body(number).as_bytes()));
                (0..3).all(has).then_some(())
            })
            .await;
        }
        let number = wait_for("the next number", CHANGE_TIMEOUT, async || {
            let response = http_request(node.ingress(), "till.mesh", "/", "").await.ok()?;
            response.status.is_success().then(|| response.text().trim().parse::<u64>().unwrap())
        })
        .await;
        assert!(number > std::mem::replace(&mut self.last_number, number), "{number} was given out before");
    }

    async fn run_case(&mut self, seed: u64) {
        let mut rng = SeededRng(seed);
        let name = ["a", "b", "c"][rng.below(3) as usize];
        if rng.below(2) == 0 {
            self.fleet.down(name).await;
        }
        let node = &mut self.fleet[name];
        node.kill();
        let files = match rng.below(10) {
            0..4 => vec![node.dir.database()],
            4 => files_in(&node.dir.objects()),
            5 => files_in(&node.dir.blobs()),
            _ => files_in(node.dir.path()),
        };
        let file = files[rng.below(files.len() as u64) as usize].clone();
        let original = fs::read(&file).unwrap();
        let kind = damage(&file, original.clone(), &mut rng);
        let advice = start_by_its_advice(node, (&file, &original)).await;
        println!(
            "seed {seed}: {kind} {}: {advice}",
            file.strip_prefix(self.fleet.mesh.root.path()).unwrap().display()
        );
        self.check_through(name).await;
        // A signing key has no second copy in the mesh, and the next case has only one damaged file.
        if file.extension().is_some_and(|extension| extension == "key") {
            self.fleet[name].dir.write(&file, &original).unwrap();
        }
        for entry in fs::read_dir(self.fleet[name].dir.path()).unwrap().flatten() {
            if [".corrupt", ".damaged"].iter().any(|part| entry.file_name().to_string_lossy().contains(part))
            {
                fs::remove_file(entry.path()).or_else(|_| fs::remove_dir_all(entry.path())).unwrap();
            }
        }
    }
}

pub fn damage(file: &Path, mut bytes: Vec<u8>, rng: &mut SeededRng) -> &'static str {
    // Most of a database file is empty.
    let used: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
    let Some(&at) = used.get(rng.below(used.len().max(1) as u64) as usize).filter(|_| rng.below(10) > 0)
    else {
        fs::remove_file(file).unwrap();
        return "deleted";
    };
    let kind = match rng.below(6) {
        0 => {
            bytes.truncate(at);
            "truncated"
        }
        1 | 2 => {
            bytes.chunks_mut(4_096).nth(at / 4_096).unwrap().fill(0);
            "zeroed a block of"
        }
        _ => {
            bytes[at] ^= 1 << rng.below(8);
            "flipped a bit in"
        }
    };
    fs::write(file, bytes).unwrap();
    kind
}

/// Starts a node, and follows its advice if it refuses. Returns what was done.
pub async fn start_by_its_advice(node: &mut Node, (file, original): (&Path, &[u8])) -> &'static str {
    let logged = node.output().len();
    node.spawn(&["up"]);
    if node.starts().await {
        return "started";
    }
    let refusal = node.output().split_off(logged);
    let advice = refusal.rsplit_once("error: ").map_or("", |(_, advice)| advice);
    let done = if advice.contains("--fresh-store") {
        node.spawn(&["up", "--fresh-store"]);
        "--fresh-store"
    } else if (advice.contains("backup") || advice.contains("from the state directory of any other member"))
        && advice.contains(&*file.file_name().unwrap().to_string_lossy())
    {
        node.dir.write(file, original).unwrap();
        node.spawn(&["up"]);
        "restored the file"
    } else if advice.contains("delete") && advice.contains(file.to_str().unwrap()) {
        fs::remove_file(file).unwrap();
        node.spawn(&["up"]);
        "deleted the file"
    } else {
        panic!("no advice for {}: {refusal}", file.display())
    };
    node.wait_until_ready().await;
    done
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_to_any_one_file_reaches_no_client_and_is_repaired() {
    let (mesh_count, cases) = if is_nightly() { (5, 40) } else { (1, 5) };
    let _permit = if is_nightly() { acquire_all_permits().await } else { acquire_permit().await };
    let first: u64 = std::env::var("ORBWEAVE_FIRST_SEED").map_or(0, |seed| seed.parse().unwrap());
    let run_mesh = async |index: u64| {
        let mut subject = Subject::create().await;
        for seed in first + index * cases..first + (index + 1) * cases {
            subject.run_case(seed).await;
        }
    };
    futures::future::join_all((0..mesh_count).map(run_mesh)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_scrub_repairs_a_running_node_without_a_read() {
    let _permit = acquire_permit().await;
    let mut subject = Subject::create().await;
    subject.fleet.down("b").await;
    subject.fleet["b"].up().await;
    let node = &subject.fleet["b"];
    for path in files_in(&node.dir.objects()).into_iter().chain([node.dir.database()]) {
        let (bytes, file) = (fs::read(&path).unwrap(), fs::File::options().write(true).open(path).unwrap());
        let places = bytes.windows(8).enumerate().filter(|(_, text)| text == b"w0000001");
        places.for_each(|(at, _)| file.write_all_at(b"9", at as u64 + 1).unwrap());
    }
    wait_for("both kinds of damage are reported", CHANGE_TIMEOUT, async || {
        let report = node.run(&["doctor"]).await.stdout;
        (report.contains("state.redb.corrupt") && report.contains("objects.corrupt")).then_some(())
    })
    .await;
    subject.fleet["b"].kill();
    subject.fleet["b"].up().await;
    subject.check_through("b").await;
    let log = subject.fleet["b"].output();
    assert!(log.contains("written again from memory") && !log.contains("intact parts"), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exclusive_work_runs_after_two_voters_in_turn_lose_its_specification() {
    let _permit = acquire_permit().await;
    let mut subject = Subject::create().await;
    for name in ["b", "c"] {
        subject.fleet.down(name).await;
        let file = subject.fleet[name].dir.database();
        let mut bytes = fs::read(&file).unwrap();
        let places = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(b"till.mesh"));
        places.collect::<Vec<_>>().into_iter().for_each(|at| bytes[at] ^= 1);
        fs::write(file, bytes).unwrap();
        subject.fleet[name].up().await;
        assert!(subject.fleet[name].output().contains("intact parts"));
        let started = std::time::Instant::now();
        subject.check_through(name).await;
        assert!(started.elapsed().as_secs() < 100, "the voters waited for the longest lease, not this one");
    }
}
