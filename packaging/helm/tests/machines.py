"""A cluster of three machines, each with a kubelet and containerd in namespaces of its own.

The controllers, CoreDNS and kube-proxy run beside the tests, which route between the machines and are the
client of Services. It needs root, and the namespaces that `check` creates. Resource limits are not enforced,
because the cgroups are read-only.
"""

import hashlib
import json
import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

import cluster
from chart import CHART, run

PROGRAM = os.environ["CHART_PROGRAM"]
ROUTER_ADDRESS = "198.51.100.254"
NAMES = [f"machine-{index}.example" for index in range(3)]
BUSYBOX = "docker.io/library/busybox:stable"

CONTAINERD = """
version = 2
root = "{work}/containerd"
grpc.address = "{work}/socket"
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{sandbox}"
disable_apparmor = true
disable_cgroup = true
restrict_oom_score_adj = true
cni = {{ bin_dir = "{plugins}", conf_dir = "{work}/cni" }}
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options.BinaryName = "{work}/runc"
"""

COREFILE = """
. {{
    bind {address}
    kubernetes cluster.local {{
        kubeconfig {kubeconfig} test
    }}
}}
"""

# Gives a machine its host name and its own directories, including the DaemonSet's, and then runs a command.
# The kubelet exits if it cannot set these kernel parameters, so it gets ordinary files in their place.
BOOT = """
hostname "$0"
for path in /run /var/lib /var/log; do mount -t tmpfs none $path; done
install -d -o 65532 -g 65532 /var/lib/orbweave
for name in vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops \\
    kernel/keys/root_maxkeys kernel/keys/root_maxbytes; do
    install -D /proc/sys/$name /run/sys/$name
    mount --bind /run/sys/$name /proc/sys/$name
done
mount --make-rshared /
exec "$@"
"""


def start():
    """Starts the cluster until this process exits, and points $KUBECONFIG at it."""
    run("ip", "link", "add", "lan", "up", "address", "02:00:00:00:00:01", "type", "bridge")
    run("ip", "address", "add", f"{ROUTER_ADDRESS}/24", "dev", "lan")
    run("ip", "route", "add", cluster.SERVICE_RANGE, "dev", "lan")
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
    cluster.start(ROUTER_ADDRESS)

    work, kubeconfig = Path(tempfile.mkdtemp()), os.environ["KUBECONFIG"]
    control = [f"--kubeconfig={kubeconfig}", "--leader-elect=false", "--secure-port=0"]
    # `cluster.Release` creates the service account.
    cluster.spawn(["kube-controller-manager", *control, "--controllers=*,-serviceaccount"], work)
    cluster.spawn(["kube-scheduler", *control], work)
    (work / "Corefile").write_text(COREFILE.format(address=ROUTER_ADDRESS, kubeconfig=kubeconfig))
    cluster.spawn(["coredns"], work)

    images = [build_busybox_image(), build_program_image()]
    for index in range(len(NAMES)):
        start_machine(index, images)
    is_ready = ["kubectl", "wait", "--for=condition=Ready", "node", *NAMES]
    cluster.wait_for_servers("the machines", lambda: run(*is_ready))
    proxy = ["kube-proxy", f"--kubeconfig={kubeconfig}", f"--hostname-override={NAMES[0]}"]
    cluster.spawn([*proxy, "--proxy-mode=nftables", "--conntrack-max-per-core=0", "--oom-score-adj=0"], work)
    cluster.wait_for_servers("kube-proxy", lambda: "kube-proxy" in run("nft", "list", "tables"))


def router_rejections():
    """Returns the number of packets that were rejected here, for example by kube-proxy's rules.

    While nftables replaces a Service's rule, a connection can match neither version and be refused. This
    count distinguishes that from a refusal by a pod, which sends a TCP reset.
    """
    names, values = re.findall(r"(?m)^Icmp: (.*)", Path("/proc/net/snmp").read_text())
    return int(values.split()[names.split().index("OutDestUnreachs")])


def start_machine(index, images):
    name, address, pod_range = NAMES[index], f"198.51.100.{index + 1}", f"198.19.{index}.0/24"
    run("ip", "netns", "add", name)
    run(
        "ip", "link", "add", f"v{index}", "up", "master", "lan", "type", "veth", "peer", "eth0", "netns", name
    )
    run("ip", "-n", name, "link", "set", "lo", "up")
    run("ip", "-n", name, "link", "set", "eth0", "up")
    run("ip", "-n", name, "address", "add", f"{address}/24", "dev", "eth0")
    run("ip", "-n", name, "route", "add", "default", "via", ROUTER_ADDRESS)
    run("ip", "route", "add", pod_range, "via", address)

    work = Path(tempfile.mkdtemp())
    configure_containerd(work, pod_range)
    boot = ["nsenter", f"--net=/run/netns/{name}", "unshare", "--mount", "--uts", "sh", "-ec", BOOT, name]
    containerd = cluster.spawn(["containerd", "--config=containerd.toml"], work, boot)
    ctr = ["ctr", f"--address={work}/socket", "--namespace=k8s.io"]
    cluster.wait_for_servers("containerd", lambda: run(*ctr, "version"))
    for image in images:
        run(*ctr, "images", "import", image)

    (work / "kubelet.json").write_text(json.dumps(kubelet_configuration(work)))
    flags = [f"--config={work}/kubelet.json", f"--kubeconfig={os.environ['KUBECONFIG']}"]
    enter = ["nsenter", f"--target={containerd.pid}", "--mount", "--net", "--uts"]
    cluster.spawn(["kubelet", *flags, f"--node-ip={address}"], work, enter)


def configure_containerd(work, pod_range):
    plugins = Path(shutil.which("host-local")).parent
    (work / "containerd.toml").write_text(CONTAINERD.format(work=work, sandbox=BUSYBOX, plugins=plugins))
    # With this flag, runc accepts that it cannot create cgroups.
    (work / "runc").write_text('#!/bin/sh\nexec runc --rootless=true "$@"\n')
    (work / "runc").chmod(0o755)
    addresses = {"type": "host-local", "subnet": pod_range, "routes": [{"dst": "0.0.0.0/0"}]}
    network = {"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "ptp", "ipam": addresses}]}
    (work / "cni").mkdir()
    (work / "cni/pods.conflist").write_text(json.dumps(network))


def kubelet_configuration(work):
    return {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "containerRuntimeEndpoint": f"unix://{work}/socket",
        "volumePluginDir": f"{work}/volume-plugins",
        "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
        "authorization": {"mode": "AlwaysAllow"},
        "clusterDomain": "cluster.local",
        "clusterDNS": [ROUTER_ADDRESS],
        "resolvConf": "",
        # By default, a pod sees a changed Secret only after a minute.
        "syncFrequency": "3s",
        # The kubelet manages no resources, and tolerates missing privileges.
        "featureGates": {"KubeletInUserNamespace": True},
        "cgroupsPerQOS": False,
        "enforceNodeAllocatable": [],
        "failSwapOn": False,
        "localStorageCapacityIsolation": False,
        "makeIPTablesUtilChains": False,
        "oomScoreAdj": 0,
    }


def build_busybox_image():
    """Returns the image of the guide's temporary container, which also serves as the pods' sandbox."""
    busybox = shutil.which("busybox")
    commands = ["sh", "sleep", "tar", "rm", "chmod"]
    return build_image(BUSYBOX, {f"/usr/bin/{name}": busybox for name in commands}, ["sleep", "inf"], "Cmd")


def build_program_image():
    """Returns an image with only the program and its libraries."""
    # `ldd` fails for a static program.
    listing = subprocess.run(["ldd", PROGRAM], check=False, capture_output=True, text=True).stdout
    files = {"/usr/bin/orbweave": PROGRAM, **{path: path for path in re.findall(r"(/\S+) \(0x", listing)}}
    version = run("yq", ".appVersion", CHART / "Chart.yaml").strip()
    return build_image(f"registry.example/orbweave:{version}", files, ["/usr/bin/orbweave"], "Entrypoint")


def build_image(name, files, command, command_field):
    """Returns an archive in the format of `docker save`. `files` maps paths in the image to their sources."""
    root, work = Path(tempfile.mkdtemp()), Path(tempfile.mkdtemp())
    for target, source in files.items():
        run("install", "-D", source, f"{root}{target}")
    run("tar", "--remove-files", "-C", root, "-cf", work / "layer", *os.listdir(root))
    configuration = {
        "os": "linux",
        "architecture": run("dpkg", "--print-architecture").strip(),
        "config": {"Env": ["PATH=/usr/bin"], command_field: command},
        "rootfs": {
            "type": "layers",
            "diff_ids": [f"sha256:{hashlib.sha256((work / 'layer').read_bytes()).hexdigest()}"],
        },
    }
    (work / "config").write_text(json.dumps(configuration))
    manifest = [{"Config": "config", "RepoTags": [name], "Layers": ["layer"]}]
    (work / "manifest.json").write_text(json.dumps(manifest))
    run("tar", "--remove-files", "-C", work, "-cf", work / "image", "layer", "config", "manifest.json")
    return work / "image"
