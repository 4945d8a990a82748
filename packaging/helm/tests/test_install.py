"""Installs, upgrades and uninstalls each mode against a real API server."""

import re
import unittest
from functools import partial
from pathlib import Path

import cluster
from chart import MODES, CommandError, run, wait_for

KINDS = "statefulsets,daemonsets,services,poddisruptionbudgets,servicemonitors,secrets"
# The modes that use the machine, with the Pod Security checks that they fail.
PRIVILEGED = {
    "daemon-join": {"restricted volume types"},
    "daemon-found": {"restricted volume types", "host namespaces"},
}


class Install(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cluster.start()
        run("kubectl", "create", "--filename", Path(__file__).with_name("service-monitor-crd.yaml"))
        wait_for("the ServiceMonitor type", lambda: run("kubectl", "get", "servicemonitors", "-ojson"))

    def test_every_mode_installs_upgrades_and_uninstalls(self):
        for mode, values in MODES.items():
            with self.subTest(mode):
                release = cluster.Release(mode)
                if mode in PRIVILEGED:
                    self.assertEqual(self.violations(release, values), PRIVILEGED[mode])
                    release.enforce("privileged")
                    wait_for("the new level", partial(release.validate, values))
                self.assertIn("orbweave ticket create", release.apply(values))
                release.create_pod(0)

                changes = {
                    "image": {"repository": "other", "tag": "next"},
                    "replicas": 4,
                    "tls": {"secretName": "new"},
                }
                release.apply({**values, **changes})
                self.assertEqual(release.create_pod(1)["spec"]["containers"][0]["image"], "other:next")
                run("helm", "rollback", "orbweave", "--namespace", mode)
                run("helm", "uninstall", "orbweave", "--namespace", mode)
                self.assertEqual(release.kubectl("get", KINDS, "--output=name"), "")

    def violations(self, release, values):
        with self.assertRaisesRegex(CommandError, "would violate PodSecurity") as refusal:
            release.validate(values)
        reasons = re.search('"restricted:latest": (.*)', str(refusal.exception))[1]
        return set(re.sub(r" \(.*?\)", "", reasons).strip().split(", "))
