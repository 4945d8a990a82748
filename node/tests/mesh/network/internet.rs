//! Emulates a small internet with network namespaces: public hosts, cloud VMs, home routers and firewalls.
//! The root namespace is never modified.

use std::process::Command;

/// The namespace that routes between all sites.
const CORE: &str = "net";

/// An emulated internet. Its namespaces are deleted on drop.
pub struct Internet {
    prefix: String,
    namespaces: Vec<String>,
}

/// How a router maps ports.
#[derive(Clone, Copy)]
pub enum Nat {
    /// Preserves the source port if possible.
    Home,
    /// Picks a random port for each destination.
    Symmetric,
}

impl Internet {
    /// Creates the core namespace.
    pub fn new(test: &str) -> Self {
        let mut internet =
            Self { prefix: format!("ow-{test}-{}", std::process::id()), namespaces: Vec::new() };
        internet.add_namespace(CORE);
        internet.sh(CORE, "ip route add blackhole default; ip -6 route add blackhole default");
        internet
    }

    pub fn namespace(&self, host: &str) -> String {
        format!("{}-{host}", self.prefix)
    }

    /// Returns a command that runs `program` on `host`.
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

    fn add_rules(&self, host: &str, chains: &str) {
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

    /// Adds a host with public addresses.
    pub fn add_public_host(&mut self, host: &str, ips: &[&str]) {
        self.attach(host, CORE);
        ips.iter().for_each(|ip| self.add_address(host, ip));
    }

    pub fn change_address(&self, host: &str, old: &str, new: &str) {
        self.sh(host, &format!("ip addr del {old}/32 dev eth0"));
        self.sh(CORE, &format!("ip route del {old}"));
        self.add_address(host, new);
    }

    /// Adds a host at 10.0.0.2 behind the router `HOST-gw`, which has the public address `ip`. All sites use
    /// the same private range.
    fn add_site(&mut self, host: &str, ip: &str, chains: &str) {
        let router = format!("{host}-gw");
        self.add_public_host(&router, &[ip]);
        self.attach(host, &router);
        self.sh(&router, &format!("ip addr add 10.0.0.1/24 dev {host}"));
        self.sh(host, "ip addr add 10.0.0.2/24 dev eth0; ip route add default via 10.0.0.1");
        self.add_rules(&router, chains);
    }

    /// Adds a VM behind 1:1 NAT, with all ports open.
    pub fn add_cloud_host(&mut self, host: &str, ip: &str) {
        let chains = format!(
            "chain out {{ type nat hook postrouting priority 100; oifname eth0 snat ip to {ip}; }}
            chain into {{ type nat hook prerouting priority -100; ip daddr {ip} dnat ip to 10.0.0.2; }}"
        );
        self.add_site(host, ip, &chains);
    }

    /// Adds a host behind a router that blocks incoming connections.
    pub fn add_home_host(&mut self, host: &str, ip: &str, nat: Nat) {
        let mode = if matches!(nat, Nat::Symmetric) { "fully-random" } else { "" };
        let chains = format!(
            "chain out {{ type nat hook postrouting priority 100; oifname eth0 masquerade {mode}; }}
            chain own {{ type filter hook input priority 0; iifname eth0 ct state new drop; }}
            chain through {{ type filter hook forward priority 0; iifname eth0 ct state new drop; }}"
        );
        self.add_site(host, ip, &chains);
    }

    /// Adds a host whose router allows outgoing traffic only to the TCP port `port`. If `port` is `None`,
    /// only the router itself can connect out.
    pub fn add_office_host(&mut self, host: &str, ip: &str, port: Option<u16>) {
        self.add_home_host(host, ip, Nat::Home);
        let allowed = port.map(|port| format!("oifname eth0 tcp dport {port} accept;")).unwrap_or_default();
        self.add_rules(&format!("{host}-gw"), &format!("chain through {{ {allowed} oifname eth0 drop; }}"));
    }

    /// Opens or closes the mesh port on a home router. Existing flows are not affected.
    pub fn forward_port(&self, host: &str, is_open: bool) {
        let router = format!("{host}-gw");
        if is_open {
            let rule = "iifname eth0 udp dport 8081 dnat ip to 10.0.0.2";
            self.add_rules(
                &router,
                &format!("chain into {{ type nat hook prerouting priority -100; {rule}; }}"),
            );
            self.sh(&router, "nft insert rule inet t through ct status dnat accept");
        } else {
            self.sh(&router, "nft flush chain inet t into");
        }
    }

    /// Drops all packets between two public hosts or routers.
    pub fn cut(&self, a: &str, b: &str) {
        let rules = format!("iifname {a} oifname {b} drop; iifname {b} oifname {a} drop");
        self.add_rules(CORE, &format!("chain cut {{ type filter hook forward priority 0; {rules}; }}"));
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
