"""The console on an address that other machines can reach."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.long, pytest.mark.namespaces, pytest.mark.needs("ip")]

LOOPBACK_ONLY = Path(__file__).parents[3] / "tools/loopback-only"
VISIT = Path(__file__).with_name("console_over_https.py")


def test_pages_work_over_https_with_the_token_and_a_credential(program, tmp_path):
    command = [LOOPBACK_ONLY, sys.executable, VISIT, program("chromedriver"), program("chromium")]
    subprocess.run(command, cwd=tmp_path, check=True)
