"""The commands of the page Production work in their order, with the files of `deploy/`."""

import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
SITE = Path(__file__).with_name("production_site.py")
# The end of this namespace ends all processes of the machines.
OWN_PROCESSES = ["unshare", "--pid", "--fork", "--kill-child", "--mount-proc"]


@pytest.mark.long
@pytest.mark.cluster
@pytest.mark.namespaces
@pytest.mark.needs("ip", "nsenter", "openssl")
@pytest.mark.timeout(600)
def test_project_moves_to_three_machines_deploys_twice_and_restores(program, tmp_path):
    site = [sys.executable, SITE, program("haproxy"), program("nginx"), program("promtool")]
    subprocess.run([ROOT / "tools/loopback-only", *OWN_PROCESSES, *site], cwd=tmp_path, check=True)
