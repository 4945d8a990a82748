"""A release whose pods run, and the shell of a user who follows the guide."""

import contextlib
import json
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

import cluster
from chart import REPOSITORY, run, wait_for
from machines import NAMES, PROGRAM

GUIDE = (REPOSITORY / "docs/operate/KUBERNETES.md").read_text()


def guide_block(text):
    """Returns the guide's only block of commands that contains this text."""
    (block,) = (block for block in re.findall(r"(?s)```sh\n(.*?)```", GUIDE) if text in block)
    return block


def guide_command(start):
    """Returns the guide's only inline command that starts with this text."""
    (command,) = re.findall(f"`({re.escape(start)}.*?)`", GUIDE)
    return command


class Release(cluster.Release):
    """Its namespace becomes the default one. Methods take the names of pods."""

    def __init__(self, namespace, level="restricted"):
        super().__init__(namespace, level)
        run("kubectl", "config", "set-context", "--current", f"--namespace={namespace}")
        self.work = Path(tempfile.mkdtemp())
        self.volumes = {}
        for name in ["packaging", "examples", "components"]:
            (self.work / name).symlink_to(REPOSITORY / name)
        (self.work / "orbweave").symlink_to(PROGRAM)

    def shell(self, commands):
        """Runs a user's commands in a directory that looks like the repository."""
        return run("bash", "-ec", f"set -o pipefail; PATH=$PWD:$PATH\n{commands}", cwd=self.work)

    def ticket_command(self):
        return re.search(r"ticket=\$\(.*", run("helm", "get", "notes", "orbweave"))[0]

    def provide_volume(self, index):
        """Creates a local volume for the claim of this pod of the StatefulSet, as a storage driver would."""
        path = self.volumes[index] = Path(tempfile.mkdtemp())
        machine = {"key": "kubernetes.io/hostname", "operator": "In", "values": [NAMES[index % len(NAMES)]]}
        spec = {
            "accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": "10Gi"},
            "claimRef": {"namespace": self.namespace, "name": f"state-orbweave-{index}"},
            "local": {"path": str(path)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [machine]}]}},
        }
        volume = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"generateName": "local-"}}
        self.kubectl("create", "--filename=-", stdin=json.dumps({**volume, "spec": spec}))

    def replace_volume(self, index):
        with self.stopped(f"orbweave-{index}"):
            self.kubectl("delete", "persistentvolumeclaim", f"state-orbweave-{index}", "--wait=false")
            shutil.rmtree(self.volumes[index])
            self.provide_volume(index)

    def pods(self):
        return [pod["metadata"]["name"] for pod in self.items("pods")]

    def status(self, pod):
        return json.loads(self.kubectl("get", "pod", pod, "--output=json"))["status"]

    def is_ready(self, pod):
        return any(
            c["type"] == "Ready" and c["status"] == "True" for c in self.status(pod).get("conditions", [])
        )

    def failed_probes(self, pod, kind):
        uid = self.kubectl("get", "pod", pod, "--output=jsonpath={.metadata.uid}")
        events = self.items("events", f"--field-selector=involvedObject.uid={uid}")
        return sum(event["count"] for event in events if f"{kind} probe failed" in event["message"])

    def orbweave(self, pod, *arguments, stdin=""):
        return self.kubectl("exec", "--stdin", pod, "--", "orbweave", *arguments, stdin=stdin)

    def query(self, pod, *arguments):
        return json.loads(self.orbweave(pod, *arguments, "--output=json"))

    def live_nodes(self, pod):
        return {node["id"] for node in self.query(pod, "nodes") if node["state"] == "Alive"}

    def wait_for_mesh(self, size):
        """Waits until all pods are ready and see the same `size` live nodes, and returns their IDs."""

        def agreed_nodes():
            status, pods = self.workload()["status"], self.pods()
            wanted = status.get("replicas", status.get("desiredNumberScheduled"))
            if not pods or len(pods) != wanted or not all(map(self.is_ready, pods)):
                return None
            first, *others = map(self.live_nodes, pods)
            return len(first) == size and all(view == first for view in others) and first

        return wait_for(f"a mesh of {size} nodes", agreed_nodes)

    def wait_for_failure(self, pod):
        """Waits until the pod's container has failed, and returns the reason that Kubernetes shows."""

        def termination():
            containers = self.status(pod).get("containerStatuses")
            return containers and containers[0]["lastState"].get("terminated")

        failure = wait_for(f"the failure of {pod}", termination)
        assert failure["exitCode"] != 0, failure
        return failure["message"]

    @contextlib.contextmanager
    def stopped(self, *pods):
        """Deletes pods, checks that they exit cleanly, and delays their replacement until the block ends."""
        with self.terminating(*pods):
            self.wait_for_exit(*pods)
            yield

    @contextlib.contextmanager
    def terminating(self, *pods):
        """Deletes pods. A finalizer preserves their status and their names until the block ends."""
        self.kubectl("patch", "pod", *pods, '--patch={"metadata": {"finalizers": ["orbweave.dev/test"]}}')
        self.kubectl("delete", "pod", *pods, "--wait=false")
        yield
        self.kubectl("patch", "pod", *pods, '--patch={"metadata": {"finalizers": null}}')

    def wait_for_exit(self, *pods):
        # The kubelet ends the grace period once it has stopped the containers and unmounted the volumes.
        is_over = "--for=jsonpath={.metadata.deletionGracePeriodSeconds}=0"
        self.kubectl("wait", is_over, "--timeout=2m", "pod", *pods)
        for pod in pods:
            status = self.status(pod)
            for container in status["containerStatuses"] + status.get("ephemeralContainerStatuses", []):
                assert container["state"]["terminated"]["exitCode"] == 0, container

    def restart(self, *pods):
        with self.stopped(*pods):
            pass

    def report(self):
        """Returns the pods' states, events and logs."""
        commands = (
            "kubectl get pods -o wide; kubectl events | tail -n 30; kubectl logs --prefix --tail=25 -l $0"
        )
        command = ["sh", "-c", commands, "app.kubernetes.io/name=orbweave"]
        return subprocess.run(command, check=False, capture_output=True, text=True).stdout

    def remove(self):
        self.kubectl("delete", "statefulsets,daemonsets", "--all", "--cascade=orphan")
        self.kubectl("delete", "pods", "--all", "--grace-period=1", "--wait=false")
        for pod in self.pods():
            with contextlib.suppress(AssertionError):
                self.kubectl("patch", "pod", pod, '--patch={"metadata": {"finalizers": null}}')
        wait_for("the end of the pods", lambda: not self.pods())
