//! Tests `--port-mapping` against a real router daemon, in network namespaces that have no route to the
//! outside. Requires root, `ip`, `nft` and `miniupnpd` with its nftables backend.

use crate::support::{Mesh, Node, acquire_permit, secs, wait_for};
use orbweave_node::api::finding::Finding;
use orbweave_requires::requires;
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// The router's public address. It is not in a documentation range, because miniupnpd refuses to forward from
/// those.
const ROUTER_IP: &str = "11.0.0.1";
/// nftables rules for a home router that masquerades, and admits only the connections that miniupnpd
/// forwards.
const RULES: &str = "table inet filter {
    chain miniupnpd { }
    chain prerouting_miniupnpd { }
    chain postrouting_miniupnpd { }
    chain forward {
        type filter hook forward priority 0
        jump miniupnpd
        iifname wan ct state new ct status ! dnat drop
    }
    chain input { type filter hook input priority 0; iifname wan ct state new drop; }
    chain prerouting { type nat hook prerouting priority -100; jump prerouting_miniupnpd; }
    chain postrouting { type nat hook postrouting priority 100; oifname wan masquerade; }
}";

/// The namespaces `home`, `router` and `outside`; removed on drop.
struct Network {
    prefix: String,
    daemon: Option<Child>,
}

impl Network {
    fn new(name: &str) -> Result<Self, String> {
        if !rustix::process::geteuid().is_root() {
            return Err("network namespaces need root".to_owned());
        }
        run(&["miniupnpd", "--version"])?;
        let network = Self { prefix: format!("ow-{name}-{}", std::process::id()), daemon: None };
        let [home, router, outside] = network.names();
        for name in [&home, &router, &outside] {
            run(&["ip", "netns", "add", name])?;
            run(&["ip", "-n", name, "link", "set", "lo", "up"])?;
        }
        for line in [
            format!("-n {router} link add lan up type veth peer name eth0 netns {home}"),
            format!("-n {router} link add wan up type veth peer name eth0 netns {outside}"),
            format!("-n {router} address add 192.168.1.1/24 dev lan"),
            format!("-n {router} address add {ROUTER_IP}/24 dev wan"),
            format!("-n {home} address add 192.168.1.20/24 dev eth0"),
            format!("-n {home} link set eth0 up"),
            format!("-n {home} route add default via 192.168.1.1"),
            format!("-n {outside} address add 11.0.0.2/24 dev eth0"),
            format!("-n {outside} link set eth0 up"),
        ] {
            run(&["ip"].into_iter().chain(line.split(' ')).collect::<Vec<_>>())?;
        }
        network.on_router(&["sysctl", "-qw", "net.ipv4.ip_forward=1"])?;
        network.on_router(&["nft", RULES])?;
        Ok(network)
    }

    fn names(&self) -> [String; 3] {
        ["home", "router", "outside"].map(|role| format!("{}-{role}", self.prefix))
    }

    fn on_router(&self, command: &[&str]) -> Result<String, String> {
        run(&[&["ip", "netns", "exec", &self.names()[1]], command].concat())
    }

    /// Starts miniupnpd, and waits until it listens on the UDP port of the enabled protocols.
    async fn start_daemon(&mut self, directory: &Path, protocols: &str, port: u16) {
        let config = directory.join("miniupnpd.conf");
        let settings = "ext_ifname=wan\nlistening_ip=lan\nsecure_mode=yes\nipv6_disable=yes\n\
                        uuid=00000000-0000-0000-0000-000000000001\nallow 1024-65535 192.168.1.0/24 1024-65535\n";
        std::fs::write(&config, format!("{protocols}\n{settings}")).unwrap();
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.names()[1], "miniupnpd", "-d", "-f"]).arg(config);
        command.arg("-P").arg(directory.join("miniupnpd.pid"));
        self.daemon = Some(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
        wait_for("miniupnpd listens", secs(30), async || {
            self.on_router(&["ss", "-Hlun"]).unwrap().contains(&format!(":{port} ")).then_some(())
        })
        .await;
    }

    fn forwarded_ports(&self) -> usize {
        let rules = self.on_router(&["nft", "list", "chain", "inet", "filter", "prerouting_miniupnpd"]);
        rules.unwrap().matches("dnat").count()
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        if let Some(mut daemon) = self.daemon.take() {
            let _ = daemon.kill();
            let _ = daemon.wait();
        }
        for name in self.names() {
            let _ = run(&["ip", "netns", "delete", &name]);
        }
    }
}

fn run(args: &[&str]) -> Result<String, String> {
    let output = Command::new(args[0]).args(&args[1..]).output().map_err(|e| format!("{}: {e}", args[0]))?;
    if !output.status.success() {
        return Err(format!("{}: {}", args.join(" "), String::from_utf8_lossy(&output.stderr)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

async fn start(node: &mut Node, namespace: &str, command: &[&str]) {
    let command = node.command(&["ip", "netns", "exec", namespace], command);
    node.spawn_command(command);
    node.wait_until_ready().await;
}

async fn mapping_finding(node: &Node) -> Finding {
    wait_for("a finding about the port mapping", secs(30), async || {
        node.get::<Vec<Finding>>("/v1/doctor")
            .await
            .into_iter()
            .find(|finding| finding.code == "port-mapping")
    })
    .await
}

async fn check_join_through_router(name: &str, protocols: &str, port: u16) {
    let _permit = acquire_permit().await;
    let mut network = Network::new(name).unwrap();
    let [home, _, outside] = network.names();
    let mut mesh = Mesh::prepare(&[("home", &["--no-mdns", "--port-mapping"]), ("outside", &["--no-mdns"])]);
    mesh.nodes[0].run(&["init", "test", "--name", "home"]).await.ok();
    start(&mut mesh.nodes[0], &home, &["up"]).await;
    let failed = mapping_finding(&mesh.nodes[0]).await;
    assert!(failed.is_wrong() && failed.what.contains("the router does not respond"), "{failed:?}");
    mesh.nodes[0].kill();

    network.start_daemon(mesh.root.path(), protocols, port).await;
    start(&mut mesh.nodes[0], &home, &["up"]).await;
    // There is no need to wait for the mapping, because creating a ticket waits for it.
    let ticket = mesh.ticket(1, secs(600)).await;
    let mapped = mapping_finding(&mesh.nodes[0]).await;
    assert!(!mapped.is_wrong() && mapped.what.contains(ROUTER_IP), "{mapped:?}");
    assert_eq!(network.forwarded_ports(), 2, "UDP and TCP");
    start(&mut mesh.nodes[1], &outside, &["join", &ticket, "--name", "outside"]).await;
    mesh.wait_until_connected(secs(30)).await;

    mesh.nodes[0].run(&["down"]).await.ok();
    assert_eq!(network.forwarded_ports(), 0, "a node that stops removes its mappings");
}

#[requires("root", "ip", "nft", "miniupnpd")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upnp_makes_a_node_behind_a_router_joinable() {
    check_join_through_router("upnp", "enable_upnp=yes\nenable_natpmp=no", 1900).await;
}

#[requires("root", "ip", "nft", "miniupnpd")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pcp_makes_a_node_behind_a_router_joinable() {
    check_join_through_router("pcp", "enable_upnp=no\nenable_natpmp=yes", 5351).await;
}
