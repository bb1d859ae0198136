"""A new namespace on a named cluster, with a PostgreSQL in it: where k8s_rollout.py installs the service.

Always true: each command names the given kubeconfig, and only the namespace that was made here is changed or deleted.
"""

import contextlib
import os
import re
import secrets
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import yaml

from tests.deploy.shipped import CHART, tool
from tests.upgrade.releases import PUBLISHED

FILES: Final = Path(__file__).with_name("kubernetes")
PATIENCE: Final = "--timeout=600s"


class Cluster:
    """kubectl and helm, for one namespace and one image (`repository:tag`)."""

    def __init__(self, kubeconfig: Path, image: str, helm: str) -> None:
        self.namespace = f"rollout-{secrets.token_hex(3)}"
        self._where = (f"--kubeconfig={kubeconfig}", f"--namespace={self.namespace}")
        self._repository, _, self._tag = image.rpartition(":")
        self._helm = helm
        # These variables would lead to another cluster than that of the kubeconfig.
        self._env = {name: value for name, value in os.environ.items() if not name.startswith(("HELM_KUBE", "KUBE"))}

    def _run(self, program: str, *words: str) -> str:
        done = subprocess.run([program, *self._where, *words], env=self._env, capture_output=True, text=True)
        if done.returncode:
            sys.exit(f"{Path(program).name} {words[0]} failed in the namespace {self.namespace}: {done.stderr}")
        return done.stdout

    def kubectl(self, *words: str) -> str:
        """The output of kubectl; the run ends if it fails."""
        return self._run(tool("kubectl"), *words)

    def helm(self, *words: str) -> str:
        """The output of helm, which waits for the pods; the run ends if it fails."""
        return self._run(self._helm, *words, "--wait", PATIENCE)

    @contextlib.contextmanager
    def following(self, *words: str) -> Iterator[subprocess.Popen[str]]:
        """A kubectl that runs until the block ends."""
        command = [tool("kubectl"), *self._where, *words]
        with subprocess.Popen(command, env=self._env, stdout=subprocess.PIPE, text=True) as process:
            try:
                yield process
            finally:
                process.terminate()

    @contextlib.contextmanager
    def prepared(self, *, keep: bool) -> Iterator[str]:
        """Make the namespace, the database, secrets and handlers; gives the database's address on loopback."""
        self.kubectl("config", "view", "--minify")  # with an empty kubeconfig, kubectl would try a default address
        self.kubectl("create", "namespace", self.namespace)
        try:
            password = secrets.token_hex(16)
            self._secret("db", f"password={password}")
            self.kubectl("create", "-f", str(FILES / "database.yaml"))
            host = self.kubectl("get", "service/db", "-o=jsonpath={.spec.clusterIP}")  # the cluster may have no DNS
            login = f"user=supervisor dbname=supervisor password={password}"
            self._secret("supervisor-database", f"url=host={host} {login}")
            self._secret("supervisor-dashboard", f"token={secrets.token_hex(16)}")
            self.kubectl("create", "configmap", "test-handlers", f"--from-file={FILES.parent}/handlers/__init__.py")
            self.kubectl("rollout", "status", "deployment/db", PATIENCE)
            with self.following("port-forward", "--address=127.0.0.1", "service/db", ":5432") as forward:
                assert forward.stdout
                port = re.search(r":(\d+) ->", forward.stdout.readline())
                if not port:
                    sys.exit("kubectl could not forward a port to the database")
                yield f"host=127.0.0.1 port={port[1]} {login}"
        finally:
            if not keep:
                self.kubectl("delete", "namespace", self.namespace, "--wait=false")

    def _secret(self, name: str, literal: str) -> None:
        self.kubectl("create", "secret", "generic", name, f"--from-literal={literal}")

    def apply_chart(self, *words: str, chart: Path = CHART, image: str = "") -> None:
        """Install or upgrade."""
        repository, tag = image.rsplit(":", 1) if image else (self._repository, self._tag)
        chosen = f"--set-string=image.repository={repository},image.tag={tag}"
        self.helm("upgrade", "--install", "supervisor", str(chart), f"--values={FILES}/values.yaml", chosen, *words)

    def install_published(self, image: str) -> None:
        """Install the chart of the published release, with its *image*."""
        with tempfile.TemporaryDirectory() as scratch:
            chart = Path(scratch, "chart.tgz")
            subprocess.run(
                ["git", "archive", f"--output={chart}", PUBLISHED, CHART.name],
                cwd=CHART.parent,
                check=True,
            )
            subprocess.run(["tar", "-xf", chart], cwd=scratch, check=True)
            self.apply_chart(chart=Path(scratch, CHART.name), image=image)

    def take_over(self) -> None:
        """Let the chart own what kustomize has applied, as docs/reference/kubernetes.md describes."""
        client_side = [] if self._run(self._helm, "version", "--short").startswith("v3") else ["--server-side=false"]
        self.apply_chart("--take-ownership", "--set=selectByInstance=false", *client_side)

    def apply_kustomization(self) -> None:
        """Apply the base."""
        with tempfile.TemporaryDirectory() as scratch:
            overlay = {
                "resources": [os.path.relpath(FILES, Path(scratch).resolve())],
                "images": [{"name": "pg-supervisor", "newName": self._repository, "newTag": self._tag}],
            }
            Path(scratch, "kustomization.yaml").write_text(yaml.safe_dump(overlay))
            self.kubectl("apply", "-k", scratch)
