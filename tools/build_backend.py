"""The PEP 517 back end: the executable, then the wheel by maturin.

``pip install .`` builds for this machine. ``--config-settings portable=true`` builds a wheel for
every Linux with glibc 2.17 or newer; zig, which links it, comes from PyPI. ``target=TRIPLE`` gives
such a wheel another processor or C library. ``profile=dev`` builds any wheel without optimization.

On Linux the executable needs Debian's static libraries, which a source distribution contains.
``client-only=true`` leaves the executable out. On other systems it has no commands for nodes.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeAlias
from urllib.parse import quote

import maturin

if TYPE_CHECKING:
    from collections.abc import Generator, Mapping, Sequence

    Settings: TypeAlias = Mapping[str, Any] | None

ROOT: Final = Path(__file__).resolve().parent.parent
BIN: Final = ROOT / "python/dqlite/_bin"
# The targets of nodes, each with zig's name for it and the tag of its portable wheel.
TARGETS: Final = {
    "x86_64-unknown-linux-gnu": ("x86_64-linux-gnu.2.17", "manylinux2014"),
    "aarch64-unknown-linux-gnu": ("aarch64-linux-gnu.2.17", "manylinux2014"),
    "x86_64-unknown-linux-musl": ("x86_64-linux-musl", "musllinux_1_2"),
    "aarch64-unknown-linux-musl": ("aarch64-linux-musl", "musllinux_1_2"),
}
# With this feature, the executable and the module share their compiled crates.
SHARED_CRATES: Final = "--features=dqlite-python/beside-executable"
# With this one, a debug build also takes the crates that `make demo` or `make test` has compiled.
SHARED_DEBUG_CRATES: Final = "--features=dqlite-python/beside-tests"
LINKER: Final = ROOT / "tools/link-portable"
CRATE_LICENCES: Final = ROOT / "crates/dqlite-cli/licenses/crates.txt"


def get_requires_for_build_wheel(config_settings: Settings = None) -> list[str]:
    """Ask for zig where it links the wheel."""
    return ["ziglang", "cargo-zigbuild"] if _is_set(config_settings, "portable") else []


def get_requires_for_build_editable(config_settings: Settings = None) -> list[str]:
    """Ask for nothing but maturin."""
    del config_settings
    return []


get_requires_for_build_sdist = get_requires_for_build_editable


def prepare_metadata_for_build_wheel(directory: str, config_settings: Settings = None) -> str:
    """Write the metadata, which no setting changes."""
    del config_settings
    _check_cargo()
    return maturin.prepare_metadata_for_build_wheel(directory)


prepare_metadata_for_build_editable = prepare_metadata_for_build_wheel


def build_wheel(
    directory: str, config_settings: Settings = None, metadata_directory: str | None = None
) -> str:
    """Build the wheel with all that a node needs."""
    with _own_executable_aside():
        if _is_set(config_settings, "portable"):
            return _build_portable(directory, config_settings or {}, metadata_directory)
        settings = _add_native_executable(config_settings)
        return maturin.build_wheel(directory, settings, metadata_directory)


def build_editable(
    directory: str, config_settings: Settings = None, metadata_directory: str | None = None
) -> str:
    """Build in place; the executable goes into the source tree."""
    settings = _add_native_executable(config_settings)
    return maturin.build_editable(directory, settings, metadata_directory)


def build_sdist(directory: str, config_settings: Settings = None) -> str:
    """Pack the files that git knows, and Debian's static libraries."""
    _check_cargo()
    pack = ["cargo", "run", "--locked", "-p", "dqlite-build", "--bin", "pack-libraries"]
    if subprocess.run(pack, cwd=ROOT, check=False).returncode:
        sys.exit("dqlite: cannot pack Debian's libraries; the error stands above")
    return maturin.build_sdist(directory, config_settings)


def _build_portable(directory: str, settings: Mapping[str, Any], metadata: str | None) -> str:
    """Build a wheel that zig links, for this machine or for the setting `target`."""
    host, profile = _host(), settings.get("profile", "release")
    if profile == "release":
        profile = "portable"
    target = settings.get("target") or host
    if target not in TARGETS:
        sys.exit(f"dqlite: there is no portable wheel for {target}; choose {', '.join(TARGETS)}")
    zig_target, tag = TARGETS[target]
    os.environ.update(CARGO_ZIGBUILD_PYTHON_PATH=sys.executable, DQLITE_ZIG_TARGET=zig_target)
    LINKER.chmod(0o755)  # source distributions keep no modes
    cargo = ["--profile", profile]
    if target != host or target.endswith("musl"):
        os.environ.update(_cross_compiler(target))
        cargo += ["--target", target]
    link = ["-C", f"linker={LINKER}"]
    arguments = ["--compatibility", tag, "--compression-level", "9", *cargo, "--", *link]
    _add_executable(["rustc", *cargo, "--", "-C", "strip=symbols", *link])
    return maturin.build_wheel(directory, {"build-args": shlex.join(arguments)}, metadata)


def _cross_compiler(target: str) -> dict[str, str]:
    """Return the variables that make cargo compile C and link for `target` with zig."""
    name = target.replace("-", "_")
    variables = {f"CC_{name}": str(LINKER), f"AR_{name}": "ar"}
    variables[f"CARGO_TARGET_{name.upper()}_LINKER"] = str(LINKER)
    if target.endswith("musl"):
        # Python's module is a shared library. zig still links the executable statically.
        variables[f"CARGO_TARGET_{name.upper()}_RUSTFLAGS"] = "-C target-feature=-crt-static"
    return variables


@contextmanager
def _own_executable_aside() -> Generator[None]:
    """Keep the source tree's executable out of a wheel, and give it back afterwards.

    That executable may have an unpinned library, and the wheel's may not run here.
    """
    # The folder lies outside the package: without git, maturin packs ignored files, too.
    # A build that is killed leaves the executable there, so git ignores this name.
    with tempfile.TemporaryDirectory(prefix=".bin-aside-", dir=ROOT) as folder:
        kept = shutil.move(BIN, folder) if BIN.exists() else None
        try:
            yield
        finally:
            if BIN.exists():
                shutil.rmtree(BIN)
            if kept:
                shutil.move(kept, BIN)


def _is_set(settings: Settings, name: str) -> bool:
    return str((settings or {}).get(name, "")).lower() in {"1", "true", "yes"}


def _host() -> str:
    """Return Rust's name for this machine."""
    _check_cargo()
    command = ["rustc", "--print", "host-tuple"]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout.strip()


def _say(text: str) -> None:
    print(f"dqlite: {text}", file=sys.stderr, flush=True)


def _check_cargo() -> None:
    if shutil.which("cargo") is None:
        sys.exit(
            "dqlite: building from source needs Rust 1.100 or newer, and there is no cargo in "
            "PATH. Install Rust, or install a wheel of dqlite, which needs no compiler."
        )


def _add_native_executable(settings: Settings) -> Settings:
    """Add the executable for this machine, unless it is unwanted or cannot be built.

    Returns the settings with which maturin builds the module.
    """
    host, profile = _host(), (settings or {}).get("profile")
    arguments = maturin.get_maturin_pep517_args(settings)
    if profile:
        arguments = [f"--profile={profile}", *arguments]

    if _builds_executable(host, settings):
        shared = SHARED_DEBUG_CRATES if profile == "dev" else SHARED_CRATES
        _add_executable(["build", "--profile", profile or "release", "-p", "dqlite-python", shared])
        arguments = [shared, *arguments]
    return {"maturin.build-args": shlex.join(arguments)}


def _builds_executable(host: str, settings: Settings) -> bool:
    if _is_set(settings, "client-only"):
        return False
    # Alpine's own Rust has another vendor in the name.
    if "-linux-" in host and re.sub(r"-\w+-linux-", "-unknown-linux-", host) not in TARGETS:
        _say("the executable needs x86-64 or arm64: only the client is built")
        return False
    return True


def _add_executable(cargo_command: Sequence[str]) -> None:
    """Put the executable and what belongs to it where maturin's `include` finds them."""
    verb, *arguments = cargo_command
    command = ["cargo", verb, "--locked", "-p", "dqlite-cli", "--bin=dqlite"]
    command += ["--message-format", "json-render-diagnostics", *arguments]
    built = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=False)
    if built.returncode:
        sys.exit(
            "dqlite: cargo could not build the executable; its errors stand above. "
            "`pip install --config-settings client-only=true` installs the client without it."
        )
    messages = [json.loads(line) for line in built.stdout.splitlines()]
    executable = next(path for path in (one.get("executable") for one in messages) if path)
    BIN.mkdir(exist_ok=True)
    # A new file: the old one may be running.
    shutil.copy2(executable, BIN / "dqlite.new")
    (BIN / "dqlite.new").replace(BIN / Path(executable).name)
    shutil.copyfile(CRATE_LICENCES, BIN / "THIRD-PARTY.txt")
    (BIN / "libraries.cdx.json").write_text(json.dumps(_bill_of_materials(messages), indent=2))


def _bill_of_materials(messages: list[dict[str, Any]]) -> dict[str, Any]:
    """List Debian's packages in the executable, as the build scripts have reported them."""
    variables = dict(pair for message in messages for pair in message.get("env", []))
    components: list[dict[str, Any]] = []
    for variable, value in sorted(variables.items()):
        if variable.startswith("DQLITE_PACKAGE_"):
            file, sha256 = value.split()
            name, version, architecture = file.removesuffix(".deb").split("_")
            purl = f"pkg:deb/debian/{name}@{quote(version)}?arch={architecture}"
            component = {"type": "library", "name": name, "version": version, "purl": purl}
            components.append({**component, "hashes": [{"alg": "SHA-256", "content": sha256}]})
    return {"bomFormat": "CycloneDX", "specVersion": "1.5", "version": 1, "components": components}
