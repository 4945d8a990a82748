"""Checks the rendered objects, without a cluster."""

import functools
import json
import re
import unittest

from chart import CHART, MODES, REPOSITORY, CommandError, helm, run


def render(values, release="orbweave"):
    text = helm("template", release, "--namespace", "edge", values=values)
    return json.loads(run("yq", "eval-all", "--output-format=json", "[.]", "-", stdin=text))


@functools.cache
def objects(mode):
    return render(MODES[mode])


def of_kind(rendered, *kinds):
    return [item for item in rendered if item["kind"] in kinds]


def workload(rendered):
    (found,) = of_kind(rendered, "StatefulSet", "DaemonSet")
    return found


def pod(mode):
    return workload(objects(mode))["spec"]["template"]["spec"]


def container(mode):
    return pod(mode)["containers"][0]


def flags(mode):
    return dict(argument.partition("=")[::2] for argument in container(mode)["args"])


class Render(unittest.TestCase):
    def test_every_mode_passes_lint(self):
        for values in MODES.values():
            helm("lint", "--strict", values=values)

    def test_the_chart_has_the_version_of_the_program(self):
        version = re.search(r'^version = "(.*)"', (REPOSITORY / "Cargo.toml").read_text(), re.MULTILINE)[1]
        self.assertEqual(run("yq", ".version, .appVersion", CHART / "Chart.yaml").split(), [version] * 2)
        self.assertEqual(container("found")["image"], f"registry.example/orbweave:{version}")
        self.assertEqual(container("everything")["image"], "registry.example/orbweave@sha256:" + "0" * 64)

    def test_exactly_one_pod_founds(self):
        self.assertEqual(flags("found")["--founder"], "orbweave-0")
        self.assertEqual(flags("daemon-found")["--founder"], "machine-0")
        for mode, values in MODES.items():
            self.assertEqual(flags(mode).get("--found"), values.get("mesh", {}).get("found"), mode)

    def test_a_pod_advertises_a_name_that_resolves_before_it_is_ready(self):
        (headless,) = (
            s for s in of_kind(objects("found"), "Service") if s["spec"].get("clusterIP") == "None"
        )
        name = headless["metadata"]["name"]
        self.assertTrue(headless["spec"]["publishNotReadyAddresses"])
        self.assertEqual(workload(objects("found"))["spec"]["serviceName"], name)
        self.assertEqual(flags("found")["--advertise"], f"$(POD_NAME).{name}.edge.svc.cluster.local")

    def test_the_ticket_names_the_pods_only_if_they_found_the_mesh(self):
        def hosts(values):
            notes = helm("install", "orbweave", "--namespace=edge", "--dry-run=client", values=values)
            return re.search(r'printf %s "\$ticket(.*?)"', notes)[1]

        names = [f"orbweave-{index}.orbweave-nodes.edge.svc.cluster.local" for index in range(3)]
        self.assertEqual(hosts(MODES["everything"]), "@" + ",".join(f"{name}:9001" for name in names))
        self.assertEqual(hosts({**MODES["found"], "replicas": 1}), f"@{names[0]}:8081")
        self.assertEqual((hosts(MODES["join"]), hosts(MODES["daemon-found"])), ("", ""))

    def test_the_environment_and_saved_flags_do_not_override_the_release(self):
        for mode in MODES:
            self.assertIs(pod(mode)["enableServiceLinks"], False)
            self.assertEqual(flags(mode)["--forget"], "all")

    def test_the_state_directory_is_inside_a_volume_whose_modes_are_preserved(self):
        for mode in MODES:
            variables = {variable["name"]: variable.get("value") for variable in container(mode)["env"]}
            mounts = {mount["name"]: mount["mountPath"] for mount in container(mode)["volumeMounts"]}
            self.assertTrue(variables["ORBWEAVE_DIR"].startswith(mounts["state"] + "/"))
            self.assertEqual(pod(mode)["securityContext"]["fsGroupChangePolicy"], "OnRootMismatch")

    def test_files_in_flags_are_in_secrets_that_the_kubelet_updates(self):
        secrets = {volume["name"]: volume.get("secret") for volume in pod("everything")["volumes"]}
        mounts = {mount["mountPath"]: mount for mount in container("everything")["volumeMounts"]}
        for flag, name, key in [
            ("--ticket-file", "invitation", "text"),
            ("--tls-cert", "tls", "tls.crt"),
            ("--tls-key", "tls", "tls.key"),
            ("--metrics-token-file", "metrics", "token"),
        ]:
            directory, _, file = flags("everything")[flag].rpartition("/")
            secret = secrets[mounts[directory]["name"]]
            self.assertNotIn("subPath", mounts[directory])
            self.assertEqual((secret["secretName"], file, secret["defaultMode"]), (name, key, 0o440))
            self.assertEqual(secret.get("optional", False), flag == "--ticket-file")

    def test_only_readiness_uses_the_ready_endpoint(self):
        for probe, path in [("startup", "live"), ("liveness", "live"), ("readiness", "ready")]:
            expected = {"path": f"/.well-known/orbweave/{path}", "port": "http"}
            self.assertEqual(container("found")[f"{probe}Probe"]["httpGet"], expected)

    def test_the_grace_period_outlasts_the_shutdown_delay(self):
        self.assertEqual(flags("everything")["--shutdown-delay"], "45s")
        self.assertEqual(pod("everything")["terminationGracePeriodSeconds"], 90)

    def test_selectors_and_ports_match_the_pods(self):
        for mode in MODES:
            labels = workload(objects(mode))["spec"]["template"]["metadata"]["labels"]
            ports = {(port["name"], port["protocol"]) for port in container(mode)["ports"]}
            for service in of_kind(objects(mode), "Service"):
                self.assertLessEqual(service["spec"]["selector"].items(), labels.items())
                self.assertLessEqual(
                    {(p["targetPort"], p["protocol"]) for p in service["spec"]["ports"]}, ports
                )
            budgets = of_kind(objects(mode), "PodDisruptionBudget")
            self.assertEqual(len(budgets), 0 if mode.startswith("daemon") else 1)
            for budget in budgets:
                self.assertLessEqual(budget["spec"]["selector"]["matchLabels"].items(), labels.items())

    def test_metrics_are_scraped_once_with_the_token_and_are_not_on_the_load_balancer(self):
        (monitor,) = of_kind(objects("everything"), "ServiceMonitor")
        (endpoint,) = monitor["spec"]["endpoints"]
        self.assertEqual(endpoint["authorization"]["credentials"], {"name": "metrics", "key": "token"})
        self.assertEqual(flags("everything")["--admin-address"], "[::]:9464")
        for service in of_kind(objects("everything"), "Service"):
            is_headless = service["spec"].get("clusterIP") == "None"
            is_selected = (
                monitor["spec"]["selector"]["matchLabels"].items() <= service["metadata"]["labels"].items()
            )
            has_port = any(port["name"] == endpoint["port"] for port in service["spec"]["ports"])
            self.assertEqual((is_selected, has_port), (is_headless, is_headless))
        self.assertNotIn("--admin-address", flags("found"))

    def test_the_longest_release_name_gives_valid_names(self):
        rendered = render(MODES["found"], release="a.b" + "c" * 50)
        self.assertLessEqual(len(workload(rendered)["metadata"]["name"]), 52)
        for item in rendered:
            self.assertRegex(item["metadata"]["name"], "^[a-z][-a-z0-9]{0,61}[a-z0-9]$")

    def test_values_that_cannot_work_are_refused_by_name(self):
        daemon = MODES["daemon-found"]
        for values, named in [
            ({"image": {}}, "image.repository"),
            ({"replica": 3}, "replica"),
            ({"kind": "Deployment"}, "kind"),
            ({"mesh": {"found": "My Fleet"}}, "found"),
            ({"mesh": {"found": "fleet"}, "persistence": {"enabled": False}}, "persistence.enabled"),
            ({"mesh": {"found": "fleet", "founder": "a"}}, "kind=DaemonSet"),
            ({"kind": "DaemonSet"}, "persistence.hostPath"),
            ({**daemon, "mesh": {"found": "fleet"}}, "mesh.founder"),
            ({**daemon, "hostNetwork": False}, "hostNetwork"),
            ({"podSecurityContext": {"fsGroupChangePolicy": "Always"}}, "fsGroupChangePolicy"),
            ({"tls": {"redirectToHttps": True}}, "tls.secretName"),
            ({"metrics": {"enabled": True}}, "metrics.token.secretName"),
            ({"metrics": {"serviceMonitor": {"enabled": True}}}, "metrics.enabled"),
            ({"metrics": {"enabled": True, "port": 8083, "token": {"secretName": "a"}}}, "metrics.port"),
        ]:
            with self.subTest(named), self.assertRaisesRegex(CommandError, f"(?s)\nError: .*{named}"):
                render(values)
