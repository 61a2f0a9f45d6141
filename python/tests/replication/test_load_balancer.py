"""`deploy/haproxy.cfg` prefers the leader's machine for writes. A wrong check only costs time."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [
    pytest.mark.long,
    pytest.mark.cluster,
    pytest.mark.namespaces,
    pytest.mark.needs("haproxy", "ip"),
]

# The file keeps its addresses and ports, so it needs a network of its own.
LOOPBACK_ONLY = Path(__file__).parents[3] / "tools/loopback-only"
SITE = Path(__file__).with_name("balanced_site.py")


@pytest.mark.parametrize(
    "scenario",
    [
        "handover_and_kill",
        "node_or_server_ends_alone",
        "check_names_a_follower",
        "check_names_nobody",
        "reload_beside_kept_connection",
    ],
)
def test_requests_follow_the_checks_and_each_order_is_stored_once(scenario, program, tmp_path):
    command = [LOOPBACK_ONLY, sys.executable, SITE, program("haproxy"), scenario]
    subprocess.run(command, cwd=tmp_path, check=True)
