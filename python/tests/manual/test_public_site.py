"""The files of `deploy/` hold on a public site."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [
    pytest.mark.long,
    pytest.mark.namespaces,
    pytest.mark.needs("haproxy", "ip", "nginx", "nsenter", "openssl"),
]

LOOPBACK_ONLY = Path(__file__).parents[3] / "tools/loopback-only"
SITE = Path(__file__).with_name("public_site.py")
# The end of this namespace ends all processes of the site.
OWN_PROCESSES = ["unshare", "--pid", "--fork", "--kill-child", "--mount-proc"]


@pytest.mark.parametrize(
    "scenario",
    ["slow_visitors", "forms_and_headers", "events_and_crash", "slow_view_and_lost_machine"],
)
def test_each_visitor_gets_the_right_answer(scenario, program, tmp_path):
    site = [sys.executable, SITE, program("haproxy"), program("nginx"), scenario]
    subprocess.run([LOOPBACK_ONLY, *OWN_PROCESSES, *site], cwd=tmp_path, check=True)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can become another user")
def test_proxies_do_not_serve_as_root(program, tmp_path):
    network = ["unshare", "--net", "sh", "-ec", 'ip link set lo up; exec "$@"', "sh"]
    site = [sys.executable, SITE, program("haproxy"), program("nginx"), "users"]
    subprocess.run([*network, *OWN_PROCESSES, *site], cwd=tmp_path, check=True)
