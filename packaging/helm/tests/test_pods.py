"""Runs the chart's pods in a cluster, with the commands of the guide and of the release's notes."""

import base64
import contextlib
import datetime
import http.client
import os
import re
import sys
import threading
import unittest

import cluster
import machines
from chart import MODES, run, wait_for
from pods import Release, guide_block, guide_command

PODS = [f"orbweave-{index}" for index in range(3)]
# These probes outlast the 15 s after which a node without --rejoin-timeout is ready.
FAILED_READINESS_PROBES = 6


def setUpModule():
    machines.start()


class Pods(unittest.TestCase):
    def run(self, result):
        self.result = result
        return super().run(result)

    def tearDown(self):
        if any(test is self for test, _ in self.result.failures + self.result.errors):
            print(self.release.report(), file=sys.stderr)

    def create_release(self, namespace, volumes=0, level="restricted"):
        self.release = Release(namespace, level)
        self.addCleanup(self.release.remove)
        for index in range(volumes):
            self.release.provide_volume(index)
        return self.release

    def test_a_service_loses_no_request_while_the_guide_is_followed(self):
        release = self.create_release("guide", volumes=4)
        install, list_nodes = re.split("helm get notes.*", guide_block("helm install"))
        release.shell(install)
        release.shell(release.ticket_command())
        members = release.wait_for_mesh(3)
        self.assertLessEqual(set(PODS), set(release.shell(list_nodes).split()))
        for pod in PODS:
            release.orbweave(pod, "doctor")

        release.shell(guide_block("kubectl debug"))
        self.assertEqual(release.wait_for_mesh(3), members)
        self.deploy("hello")
        self.deploy("visits")
        self.wait_for_copies()
        visits = self.visit()

        with self.requests_to("hello.mesh"):
            holder = release.query("orbweave-0", "ps", "hello")[-1]["nodeName"]
            release.restart(holder)
            self.assertEqual(release.wait_for_mesh(3), members)

            # The new pod uses up the ticket.
            self.upgrade("replicas=4")
            self.assertLess(members, release.wait_for_mesh(4))
            release.orbweave("orbweave-0", "drain", "orbweave-3", "--wait", "--timeout=150s")
            self.upgrade("replicas=3")
            release.wait_for_mesh(3)

            self.replace_founders_volume(members)
            members = release.wait_for_mesh(3)

            self.upgrade("mesh.labels.tier=cloud")
            self.assertEqual(release.wait_for_mesh(3), members)
            nodes = release.query("orbweave-0", "nodes")
            self.assertEqual({node["id"] for node in nodes if "tier" in node["labels"]}, members)
        self.assertGreater(self.visit(), visits)

    def deploy(self, example):
        """Deploys through a forwarded port, with the keys that were copied from the founder."""
        open_api, forward, deploy = guide_block("port-forward").splitlines()
        self.release.shell(open_api)
        forwarder = cluster.spawn(forward.removesuffix("&").split(), self.release.work)
        wait_for(
            "the forwarded port", lambda: "Forwarding" in (self.release.work / "kubectl.log").read_text()
        )
        self.release.shell(deploy.replace("hello", example))
        forwarder.terminate()
        forwarder.wait()

    def upgrade(self, value):
        self.release.shell(f"helm upgrade orbweave packaging/helm/orbweave --reuse-values --set {value}")
        self.release.kubectl("rollout", "status", "statefulset/orbweave")

    def replace_founders_volume(self, members):
        release = self.release
        lost_id = next(node["id"] for node in release.query("orbweave-0", "nodes") if node["self"])
        release.replace_volume(0)
        # The used-up ticket keeps it from founding another mesh.
        self.assertIn("ticket", release.wait_for_failure("orbweave-0"))
        self.assertFalse((release.volumes[0] / "node/genesis").exists())
        release.shell(release.ticket_command().replace("pod/orbweave-0", "pod/orbweave-1"))
        self.assertEqual(members - release.wait_for_mesh(3), {lost_id})

        state = release.volumes[0] / "node"
        release.shell(f"install -m 600 -o 65532 -g 65532 keys/*.key {state}")
        release.restart("orbweave-0")
        release.wait_for_mesh(3)
        release.orbweave("orbweave-0", "revoke", lost_id)
        release.orbweave("orbweave-0", "uncordon", "orbweave-3")
        self.wait_for_copies()

    def wait_for_copies(self):
        def is_replicated():
            (store,) = self.release.query("orbweave-1", "store", "ls")
            return store["copies"] == 3 and all(voter["state"] == "ready" for voter in store["voters"])

        wait_for("three copies of the store on live nodes", is_replicated)

    def visit(self):
        url = f"http://{self.service_address()}/"
        page = wait_for("a visit", lambda: run("curl", "-fsS", "-H", "Host: visits.mesh", url))
        return int(re.search(r"\d+", page)[0])

    def service_address(self):
        return self.release.kubectl("get", "service", "orbweave", "--output=jsonpath={.spec.clusterIP}")

    @contextlib.contextmanager
    def requests_to(self, host):
        """Sends requests to the Service during the block, without retries, and checks that all succeed."""
        address, done, results = self.service_address(), threading.Event(), []

        def send():
            while not done.wait(0.05):
                rejections = machines.router_rejections()
                try:
                    results.append(get(address, 80, Host=host))
                except (OSError, http.client.HTTPException) as error:
                    rejections = machines.router_rejections() - rejections
                    now = datetime.datetime.now(datetime.UTC).isoformat()
                    results.append(f"{error!r} at {now}; the router rejected {rejections} packets meanwhile")

        client = threading.Thread(target=send)
        client.start()
        try:
            yield
        finally:
            done.set()
            client.join()
            failures = {number: result for number, result in enumerate(results) if result != 200}
            print(f"{len(failures)} of {len(results)} requests failed", file=sys.stderr)
        self.assertTrue(results)
        self.assertEqual(failures, {})

    def test_a_restarted_pod_is_ready_only_once_it_has_rejoined(self):
        release = self.create_release("rejoin", volumes=4)
        release.apply({**MODES["found"], "shutdownDelaySeconds": 1})
        wait_for("a waiting pod", lambda: "waiting to join" in release.kubectl("logs", "orbweave-2"))
        self.assertFalse(release.is_ready("orbweave-2"))
        release.restart("orbweave-2")
        wait_for("the founder", lambda: release.is_ready("orbweave-0"))
        release.shell(release.ticket_command())
        members = release.wait_for_mesh(3)

        def has_waited():
            return release.failed_probes("orbweave-0", "Readiness") >= FAILED_READINESS_PROBES

        with release.stopped("orbweave-2"):
            with release.stopped("orbweave-1"):
                release.restart("orbweave-0")
                wait_for("the probes", lambda: release.is_ready("orbweave-0") or has_waited())
                self.assertFalse(release.is_ready("orbweave-0"), "the pod is ready without its peers")
            wait_for("readiness with one peer", lambda: release.is_ready("orbweave-0"))
            self.assertEqual(len(release.live_nodes("orbweave-0")), 2)
        self.assertEqual(release.wait_for_mesh(3), members)

        # All addresses in the ticket are out of date, so a new pod needs the names after it.
        self.upgrade("replicas=4")
        self.assertLess(members, release.wait_for_mesh(4))

    def test_tls_metrics_and_termination(self):
        release, values = self.create_release("options", volumes=1), {**MODES["found"], "replicas": 1}
        release.shell(guide_command("kubectl create secret generic orbweave-metrics"))
        token = release.kubectl("get", "secret", "orbweave-metrics", "--output=jsonpath={.data.token}")
        authorization = f"Bearer {base64.b64decode(token).decode().strip()}"

        def issue_certificate():
            release.shell("""
                openssl req -x509 -newkey ed25519 -nodes -subj /CN=a.mesh -addext subjectAltName=DNS:a.mesh \\
                    -out crt -keyout key
                kubectl create secret tls tls --cert=crt --key=key --dry-run=client -o yaml |
                    kubectl apply -f -
            """)

        def is_certificate_served():
            return release.shell(f"curl -isS -m 5 --cacert crt --connect-to ::{service}: https://a.mesh/")

        issue_certificate()
        options = {
            "tls": {"secretName": "tls", "redirectToHttps": True},
            "metrics": {"enabled": True, "token": {"secretName": "orbweave-metrics"}},
        }
        release.apply({**values, **options})
        release.wait_for_mesh(1)
        service, pod = self.service_address(), release.status("orbweave-0")["podIP"]
        wait_for("the certificate", is_certificate_served)
        self.assertEqual(get(service, 80, Host="a.mesh"), 308)
        self.assertEqual(get(pod, 9464, "/metrics", Authorization=authorization), 200)
        self.assertEqual(get(pod, 9464, "/metrics"), 401)
        issue_certificate()
        wait_for("the renewed certificate", is_certificate_served)
        self.assertEqual(release.status("orbweave-0")["containerStatuses"][0]["restartCount"], 0)

        with release.terminating("orbweave-0"):
            wait_for("the end of readiness", lambda: get(pod, 8080, "/.well-known/orbweave/ready") == 503)
            self.assertEqual(get(pod, 8080, "/.well-known/orbweave/live"), 200)
            release.wait_for_exit("orbweave-0")
            # The saved flags name files that are no longer mounted.
            release.apply(values)
        release.wait_for_mesh(1)
        self.assertEqual(get(release.status("orbweave-0")["podIP"], 8080, Host="a.mesh"), 404)

    def test_a_node_resumes_after_its_modes_are_repaired(self):
        release = self.create_release("modes", volumes=1)
        release.apply({**MODES["found"], "replicas": 1, "shutdownDelaySeconds": 1})
        members = release.wait_for_mesh(1)
        with release.stopped("orbweave-0"):
            # The kubelet applies fsGroup again to a volume with another owner.
            os.chown(release.volumes[0], 0, 0)
        self.assertIn("can be read by other users", release.wait_for_failure("orbweave-0"))
        release.shell(guide_block("kubectl debug").partition("mkdir")[0].replace(" orbweave-1", ""))
        release.shell(f"kubectl exec orbweave-0 -c files -- {guide_command('chmod -R')}")
        self.assertEqual(release.wait_for_mesh(1), members)

    def test_pods_without_state_join_a_machine_outside(self):
        release = self.create_release("outside")
        release.apply({**MODES["daemon-stateless"], "shutdownDelaySeconds": 1})
        release.shell("orbweave --dir outside init fleet --name=outside")
        command = ["./orbweave", "--dir=outside", "up", "--no-mdns", f"--listen={machines.ROUTER_ADDRESS}"]
        outside = cluster.spawn(command, release.work)
        self.addCleanup(lambda: (outside.kill(), outside.wait()))
        wait_for("the machine outside", lambda: release.shell("orbweave --dir outside status"))

        release.shell(f"export ORBWEAVE_DIR=outside; {release.ticket_command()}")
        members = release.wait_for_mesh(4)
        release.restart(release.pods()[0])
        self.assertEqual(len(release.wait_for_mesh(4) - members), 1)

    def test_a_daemon_set_founds_a_mesh_and_resumes(self):
        release = self.create_release("daemons", level="privileged")
        release.apply({**MODES["daemon-found"], "shutdownDelaySeconds": 1})
        wait_for("the founder", lambda: any(map(release.is_ready, release.pods())))
        release.shell(release.ticket_command())
        members = release.wait_for_mesh(3)
        release.restart(*release.pods())
        self.assertEqual(release.wait_for_mesh(3), members)


def get(address, port, path="/", **headers):
    """Returns the status of a GET request on a new connection."""
    with contextlib.closing(http.client.HTTPConnection(address, port, timeout=20)) as connection:
        connection.request("GET", path, headers=headers)
        response = connection.getresponse()
        response.read()
        return response.status
