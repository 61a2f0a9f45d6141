"""A URL with `data_dir` runs the node of its machine."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest
import sqlalchemy as sa

from dqlite.testing import free_addresses

MANUAL = (Path(__file__).parents[3] / "docs/sqlalchemy.md").read_text()
BLOCKS = re.findall(r"^```python\n(.*?)^```$", MANUAL, re.DOTALL | re.MULTILINE)
(EXAMPLE,) = (block for block in BLOCKS if "data_dir=" in block)
PROGRAM = re.sub(r'URL = ".*"', "import sys; URL = sys.argv[1]", EXAMPLE)
PROGRAM += """
dialect = sessions.kw["bind"].dialect
assert (dialect.session_mode, dialect.read_level.consistency) == ("auto", "fresh")

create = sa.text("CREATE TABLE IF NOT EXISTS users AS SELECT 1 AS id, '' AS name")
with sessions.begin() as session:
    session.execute(create)
for _ in range(20):
    print(app.test_client().post("/users/1/shout").text.count("!"), flush=True)
input()
"""


@pytest.mark.long
@pytest.mark.cluster
def test_example_of_the_manual_forms_a_cluster_and_loses_no_update(tmp_path, until):
    members = free_addresses(3)
    hosts = ",".join(members[1:])
    programs = []
    for number, address in enumerate(members):
        node = f"data_dir={tmp_path}/{number}&node.address={address}&node.shared_linger=0"
        url = f"sqlite+dqlite://{members[0]}/app?hosts={hosts}&connect_timeout=60&{node}"
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        programs.append(subprocess.Popen([sys.executable, "-c", PROGRAM, url], **pipes))

    try:
        seen = [int(it.stdout.readline()) for it in programs for _ in range(20)]
    finally:
        for program in programs:
            program.communicate("\n", timeout=90)
    assert sorted(seen) == list(range(1, 61))
    until(lambda: not list(tmp_path.glob("*/workers.sock")))


def test_leader_is_reached_through_its_socket_without_the_option_address(tmp_path, until):
    (member,) = free_addresses(1)
    url = f"sqlite+dqlite://{member}/app?data_dir={tmp_path}&node.shared_linger=0"
    program = f"""
import dqlite, sqlalchemy as sa
with sa.create_engine({url!r}).begin() as conn:
    conn.exec_driver_sql("create table t(a)")
    print(*(it.peer for it in dqlite.Client({member!r}).sessions() if it.database == "app"))
"""
    peers = subprocess.check_output([sys.executable, "-c", program], text=True)
    assert peers.strip()
    assert "127.0.0.1" not in peers
    until(lambda: not (tmp_path / "workers.sock").exists())


def test_options_of_a_node_need_its_directory():
    with pytest.raises(sa.exc.ArgumentError, match="add data_dir"):
        sa.create_engine("sqlite+dqlite://h1/app?node.weight=1")
