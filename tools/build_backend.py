"""The PEP 517 back end: the executable, an engine beside it, then the wheel by maturin.

``pip install .`` builds for this machine. ``--config-settings portable=true`` builds a wheel for
every Linux with glibc 2.17 or newer; zig, which links it, comes from PyPI. The crates are compiled
in the same way for both.

Where no engine can be had, the wheel is built without one: the client works, and starting a node
says which command installs an engine.
"""

from __future__ import annotations

import json
import os
import platform
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import maturin

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    Settings: TypeAlias = Mapping[str, Any] | None

ROOT: Final = Path(__file__).resolve().parent.parent
BIN: Final = ROOT / "python/dqlite/_bin"
TARGET: Final = "x86_64-unknown-linux-gnu"
LINKER: Final = ROOT / "tools/link-portable"
LICENCE_FILES: Final = ("LICENSE*", "LICENCE*", "COPYING*", "NOTICE*", "COPYRIGHT*")


def get_requires_for_build_wheel(config_settings: Settings = None) -> list[str]:
    """Ask for zig where it links the wheel."""
    return ["ziglang", "cargo-zigbuild"] if _is_portable(config_settings) else []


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
    if not _is_portable(config_settings):
        _add_executable()
        return maturin.build_wheel(directory, config_settings, metadata_directory)
    os.environ["CARGO_ZIGBUILD_PYTHON_PATH"] = sys.executable
    LINKER.chmod(0o755)  # source distributions keep no modes
    # Optimizing the whole program takes minutes and makes the wheel smaller. These arguments apply
    # to the last crate only, so the other crates of a release build are reused.
    link = ["-C", "lto=fat", "-C", "codegen-units=1", "-C", f"linker={LINKER}"]
    _add_executable("-C", "strip=symbols", *link)
    arguments = ["--compatibility", "manylinux2014", "--compression-level", "9", "--", *link]
    config_settings = {"build-args": shlex.join(arguments)}
    return maturin.build_wheel(directory, config_settings, metadata_directory)


def build_editable(
    directory: str, config_settings: Settings = None, metadata_directory: str | None = None
) -> str:
    """Build in place; the executable and the engine go into the source tree."""
    _add_executable()
    return maturin.build_editable(directory, config_settings, metadata_directory)


def build_sdist(directory: str, config_settings: Settings = None) -> str:
    """Pack the files that git knows."""
    return maturin.build_sdist(directory, config_settings)


def _is_portable(settings: Settings) -> bool:
    return str((settings or {}).get("portable", "")).lower() in {"1", "true", "yes"}


def _say(text: str) -> None:
    print(f"dqlite: {text}", file=sys.stderr, flush=True)


def _check_cargo() -> None:
    if shutil.which("cargo") is None:
        sys.exit(
            "dqlite: building from source needs Rust 1.95 or newer, and there is no cargo in PATH. "
            "Install Rust, or install a wheel of dqlite, which needs no compiler."
        )


def _add_executable(*rustc_arguments: str) -> None:
    """Put the executable and what belongs to it where maturin's `include` finds them."""
    _check_cargo()
    shutil.rmtree(BIN / "engine", ignore_errors=True)
    if sys.platform != "linux" or platform.libc_ver()[0] != "glibc":
        _say("a node needs Linux with glibc: only the client is built")
        return
    build = ["cargo", "rustc", "--locked", "--release", "-p", "dqlite-cli", "--bin", "dqlite"]
    report = ["--message-format", "json-render-diagnostics"]
    command = [*build, *report, "--", *rustc_arguments]
    built = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False)
    if built.returncode:
        if platform.machine() == "x86_64":
            sys.exit("dqlite: cargo could not build the executable; its errors stand above")
        _say("the executable cannot be built for this processor: only the client is built")
        return
    messages = map(json.loads, built.stdout.splitlines())
    executable = next(path for path in (one.get("executable") for one in messages) if path)
    BIN.mkdir(exist_ok=True)
    # A new file: the old one may be running.
    shutil.copy2(executable, BIN / "dqlite.new")
    (BIN / "dqlite.new").replace(BIN / "dqlite")
    (BIN / "THIRD-PARTY.txt").write_text(_third_party())
    _add_engine()


def _add_engine() -> None:
    """Take the engine that the caller names or the checkout has, else make one."""
    install = [str(BIN / "dqlite"), "engine", "install", str(BIN / "engine")]
    present = [path for path in (os.environ.get("DQLITE_ENGINE"), ROOT / ".engine") if path]
    bundles = [str(path) for path in present if Path(path, "BUNDLE.json").is_file()]
    for source in [*(["--from", path] for path in bundles), []]:
        if subprocess.run([*install, *source], check=False).returncode == 0:
            return
    _say("built without an engine. The client works; nodes need: dqlite engine install")


def _third_party() -> str:
    """Return the licence texts of the Rust crates in the wheel, each text once."""
    command = ["cargo", "metadata", "--locked", "--format-version", "1"]
    command += ["--filter-platform", TARGET]
    done = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=True)
    graph = json.loads(done.stdout)
    packages = {package["id"]: package for package in graph["packages"]}
    texts: dict[str, list[str]] = {}
    for package in _shipped(graph, packages):
        if package["source"] is None:
            continue
        name = f"{package['name']} {package['version']} ({package['license']})"
        folder = Path(package["manifest_path"]).parent
        files = sorted({path for pattern in LICENCE_FILES for path in folder.glob(pattern)})
        for path in files:
            if path.is_file():
                texts.setdefault(path.read_text(errors="replace").strip(), []).append(name)
        if not files:
            texts.setdefault("(The crate has no licence file.)", []).append(name)
    parts = (f"{chr(10).join(names)}\n\n{text}\n" for text, names in texts.items())
    return f"\n{'-' * 80}\n\n".join(parts)


def _shipped(
    graph: dict[str, Any], packages: dict[str, dict[str, Any]]
) -> Iterator[dict[str, Any]]:
    """Follow the dependencies that are linked, from the executable and the Python module."""
    nodes = {node["id"]: node for node in graph["resolve"]["nodes"]}
    roots = {"dqlite-cli", "dqlite-python"}
    waiting = [key for key, package in packages.items() if package["name"] in roots]
    seen: set[str] = set(waiting)
    while waiting:
        key = waiting.pop()
        yield packages[key]
        for dependency in nodes[key]["deps"]:
            is_linked = any(kind["kind"] is None for kind in dependency["dep_kinds"])
            if is_linked and dependency["pkg"] not in seen:
                seen.add(dependency["pkg"])
                waiting.append(dependency["pkg"])
