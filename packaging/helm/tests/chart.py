"""The chart, the modes in which it is tested, and helpers to run programs."""

import json
import subprocess
import time
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[3]
CHART = REPOSITORY / "packaging/helm/orbweave"
WAIT_SECONDS_MAX = 180

MODES = {
    "found": {"mesh": {"found": "fleet"}},
    "join": {"mesh": {"zone": "cluster"}},
    "everything": {
        "image": {"repository": "registry.example/orbweave", "digest": "sha256:" + "0" * 64},
        "imagePullSecrets": [{"name": "registry"}],
        "replicas": 5,
        "mesh": {"found": "fleet", "labels": {"tier": "cloud"}, "peers": ["0" * 64 + "@seed.example:8081"]},
        "ticket": {"secretName": "invitation", "key": "text"},
        "persistence": {"size": "1Ti", "storageClass": "fast"},
        "port": 9000,
        "service": {"type": "LoadBalancer", "externalTrafficPolicy": "Local", "annotations": {"a": "b"}},
        "tls": {"secretName": "tls", "redirectToHttps": True},
        "metrics": {
            "enabled": True,
            "listen": "::",
            "token": {"secretName": "metrics"},
            "serviceMonitor": {"enabled": True, "labels": {"release": "prometheus"}},
        },
        "shutdownDelaySeconds": 45,
        "podDisruptionBudget": {"maxUnavailable": "20%"},
        "extraArgs": ["--trusted-proxy=10.0.0.0/8"],
        "extraEnv": [{"name": "ORBWEAVE_LOG", "value": "info"}],
        "extraVolumes": [{"name": "photos", "emptyDir": {}}],
        "extraVolumeMounts": [{"name": "photos", "mountPath": "/photos"}],
        "podAnnotations": {"a": "b"},
        "podLabels": {"team": "edge", "app.kubernetes.io/name": "ignored"},
        "priorityClassName": "system-cluster-critical",
        "nodeSelector": {"kubernetes.io/os": "linux"},
        "tolerations": [{"operator": "Exists"}],
        "affinity": {"podAntiAffinity": {}},
        "topologySpreadConstraints": [
            {"topologyKey": "zone", "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {}}
        ],
    },
    "stateless": {"persistence": {"enabled": False}},
    "daemon-stateless": {"kind": "DaemonSet", "persistence": {"enabled": False}},
    "daemon-join": {"kind": "DaemonSet", "persistence": {"hostPath": "/var/lib/orbweave"}},
    "daemon-found": {
        "kind": "DaemonSet",
        "hostNetwork": True,
        "persistence": {"hostPath": "/var/lib/orbweave"},
        "mesh": {"found": "fleet", "founder": "machine-0.example"},
    },
}


class CommandError(AssertionError):
    """A program exited with an error."""


def run(*command, stdin="", **options):
    """Runs a program, and returns its standard output."""
    command = [str(word) for word in command]
    done = subprocess.run(
        command, check=False, input=stdin, text=True, capture_output=True, timeout=WAIT_SECONDS_MAX, **options
    )
    if done.returncode != 0:
        raise CommandError(f"{' '.join(command)} exited with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout


def helm(*arguments, values):
    """Runs Helm on the chart with these values and an image."""
    values = {"image": {"repository": "registry.example/orbweave"}, **values}
    return run("helm", *arguments, CHART, "--values", "-", stdin=json.dumps(values))


def wait_for(description, condition):
    """Returns the first true result of `condition`. A failed command or connection counts as false."""
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while True:
        try:
            if last := condition():
                return last
        except (CommandError, OSError) as error:
            last = error
        if time.monotonic() > deadline:
            raise AssertionError(f"timed out waiting for {description}: {last}")
        time.sleep(0.5)
