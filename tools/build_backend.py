"""The PEP 517 back end: the executable, then the wheel by maturin.

``pip install .`` builds for this machine. ``--config-settings portable=true`` builds a wheel for
every Linux with glibc 2.17 or newer; zig, which links it, comes from PyPI. The crates are compiled
in the same way for both. ``profile=NAME`` gives a portable wheel another of cargo's profiles.

Where Debian's static libraries cannot be had, ``pip install .`` builds only the client. A source
distribution contains them.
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
from urllib.parse import quote

import maturin

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    Settings: TypeAlias = Mapping[str, Any] | None

ROOT: Final = Path(__file__).resolve().parent.parent
BIN: Final = ROOT / "python/dqlite/_bin"
TARGET: Final = "x86_64-unknown-linux-gnu"
LINKER: Final = ROOT / "tools/link-portable"
NO_LIBRARY: Final = "cannot get Debian's package"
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
    profile = (config_settings or {}).get("profile", "release")
    link = ["-C", "lto=fat", "-C", "codegen-units=1"] if profile == "release" else []
    link += ["-C", f"linker={LINKER}"]
    _add_executable("-C", "strip=symbols", *link, profile=profile, required=True)
    arguments = ["--compatibility", "manylinux2014", "--compression-level", "9"]
    arguments += ["--profile", profile, "--", *link]
    config_settings = {"build-args": shlex.join(arguments)}
    return maturin.build_wheel(directory, config_settings, metadata_directory)


def build_editable(
    directory: str, config_settings: Settings = None, metadata_directory: str | None = None
) -> str:
    """Build in place; the executable goes into the source tree."""
    _add_executable()
    return maturin.build_editable(directory, config_settings, metadata_directory)


def build_sdist(directory: str, config_settings: Settings = None) -> str:
    """Pack the files that git knows, and Debian's static libraries."""
    _check_cargo()
    pack = ["cargo", "run", "--locked", "-p", "dqlite-build", "--bin", "pack-libraries"]
    if subprocess.run(pack, cwd=ROOT, check=False).returncode:
        sys.exit("dqlite: a source distribution needs the locked packages; the error stands above")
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


def _add_executable(
    *rustc_arguments: str, profile: str = "release", required: bool = False
) -> None:
    """Put the executable and what belongs to it where maturin's `include` finds them."""
    _check_cargo()
    if sys.platform != "linux" or platform.libc_ver()[0] != "glibc":
        _say("a node needs Linux with glibc: only the client is built")
        return
    build = [
        "cargo",
        "rustc",
        "--locked",
        f"--profile={profile}",
        "-p",
        "dqlite-cli",
        "--bin=dqlite",
    ]
    report = ["--message-format", "json-render-diagnostics"]
    command = [*build, *report, "--", *rustc_arguments]
    built = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    sys.stderr.write(built.stderr)
    if built.returncode:
        cannot_link = platform.machine() != "x86_64" or NO_LIBRARY in built.stderr
        if required or not cannot_link:
            sys.exit("dqlite: cargo could not build the executable; its errors stand above")
        _say("the executable cannot be built on this machine: only the client is built")
        return
    messages = [json.loads(line) for line in built.stdout.splitlines()]
    executable = next(path for path in (one.get("executable") for one in messages) if path)
    BIN.mkdir(exist_ok=True)
    # A new file: the old one may be running.
    shutil.copy2(executable, BIN / "dqlite.new")
    (BIN / "dqlite.new").replace(BIN / "dqlite")
    (BIN / "THIRD-PARTY.txt").write_text(_third_party())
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
