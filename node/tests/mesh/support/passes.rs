//! A mesh with a satellite that passes over two ground stations in turn, on emulated radio links.

use super::{Mesh, Node, now_ms, secs, wait_for};
use orbweave_model::Wall;
use orbweave_node::api::types::NodeView;
use std::time::Duration;

/// Index of the ground node that has no radio.
pub const CONTROL: usize = 0;
/// Indexes of the stations of the even and of the odd passes.
pub const STATIONS: [usize; 2] = [1, 2];
/// Index of the satellite, which has the label `tier=orbit`.
pub const SATELLITE: usize = 3;

const PASS_MS: u64 = 4_000;
/// Time from the start of one pass to the start of the next.
const PERIOD_MS: u64 = 6_000;
const PASSES: u64 = 64;
/// The data rate of the radio links. One pass carries at most 4 MB.
const BITS_PER_S: u64 = 8_000_000;

/// The mesh and its schedule of passes, which are numbered from 0.
pub struct Overpasses {
    pub mesh: Mesh,
    first_pass_ms: u64,
}

impl Overpasses {
    /// Starts the mesh. `link` holds further fields of the `link` section of the satellite's contacts file.
    pub async fn start(satellite_flags: &[&str], link: &str) -> Self {
        let flags = [&["--label=tier=orbit"], satellite_flags].concat();
        let mut mesh = Mesh::prepare(&[("control", &[]), ("north", &[]), ("south", &[]), ("sat", &flags)]);
        let [links, draft, contacts] =
            ["links.toml", "draft", "contacts.yaml"].map(|name| mesh.root.path().join(name));
        let ground = "[default]\nclass = \"lan\"\n";
        std::fs::write(&links, ground).unwrap();
        mesh.nodes.iter_mut().for_each(|node| node.flags.push(format!("--links={}", links.display())));
        mesh.init_and_join().await;
        let ids = mesh.ids().await;
        mesh.nodes[SATELLITE].run(&["down"]).await.ok();
        mesh.nodes[SATELLITE].kill();

        let mut this = Self { mesh, first_pass_ms: now_ms() / 1_000 * 1_000 };
        let rate = format!("{}Mbit/s", BITS_PER_S / 1_000_000);
        let mut plan = format!("link: {{ uplink: {rate}, downlink: {rate}, {link} }}\npasses:\n");
        for pass in 0..PASSES {
            let [begins, ends] = [0, PASS_MS].map(|offset| format_utc(this.begins_ms(pass) + offset));
            plan += &format!(
                "  - {{ begins: {begins}, ends: {ends}, with: \"{}\" }}\n",
                ids[Self::station(pass)]
            );
        }
        std::fs::write(&contacts, plan).unwrap();
        this.mesh.nodes[SATELLITE].flags.push(format!("--contacts={}", contacts.display()));
        this.mesh.nodes[SATELLITE].up().await;
        for node in &this.mesh.nodes[..SATELLITE] {
            wait_for(&format!("{} knows the passes", node.name), secs(60), async || {
                let nodes: Vec<NodeView> = node.get("/v1/nodes").await;
                nodes.iter().any(|node| node.scheduled).then_some(())
            })
            .await;
        }

        let radio = format!("class = \"orbit\"\ndelay-ms = 10\nbits-per-s = {BITS_PER_S}");
        let (start, satellite) = (format_utc(this.first_pass_ms), ids[SATELLITE]);
        let mut text = format!(
            "start = {start}\n{ground}[[link]]\nbetween = [\"{satellite}\"]\n{radio}\ncontacts = []\n"
        );
        for pass in 0..2 {
            let (station, from) = (ids[Self::station(pass)], pass * PERIOD_MS);
            text += &format!(
                "[[link]]\nbetween = [\"{satellite}\", \"{station}\"]\n{radio}\n\
                 contacts = [{{ from-ms = {from}, to-ms = {} }}]\nevery-ms = {}\n",
                from + PASS_MS,
                2 * PERIOD_MS
            );
        }
        std::fs::write(&draft, text).unwrap();
        std::fs::rename(draft, links).unwrap();
        this
    }

    /// Returns the node with the given index.
    pub fn node(&self, index: usize) -> &Node {
        &self.mesh.nodes[index]
    }

    /// Kills a node with SIGKILL, and starts it again.
    pub async fn crash(&mut self, index: usize) {
        self.mesh.nodes[index].kill();
        self.mesh.nodes[index].up().await;
    }

    /// Returns the index of the station of a pass.
    pub fn station(pass: u64) -> usize {
        STATIONS[(pass % 2) as usize]
    }

    /// Returns the Unix time at which a pass starts.
    pub fn begins_ms(&self, pass: u64) -> u64 {
        self.first_pass_ms + pass * PERIOD_MS
    }

    /// Returns the latest pass that has started.
    pub fn latest_pass(&self) -> u64 {
        (now_ms() - self.first_pass_ms) / PERIOD_MS
    }

    /// Waits until the first half of a gap between two passes, and returns the next pass.
    pub async fn wait_until_dark(&self) -> u64 {
        loop {
            let pass = self.latest_pass();
            // Nodes close their links up to 100 ms after the end of a pass.
            if (PASS_MS + 200..PASS_MS.midpoint(PERIOD_MS)).contains(&(now_ms() - self.begins_ms(pass))) {
                return pass + 1;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

fn format_utc(ms: u64) -> String {
    format!("{}Z", Wall(ms).to_string().replace(' ', "T"))
}
