"""Runs the chart's containers under runc, and follows the release's notes and the guide."""

import json
import os
import re
import shutil
import subprocess
import tempfile
import unittest
from functools import partial
from pathlib import Path

import cluster
from chart import MODES, REPOSITORY, run, wait_for
from kubelet import BRIDGE_ADDRESS, PROGRAM, Kubelet

MESH_KEYS = ["root.key", "admission.key", "publisher.key", "operator.key"]


class Containers(unittest.TestCase):
    def install(self, namespace, values, level="restricted"):
        self.release = cluster.Release(namespace, level)
        self.kubelet = Kubelet(self.release)
        self.addCleanup(self.kubelet.close)
        self.pods = self.kubelet.pods
        self.upgrade(values)

    def upgrade(self, values):
        notes = self.release.apply({"shutdownDelaySeconds": 1, **values})
        self.ticket_command = re.search(r"ticket=\$\(.*", notes)[0]

    def wait_for_mesh(self, outside=0):
        """Waits until every pod is ready and sees all others, and returns the IDs of the live nodes."""

        def alive(pod):
            nodes = json.loads(pod.orbweave("nodes", "--output=json"))
            ids = {node["id"] for node in nodes if node["state"] == "Alive"}
            return len(ids) == len(self.pods) + outside and pod.probe("readiness") == 200 and ids

        views = [pod.wait_for("the mesh", partial(alive, pod)) for pod in self.pods.values()]
        self.assertEqual(views, [views[0]] * len(views))
        return views[0]

    def wait_for_log(self, index, text):
        self.pods[index].wait_for(text, lambda: text in self.pods[index].log())

    def wait_for_copies(self):
        """Waits until the store has three copies on live nodes."""

        def is_replicated():
            (store,) = json.loads(self.pods[1].orbweave("store", "ls", "--output=json"))
            return store["copies"] == 3 and all(voter["state"] == "ready" for voter in store["voters"])

        self.pods[1].wait_for("three copies", is_replicated)

    def visit(self, index):
        url = f"http://{self.pods[index].address}:8080/"
        page = self.pods[index].wait_for(
            "a visit", lambda: run("curl", "-fsS", "-H", "Host: visits.mesh", url)
        )
        return int(re.search(r"\d+", page)[0])

    def copy_keys(self, source, target, names):
        for name in names:
            shutil.copy(source / name, target)
            os.chown(target / name, 65532, 65532)

    def state_dir(self, index):
        return self.pods[index].volumes["state"] / "node"

    def test_a_stateful_set_through_its_life(self):
        self.install("life", MODES["found"])
        self.kubelet.start(0, 1, 2)
        self.wait_for_log(2, "waiting to join")
        self.kubelet.delete(2)
        self.kubelet.start(2)
        self.pods[0].wait_for("readiness", lambda: self.pods[0].probe("readiness") == 200)
        self.kubelet.shell(self.ticket_command)
        members = self.wait_for_mesh()
        for pod in self.pods.values():
            self.assertEqual((pod.probe("startup"), pod.probe("liveness")), (200, 200))
            pod.orbweave("doctor")

        shutil.copy(REPOSITORY / "components/dist/counter.wasm", self.pods[0].volumes["tmp"])
        manifest = (REPOSITORY / "examples/visits.yaml").read_text().replace("../components/dist", "/tmp")
        self.pods[0].orbweave("deploy", "-f", "-", "--wait", "--timeout=150s", stdin=manifest)
        self.wait_for_copies()
        visits = self.visit(1)
        backup = Path(tempfile.mkdtemp())
        self.copy_keys(self.state_dir(0), backup, MESH_KEYS)
        self.copy_keys(backup, self.state_dir(1), ["admission.key"])

        # All pods restart with new addresses.
        self.kubelet.delete(0, 1, 2)
        self.kubelet.start(0, 1, 2)
        self.assertEqual(self.wait_for_mesh(), members)
        self.assertGreater(self.visit(2), visits)

        # The ticket has one use left. Its addresses are out of date, so a new pod needs the names after it.
        self.kubelet.start(3)
        self.assertLess(members, self.wait_for_mesh())
        self.pods[0].orbweave("drain", "orbweave-3", "--wait", "--timeout=150s")
        self.kubelet.delete(3)

        # The founder loses its volume. The used-up ticket keeps it from founding another mesh.
        lost_id = next(n["id"] for n in json.loads(self.pods[0].orbweave("nodes", "-ojson")) if n["self"])
        volume = self.pods[0].volumes["state"]
        self.kubelet.delete(0)
        shutil.rmtree(volume)
        self.kubelet.start(0)
        self.assertNotEqual(self.pods[0].process.wait(120), 0)
        self.assertFalse((self.state_dir(0) / "genesis").exists())
        self.kubelet.shell(self.ticket_command.replace("pod/orbweave-0", "pod/orbweave-1"))
        self.pods[0].start()
        self.assertEqual(members - self.wait_for_mesh(), {lost_id})
        self.copy_keys(backup, self.state_dir(0), MESH_KEYS)
        self.pods[0].orbweave("revoke", lost_id)
        self.pods[0].orbweave("uncordon", "orbweave-3")
        self.wait_for_copies()
        self.assertGreater(self.visit(0), visits + 1)

    def test_tls_metrics_and_termination(self):
        values = {**MODES["found"], "replicas": 1}
        options = {
            "tls": {"secretName": "tls", "redirectToHttps": True},
            "metrics": {"enabled": True, "token": {"secretName": "metrics"}},
            "shutdownDelaySeconds": 10,
        }
        self.install("options", {**values, **options})
        certificate, key, token = self.kubelet.work / "crt", self.kubelet.work / "key", os.urandom(32).hex()
        self.release.kubectl("create", "secret", "generic", "metrics", f"--from-literal=token={token}")

        def issue_certificate():
            subject = ["-subj", "/CN=a.mesh", "-addext", "subjectAltName=DNS:a.mesh"]
            run(
                "openssl",
                "req",
                "-x509",
                "-newkey",
                "ed25519",
                "-nodes",
                *subject,
                "-out",
                certificate,
                "-keyout",
                key,
            )
            self.release.kubectl("delete", "secret", "tls", "--ignore-not-found")
            self.release.kubectl("create", "secret", "tls", "tls", f"--cert={certificate}", f"--key={key}")

        def is_certificate_served():
            target = ["--connect-to", f"::{pod.address}:{pod.port('https')}", "https://a.mesh/"]
            return run("curl", "-isS", "--cacert", certificate, *target)

        issue_certificate()
        self.kubelet.start(0)
        pod = self.pods[0]
        self.wait_for_mesh()
        self.assertEqual(pod.probe("liveness"), 200)
        self.assertEqual(pod.get("http", "/", Host="a.mesh"), 308)
        self.assertEqual(pod.get("metrics", "/metrics", Authorization=f"Bearer {token}"), 200)
        self.assertEqual(pod.get("metrics", "/metrics"), 401)
        pod.wait_for("the certificate", is_certificate_served)
        issue_certificate()
        pod.update_secrets()
        pod.wait_for("the renewed certificate", is_certificate_served)

        # The admin API, from the pod's loopback interface like `kubectl port-forward`.
        pod.orbweave("ui", "--no-open")
        keys = Path(tempfile.mkdtemp())
        for name in [*MESH_KEYS, "admin.token"]:
            shutil.copy(self.state_dir(0) / name, keys)
        deploy = [
            "--dir",
            keys,
            "--admin",
            "127.0.0.1:8082",
            "deploy",
            "-f",
            REPOSITORY / "examples/hello.yaml",
        ]
        run("nsenter", f"--net=/run/netns/{pod.address}", PROGRAM, *deploy)

        pod.terminate()
        pod.wait_for("the end of readiness", lambda: pod.probe("readiness") == 503)
        self.assertEqual(pod.probe("liveness"), 200)
        pod.wait_for_exit()

        # The saved flags name files that are no longer mounted.
        self.upgrade(values)
        self.kubelet.delete(0)
        self.kubelet.start(0)
        self.wait_for_mesh()
        self.assertEqual(self.pods[0].get("http", "/", Host="a.mesh"), 404)

    def test_a_node_resumes_after_its_modes_are_repaired(self):
        self.install("modes", MODES["found"])
        self.kubelet.start(0)
        members, volume = self.wait_for_mesh(), self.pods[0].volumes["state"]
        self.kubelet.delete(0)
        os.chown(volume, 0, 0)
        self.kubelet.start(0)
        self.assertNotEqual(self.pods[0].process.wait(120), 0)
        self.assertIn("can be read by other users", self.pods[0].log())
        run("chmod", "-R", "go=", volume / "node", volume / "compiled")
        self.pods[0].start()
        self.assertEqual(self.wait_for_mesh(), members)

    def test_pods_without_state_join_a_machine_outside(self):
        self.install("outside", MODES["daemon-stateless"])
        self.report_daemon_pods(2)
        state = self.kubelet.work / "outside"
        run(PROGRAM, "--dir", state, "init", "fleet", "--name=outside")
        command = [PROGRAM, "--dir", state, "up", "--no-mdns", f"--listen={BRIDGE_ADDRESS}"]
        outside = subprocess.Popen(command, stderr=subprocess.DEVNULL)
        self.addCleanup(lambda: (outside.kill(), outside.wait()))
        (self.kubelet.work / "orbweave").symlink_to(PROGRAM)
        wait_for("the machine outside", lambda: run(PROGRAM, "--dir", state, "status"))

        self.kubelet.start(0, 1)
        self.kubelet.shell(self.ticket_command, ORBWEAVE_DIR=str(state))
        members = self.wait_for_mesh(outside=1)
        self.kubelet.delete(1)
        self.kubelet.start(1)
        self.assertEqual(len(self.wait_for_mesh(outside=1) - members), 1)

    def test_a_daemon_set_founds_a_mesh_and_resumes(self):
        self.install("daemons", MODES["daemon-found"], level="privileged")
        self.report_daemon_pods(3)
        self.kubelet.start(0, 1, 2)
        self.pods[0].wait_for("readiness", lambda: self.pods[0].probe("readiness") == 200)
        self.kubelet.shell(self.ticket_command)
        members = self.wait_for_mesh()
        self.kubelet.delete(0, 1, 2)
        self.kubelet.start(0, 1, 2)
        self.assertEqual(self.wait_for_mesh(), members)

    def report_daemon_pods(self, count):
        status = json.dumps({"status": {"desiredNumberScheduled": count}})
        self.release.kubectl("patch", "daemonset", "orbweave", "--subresource=status", f"--patch={status}")
