"""A kube-apiserver and its etcd on loopback. No controller, scheduler or kubelet runs."""

import atexit
import functools
import json
import os
import secrets
import socket
import subprocess
import tempfile
from pathlib import Path

from chart import helm, run, wait_for


@functools.cache
def start():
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
        "--bind-address=127.0.0.1",
        "--advertise-address=127.0.0.1",
        f"--secure-port={port}",
        "--cert-dir=.",
        "--token-auth-file=tokens",
        "--authorization-mode=RBAC",
        "--endpoint-reconciler-type=none",
        "--service-cluster-ip-range=198.18.0.0/24",
        "--service-account-issuer=https://issuer.invalid",
        "--service-account-key-file=accounts.key",
        "--service-account-signing-key-file=accounts.key",
    ]
    servers = {command[0]: spawn(command, work) for command in (etcd, api_server)}
    address = {"server": f"https://127.0.0.1:{port}", "certificate-authority": str(work / "apiserver.crt")}
    configuration = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "test", "cluster": address}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    Path(os.environ["KUBECONFIG"]).write_text(json.dumps(configuration))

    def is_ready():
        for name, server in servers.items():
            if server.poll() is not None:
                raise RuntimeError(f"{name} exited:\n{(work / f'{name}.log').read_text()[-2000:]}")
        return run("kubectl", "get", "--raw", "/readyz")

    wait_for("the API server", is_ready)


def spawn(command, work):
    with (work / f"{command[0]}.log").open("w") as log:
        process = subprocess.Popen(command, cwd=work, stdout=log, stderr=log)
    atexit.register(lambda: (process.kill(), process.wait()))
    return process


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


class Release:
    """The release `orbweave` in a new namespace, which enforces a Pod Security level."""

    def __init__(self, namespace, level="restricted"):
        start()
        self.namespace = namespace
        self.kubectl("create", "namespace", namespace)
        self.kubectl("create", "serviceaccount", "default")
        self.enforce(level)

    def kubectl(self, *arguments, stdin=""):
        return run("kubectl", "--namespace", self.namespace, *arguments, stdin=stdin)

    def get(self, *arguments):
        return json.loads(self.kubectl("get", "--output=json", "--ignore-not-found", *arguments) or "null")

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
        (found,) = self.get("statefulsets,daemonsets")["items"]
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

    def delete_pod(self, index):
        self.kubectl("delete", "pod", f"orbweave-{index}", "--force", "--grace-period=0")
