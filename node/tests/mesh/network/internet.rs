//! A small internet made of network namespaces: public hosts, cloud VMs, home routers and firewalls.
//! Nothing touches the root namespace.

use std::process::Command;

/// The namespace that routes between all sites.
const CORE: &str = "net";

/// Its namespaces are deleted when it is dropped.
pub struct Internet {
    prefix: String,
    namespaces: Vec<String>,
}

/// How a router maps ports.
#[derive(Clone, Copy)]
pub enum Nat {
    /// Keeps the port where it can.
    Home,
    /// Draws a port for each destination.
    Symmetric,
}

impl Internet {
    /// `None`, with a note, where the test does not run as root.
    pub fn new(test: &str) -> Option<Self> {
        if !rustix::process::geteuid().is_root() {
            orbweave_golden::skip("root, to create network namespaces");
            return None;
        }
        if !["ip", "nft", "curl", "tinyproxy"].into_iter().all(orbweave_golden::require_program) {
            return None;
        }
        let mut internet =
            Self { prefix: format!("ow-{test}-{}", std::process::id()), namespaces: Vec::new() };
        internet.add_namespace(CORE);
        internet.sh(CORE, "ip route add blackhole default; ip -6 route add blackhole default");
        Some(internet)
    }

    pub fn namespace(&self, host: &str) -> String {
        format!("{}-{host}", self.prefix)
    }

    /// A command that runs on a host.
    pub fn command(&self, host: &str, program: &str) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.namespace(host), program]);
        for name in ["HTTPS_PROXY", "HTTP_PROXY", "ALL_PROXY", "NO_PROXY"] {
            command.env_remove(name).env_remove(name.to_lowercase());
        }
        command
    }

    fn sh(&self, host: &str, script: &str) {
        let output = self.command(host, "sh").args(["-ec", script]).output().unwrap();
        assert!(output.status.success(), "{host}: {script}: {}", String::from_utf8_lossy(&output.stderr));
    }

    fn rules(&self, host: &str, chains: &str) {
        self.sh(host, &format!("nft 'add table inet t; table inet t {{ {chains}; }}'"));
    }

    fn add_namespace(&mut self, host: &str) {
        assert!(Command::new("ip").args(["netns", "add", &self.namespace(host)]).status().unwrap().success());
        self.namespaces.push(self.namespace(host));
        let settings =
            "net.ipv6.conf.default.accept_dad=0 net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1";
        self.sh(host, &format!("ip link set lo up; sysctl -qw {settings}"));
    }

    fn attach(&mut self, host: &str, to: &str) {
        self.add_namespace(host);
        self.sh(
            to,
            &format!("ip link add name {host} up type veth peer name eth0 netns {}", self.namespace(host)),
        );
        self.sh(host, "ip link set eth0 up");
    }

    fn add_address(&self, host: &str, ip: &str) {
        let (gateway, route) = match ip.contains(':') {
            true => ("fe80::1/64", "ip -6 route replace default via fe80::1 dev eth0"),
            false => ("192.0.2.1", "ip route replace default via 192.0.2.1 dev eth0 onlink"),
        };
        self.sh(CORE, &format!("ip addr replace {gateway} dev {host}; ip route replace {ip} dev {host}"));
        self.sh(host, &format!("ip addr add {ip} dev eth0; {route}"));
    }

    /// A host with public addresses.
    pub fn public(&mut self, host: &str, ips: &[&str]) {
        self.attach(host, CORE);
        ips.iter().for_each(|ip| self.add_address(host, ip));
    }

    pub fn renumber(&self, host: &str, old: &str, new: &str) {
        self.sh(host, &format!("ip addr del {old}/32 dev eth0"));
        self.sh(CORE, &format!("ip route del {old}"));
        self.add_address(host, new);
    }

    /// The host, at 10.0.0.2, and its router `HOST-gw` with the public address. All sites use that one private range.
    fn site(&mut self, host: &str, ip: &str, chains: &str) {
        let router = format!("{host}-gw");
        self.public(&router, &[ip]);
        self.attach(host, &router);
        self.sh(&router, &format!("ip addr add 10.0.0.1/24 dev {host}"));
        self.sh(host, "ip addr add 10.0.0.2/24 dev eth0; ip route add default via 10.0.0.1");
        self.rules(&router, chains);
    }

    /// A VM behind 1:1 NAT with all ports open.
    pub fn cloud(&mut self, host: &str, ip: &str) {
        let chains = format!(
            "chain out {{ type nat hook postrouting priority 100; oifname eth0 snat ip to {ip}; }}
            chain into {{ type nat hook prerouting priority -100; ip daddr {ip} dnat ip to 10.0.0.2; }}"
        );
        self.site(host, ip, &chains);
    }

    /// A host behind a router that lets in responses only.
    pub fn home(&mut self, host: &str, ip: &str, nat: Nat) {
        let mode = if matches!(nat, Nat::Symmetric) { "fully-random" } else { "" };
        let chains = format!(
            "chain out {{ type nat hook postrouting priority 100; oifname eth0 masquerade {mode}; }}
            chain own {{ type filter hook input priority 0; iifname eth0 ct state new drop; }}
            chain through {{ type filter hook forward priority 0; iifname eth0 ct state new drop; }}"
        );
        self.site(host, ip, &chains);
    }

    /// A host whose router lets only this TCP port out. Without a port, only the router itself gets out.
    pub fn office(&mut self, host: &str, ip: &str, port: Option<u16>) {
        self.home(host, ip, Nat::Home);
        let allowed = port.map(|port| format!("oifname eth0 tcp dport {port} accept;")).unwrap_or_default();
        self.rules(&format!("{host}-gw"), &format!("chain through {{ {allowed} oifname eth0 drop; }}"));
    }

    /// Opens or closes the mesh port on a home's router. Flows that exist stay.
    pub fn forward_port(&self, host: &str, is_open: bool) {
        let router = format!("{host}-gw");
        if is_open {
            let rule = "iifname eth0 udp dport 8081 dnat ip to 10.0.0.2";
            self.rules(&router, &format!("chain into {{ type nat hook prerouting priority -100; {rule}; }}"));
            self.sh(&router, "nft insert rule inet t through ct status dnat accept");
        } else {
            self.sh(&router, "nft flush chain inet t into");
        }
    }

    /// Drops all packets between two public hosts or routers.
    pub fn cut(&self, a: &str, b: &str) {
        let rules = format!("iifname {a} oifname {b} drop; iifname {b} oifname {a} drop");
        self.rules(CORE, &format!("chain cut {{ type filter hook forward priority 0; {rules}; }}"));
    }

    pub fn heal(&self) {
        self.sh(CORE, "nft flush chain inet t cut");
    }
}

impl Drop for Internet {
    fn drop(&mut self) {
        for namespace in &self.namespaces {
            let _ = Command::new("ip").args(["netns", "delete", namespace]).status();
        }
    }
}
