"""A kube-apiserver and its etcd, and a release in it. `machines` adds the rest of a cluster."""

import atexit
import json
import os
import secrets
import socket
import subprocess
import tempfile
from pathlib import Path

from chart import helm, run, wait_for

SERVICE_RANGE = "198.18.0.0/24"
# The spawned programs, by the paths of their logs.
processes = {}


def start(host="127.0.0.1"):
    """Starts the servers until this process exits, and points $KUBECONFIG at them."""
    work = Path(tempfile.mkdtemp())
    token, port = secrets.token_hex(), free_port()
    (work / "tokens").write_text(f"{token},admin,admin,system:masters\n")
    run("openssl", "genrsa", "-out", work / "accounts.key", "2048")
    # Unix sockets in a private directory, because etcd has no authentication here.
    client, peer = "unix://client:0", "unix://peer:0"
    etcd = [
        "etcd",
        f"--listen-client-urls={client}",
        f"--advertise-client-urls={client}",
        f"--listen-peer-urls={peer}",
        f"--initial-advertise-peer-urls={peer}",
        f"--initial-cluster=default={peer}",
    ]
    api_server = [
        "kube-apiserver",
        f"--etcd-servers={client}",
        f"--bind-address={host}",
        f"--advertise-address={host}",
        f"--secure-port={port}",
        "--cert-dir=.",
        "--token-auth-file=tokens",
        "--authorization-mode=RBAC",
        "--endpoint-reconciler-type=none",
        "--kubelet-preferred-address-types=InternalIP",
        f"--service-cluster-ip-range={SERVICE_RANGE}",
        "--service-account-issuer=https://issuer.invalid",
        "--service-account-key-file=accounts.key",
        "--service-account-signing-key-file=accounts.key",
    ]
    spawn(etcd, work)
    spawn(api_server, work)
    address = {"server": f"https://{host}:{port}", "certificate-authority": str(work / "apiserver.crt")}
    configuration = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "test", "cluster": address}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    Path(os.environ["KUBECONFIG"]).write_text(json.dumps(configuration))
    wait_for_servers("the API server", lambda: run("kubectl", "get", "--raw", "/readyz"))


def spawn(command, work, wrapper=()):
    """Runs a program in this directory until this process exits."""
    path = work / f"{command[0]}.log"
    with path.open("w") as log:
        process = processes[path] = subprocess.Popen([*wrapper, *command], cwd=work, stdout=log, stderr=log)
    atexit.register(lambda: (process.kill(), process.wait()))
    return process


def wait_for_servers(description, condition):
    """Waits for a condition, and fails with the log of any spawned program that exits."""

    def check():
        for log, process in processes.items():
            if process.poll() is not None:
                raise RuntimeError(f"{log.stem} exited:\n{log.read_text()[-2000:]}")
        return condition()

    wait_for(description, check)


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


class Release:
    """The release `orbweave` in a new namespace, which enforces a Pod Security level."""

    def __init__(self, namespace, level="restricted"):
        self.namespace = namespace
        self.kubectl("create", "namespace", namespace)
        self.kubectl("create", "serviceaccount", "default")
        self.enforce(level)

    def kubectl(self, *arguments, stdin=""):
        return run("kubectl", "--namespace", self.namespace, *arguments, stdin=stdin)

    def items(self, *arguments):
        return json.loads(self.kubectl("get", "--output=json", *arguments))["items"]

    def enforce(self, level):
        self.kubectl(
            "label", "--overwrite", "namespace", self.namespace, f"pod-security.kubernetes.io/enforce={level}"
        )

    def validate(self, values):
        """Fails on unknown fields and on warnings, which include violations of the Pod Security level."""
        manifest = helm("template", "orbweave", "--namespace", self.namespace, values=values)
        strict = ["--dry-run=server", "--validate=strict", "--server-side", "--field-manager=helm"]
        return self.kubectl("apply", *strict, "--warnings-as-errors", "--filename=-", stdin=manifest)

    def apply(self, values):
        """Validates the values, installs or upgrades the release, and returns its notes."""
        self.validate(values)
        return helm("upgrade", "--install", "orbweave", "--namespace", self.namespace, values=values)

    def workload(self):
        (found,) = self.items("statefulsets,daemonsets")
        return found

    def create_pod(self, index):
        """Creates a pod from the workload's template, as its controller and the scheduler would."""
        spec = self.workload()["spec"]
        pod = {"apiVersion": "v1", "kind": "Pod", **spec["template"]}
        name = pod["metadata"]["name"] = f"orbweave-{index}"
        pod["spec"]["nodeName"] = f"machine-{index}.example"
        if "serviceName" in spec:
            pod["spec"].update(hostname=name, subdomain=spec["serviceName"])
        for claim in spec.get("volumeClaimTemplates", []):
            volume = claim["metadata"]["name"]
            pod["spec"]["volumes"].append(
                {"name": volume, "persistentVolumeClaim": {"claimName": f"{volume}-{name}"}}
            )
        return json.loads(self.kubectl("create", "--validate=strict", "-ojson", "-f-", stdin=json.dumps(pod)))
