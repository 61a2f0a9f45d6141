"""An installation of its own: a new environment, with no variable of this project set."""

import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
FAILOVER = Path(__file__).with_name("failover.py")
# A network with nothing but loopback, whose ports are all free.
ALONE = ["unshare", "-rn", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]


class Installation:
    """A new virtual environment, run as a user would who has nothing else of this project."""

    def __init__(self, home, python=sys.executable):
        self.home = home
        self.bin = home / "venv/bin"
        subprocess.run([python, "-m", "venv", home / "venv"], check=True)
        self.env = {"HOME": str(home), "PATH": f"{self.bin}:/usr/sbin:/usr/bin:/sbin:/bin"}
        self.env["UV_SYSTEM_CERTS"] = "true"  # pip uses the system's certificates by itself

    @property
    def package(self):
        return next(self.home.glob("venv/lib/python*/site-packages/dqlite"))

    def try_run(self, *command, **env):
        return subprocess.run(
            [str(word) for word in command],
            cwd=self.home,
            env=self.env | env,
            capture_output=True,
            text=True,
            check=False,
        )

    def run(self, *command, **env):
        done = self.try_run(*command, **env)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def with_rust(self, cargo):
        """The variables of `cargo`, and a path that has it."""
        return cargo | {"PATH": f"{cargo['CARGO_HOME']}/bin:{self.env['PATH']}"}

    def check_readme(self):
        program = self.home / "example.py"
        program.write_text(example("python", "dqlite.Node("))
        assert "hello Grace, number 2" in self.run(*ALONE, "python", program)

    def check_failover(self, **env):
        assert self.run(*ALONE, "python", FAILOVER, **env) == "before after\n"


def mounted(mounts, *command):
    """The command with a loopback network and with mounts that nothing else sees."""
    script = f'ip link set lo up && {mounts} && exec "$@"'
    return ["unshare", "-rnm", "sh", "-ec", script, "sh", *command]


def example(language, needle):
    """The first program of that language in the README which has `needle`."""
    text = (ROOT / "README.md").read_text()
    blocks = re.findall(rf"^```{language}\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)
    return next(block for block in blocks if needle in block)


def check_linking(executable):
    """The executable defines no dynamic symbol of its own, and needs only the system's runtime."""
    command = ["readelf", "--wide", "--dyn-syms", "--dynamic", executable]
    listing = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    symbols = re.findall(r"^ *\d+: (?:\S+ +){5}(\S+) (\S+)", listing, re.MULTILINE)
    assert any(name.startswith("malloc@") for _, name in symbols)
    # The linker copies a few variables of the C library, such as stderr, into each program.
    assert [name for section, name in symbols if section != "UND" and "@GLIBC" not in name] == []
    assert "dqlite_fail" not in [name for _, name in symbols]
    needed = re.findall(r"\(NEEDED\).*\[(.*)\]", listing)
    system = r"(libc|libm|libdl|libpthread|librt|libutil|libgcc_s|ld-linux.*)\.so\.\d"
    assert [name for name in needed if not re.fullmatch(system, name)] == []
