"""Stands in for the kubelet, the pod network and cluster DNS, and runs a release's containers under runc.

It needs root, and the private network and mount namespaces that `check` creates.
"""

import base64
import functools
import http.client
import itertools
import json
import os
import re
import shutil
import stat
import subprocess
import tempfile
from pathlib import Path

from chart import run, wait_for

PROGRAM = os.environ.get("CHART_PROGRAM")
BRIDGE_ADDRESS = "198.51.100.254"
host_numbers = itertools.count(1)

# Forwards `kubectl -n NAMESPACE exec POD -- COMMAND…` to runc, and everything else to kubectl.
KUBECTL = """#!/bin/sh
[ "$3" = exec ] || exec {kubectl} "$@"
container=$2-${{4#pod/}}
shift 5
exec runc exec "$container" "$@"
"""


@functools.cache
def prepare_machine():
    """Creates the bridge, and returns a root file system with only the program and its libraries."""
    run("ip", "link", "add", "lan", "up", "type", "bridge")
    run("ip", "address", "add", f"{BRIDGE_ADDRESS}/24", "dev", "lan")
    root = Path(tempfile.mkdtemp())
    root.chmod(0o755)
    # `ldd` fails for a static program.
    listing = subprocess.run(["ldd", PROGRAM], check=False, capture_output=True, text=True).stdout
    libraries = re.findall(r"(/\S+) \(0x", listing)
    for source, target in [(PROGRAM, "/usr/bin/orbweave"), *zip(libraries, libraries)]:
        copy = root / target.lstrip("/")
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, copy)
    return root


def new_address():
    """Returns an address on the bridge that was not used before. Its network namespace has the same name."""
    number = next(host_numbers)
    address = f"198.51.100.{number}"
    run("ip", "netns", "add", address)
    run(
        "ip",
        "link",
        "add",
        f"v{number}",
        "up",
        "master",
        "lan",
        "type",
        "veth",
        "peer",
        "eth0",
        "netns",
        address,
    )
    run("ip", "-n", address, "link", "set", "lo", "up")
    run("ip", "-n", address, "link", "set", "eth0", "up")
    run("ip", "-n", address, "address", "add", f"{address}/24", "dev", "eth0")
    return address


class Kubelet:
    """Runs the pods of one release."""

    def __init__(self, release):
        self.root = prepare_machine()
        self.release = release
        self.work = Path(tempfile.mkdtemp())
        self.hosts = self.work / "hosts"
        self.hosts.touch()
        self.pods = {}
        self.machine_address = functools.cache(lambda _: new_address())
        (self.work / "kubectl").write_text(KUBECTL.format(kubectl=shutil.which("kubectl")))
        (self.work / "kubectl").chmod(0o755)

    def start(self, *indices):
        for index in indices:
            self.pods[index] = Pod(self, self.release.create_pod(index))
            self.publish_names()
            self.pods[index].start()

    def delete(self, *indices):
        """Terminates these pods, and checks that they exit cleanly within their grace period."""
        for index in indices:
            self.pods[index].terminate()
        for index in indices:
            self.pods[index].wait_for_exit()
            del self.pods[index]
            self.release.delete_pod(index)
        self.publish_names()

    def publish_names(self):
        domain = f"{self.release.namespace}.svc.cluster.local"
        named = [pod for pod in self.pods.values() if "subdomain" in pod.spec]
        self.hosts.write_text(
            "".join(f"{p.address} {p.name}.{p.spec['subdomain']}.{domain}\n" for p in named)
        )

    def shell(self, command, **variables):
        """Runs a user's command, and then updates the Secrets of all pods."""
        run(
            "bash",
            "-ec",
            command,
            env={**os.environ, "PATH": f"{self.work}:{os.environ['PATH']}", **variables},
        )
        for pod in self.pods.values():
            pod.update_secrets()

    def close(self):
        for pod in self.pods.values():
            run("runc", "delete", "--force", pod.id)
            pod.process.wait()


class Pod:
    """A pod with one container."""

    def __init__(self, kubelet, pod):
        self.kubelet, self.name, self.spec = kubelet, pod["metadata"]["name"], pod["spec"]
        self.id = f"{kubelet.release.namespace}-{self.name}"
        (self.container,) = self.spec["containers"]
        self.security = self.spec["securityContext"]
        self.dir = Path(tempfile.mkdtemp(dir=kubelet.work))
        if self.spec.get("hostNetwork"):
            self.hostname, self.address = (
                self.spec["nodeName"],
                kubelet.machine_address(self.spec["nodeName"]),
            )
        else:
            self.hostname, self.address = self.name, new_address()
        self.volumes = {volume["name"]: self.create_volume(volume) for volume in self.spec["volumes"]}
        self.update_secrets()

    def create_volume(self, volume):
        if "hostPath" in volume:
            path = self.kubelet.work / self.spec["nodeName"]
            path.mkdir(exist_ok=True)
            os.chown(path, self.security["runAsUser"], self.security["runAsGroup"])
            return path
        claim = volume.get("persistentVolumeClaim")
        path = self.kubelet.work / claim["claimName"] if claim else self.dir / volume["name"]
        path.mkdir(exist_ok=True)
        group = self.security["fsGroup"]
        if path.stat().st_gid != group or self.security.get("fsGroupChangePolicy") != "OnRootMismatch":
            for file in [path, *path.rglob("*")]:
                os.chown(file, -1, group)
                file.chmod(stat.S_IMODE(file.stat().st_mode) | (0o2770 if file.is_dir() else 0o660))
        return path

    def update_secrets(self):
        """Writes the files of each Secret to a new directory, and switches a symbolic link to it."""
        for volume in self.spec["volumes"]:
            if not (source := volume.get("secret")):
                continue
            secret = self.kubelet.release.get("secret", source["secretName"])
            assert secret or source.get("optional"), f"the Secret {source['secretName']} is missing"
            path = self.volumes[volume["name"]]
            version = Path(tempfile.mkdtemp(prefix="..", dir=path))
            version.chmod(0o2755)
            for key, value in (secret["data"] if secret else {}).items():
                (version / key).write_bytes(base64.b64decode(value))
                (version / key).chmod(source["defaultMode"] | 0o440)
                if not (path / key).is_symlink():
                    (path / key).symlink_to(f"..data/{key}")
            (path / "..next").symlink_to(version.name)
            (path / "..next").replace(path / "..data")

    def start(self):
        (self.dir / "config.json").write_text(json.dumps(self.runtime_configuration()))
        with (self.dir / "log").open("a") as log:
            command = ["runc", "run", "--bundle", self.dir, self.id]
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        # Containers share the root file system, in which runc creates the mount points.
        wait_for(
            self.id, lambda: self.process.poll() is not None or "running" in run("runc", "state", self.id)
        )

    def runtime_configuration(self):
        variables = {"PATH": "/usr/bin", "ORBWEAVE_DIR": "/var/lib/orbweave"}
        if self.spec["enableServiceLinks"]:
            variables["ORBWEAVE_PORT"] = "tcp://198.18.0.2:80"
        fields = {"metadata.name": self.name}
        for variable in self.container["env"]:
            field = variable.get("valueFrom", {}).get("fieldRef")
            variables[variable["name"]] = fields[field["fieldPath"]] if field else variable["value"]
        arguments = [
            re.sub(r"\$\((\w+)\)", lambda name: variables[name[1]], a) for a in self.container["args"]
        ]
        binds = [
            (self.volumes[m["name"]], m["mountPath"], m.get("readOnly"))
            for m in self.container["volumeMounts"]
        ]
        mounts = [
            {
                "type": "bind",
                "source": str(source),
                "destination": target,
                "options": ["bind", "ro" if ro else "rw"],
            }
            for source, target, ro in [*binds, (self.kubelet.hosts, "/etc/hosts", True)]
        ]
        system = {"/proc": "proc", "/dev": "tmpfs", "/sys": "sysfs", "/sys/fs/cgroup": "cgroup"}
        system_mounts = [
            {
                "type": kind,
                "source": kind,
                "destination": target,
                "options": ["ro"] if "sys" in target else [],
            }
            for target, kind in system.items()
        ]
        memory = re.fullmatch(r"(\d+)([MG])i", self.container["resources"]["limits"]["memory"])
        security = self.container["securityContext"]
        return {
            "ociVersion": "1.0.2",
            "hostname": self.hostname,
            "root": {"path": str(self.kubelet.root), "readonly": security["readOnlyRootFilesystem"]},
            "mounts": system_mounts + mounts,
            "process": {
                "args": ["/usr/bin/orbweave", *arguments],
                "env": [f"{name}={value}" for name, value in variables.items()],
                "cwd": "/",
                "user": {
                    "uid": self.security["runAsUser"],
                    "gid": self.security["runAsGroup"],
                    "additionalGids": [self.security["fsGroup"]],
                },
                "capabilities": {},
                "noNewPrivileges": not security["allowPrivilegeEscalation"],
            },
            "linux": {
                "namespaces": [
                    {"type": "network", "path": f"/run/netns/{self.address}"},
                    *({"type": kind} for kind in ("pid", "mount", "uts", "ipc")),
                ],
                "resources": {"memory": {"limit": int(memory[1]) << {"M": 20, "G": 30}[memory[2]]}},
            },
        }

    def terminate(self):
        if self.process.poll() is None:
            run("runc", "kill", self.id, "TERM")

    def wait_for_exit(self):
        code = self.process.wait(self.spec["terminationGracePeriodSeconds"])
        assert code == 0, f"{self.name} exited with {code}:\n{self.log()}"

    def log(self):
        return (self.dir / "log").read_text()

    def orbweave(self, *arguments, stdin=""):
        return run("runc", "exec", self.id, "orbweave", *arguments, stdin=stdin)

    def port(self, name):
        return next(port["containerPort"] for port in self.container["ports"] if port["name"] == name)

    def get(self, port, path, **headers):
        """Returns the status of a GET request to a named port."""
        connection = http.client.HTTPConnection(self.address, self.port(port), timeout=20)
        try:
            connection.request("GET", path, headers=headers)
            return connection.getresponse().status
        finally:
            connection.close()

    def probe(self, kind):
        request = self.container[f"{kind}Probe"]["httpGet"]
        return self.get(request["port"], request["path"])

    def wait_for(self, description, condition):
        """Waits for a condition, and fails with the log if it times out or the container exits."""

        def check():
            if self.process.poll() is not None:
                raise AssertionError(f"exited with {self.process.returncode} before {description}")
            return condition()

        try:
            return wait_for(description, check)
        except AssertionError as error:
            raise AssertionError(f"{self.name}: {error}\n{self.log()[-3000:]}") from None
