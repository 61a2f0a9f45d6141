"""A mirror of Debian in a folder, with small packages and an index that a new key signs."""

import lzma
import platform
import subprocess
import sys
from collections.abc import Iterable
from hashlib import sha256
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from installation import mounted

ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]
POOL = "pool/main"
INDEX = f"main/binary-{ARCHITECTURE}/Packages.xz"
PINNED_DATE = "2026-10-30"
# Mounts that make Debian play a distribution without apt and dpkg.
WITHOUT_APT = (
    "for it in /usr/lib/apt /usr/share/python-apt /usr/share/keyrings; do"
    " test ! -d $it || mount -t tmpfs none $it; done"
    " && for it in apt-get apt-config dpkg dpkg-deb; do mount --bind /bin/false /usr/bin/$it; done"
)


class Package(NamedTuple):
    name: str
    version: str
    content: bytes
    directory: str = POOL
    depends: str = "libc6"

    @classmethod
    def of_library(cls, name: str, version: str) -> "Package":
        """The package of a library, such as `dqlite`."""
        with TemporaryDirectory() as folder:
            write_library(Path(folder), name, version)
            library = Path(folder, f"lib{name}.a").read_bytes()
        return cls.of_file(f"lib{name}-dev", version, f"usr/lib/lib{name}.a", library)

    @classmethod
    def of_file(cls, name: str, version: str, path: str, content: bytes) -> "Package":
        with TemporaryDirectory() as folder:
            files, package = Path(folder, "files"), Path(folder, "package.deb")
            write(files / "DEBIAN/control", control(name, version).encode())
            write(files / path, content)
            run("dpkg-deb", "-Zxz", "-z0", "--nocheck", "--build", files, package)
            return cls(name, version, package.read_bytes())

    @property
    def file_name(self) -> str:
        return f"{self.name}_{self.version}_{ARCHITECTURE}.deb"

    @property
    def checksum(self) -> str:
        return sha256(self.content).hexdigest()

    def line_of_lock_file(self) -> str:
        return f"{self.name} {self.version} {ARCHITECTURE} {self.directory} {self.checksum}\n"

    def record_of_index(self) -> str:
        file = f"Filename: {self.directory}/{self.file_name}\nSHA256: {self.checksum}\n"
        return f"{control(self.name, self.version)}Depends: {self.depends}\n{file}\n"


class Key:
    """A new key. As Debian's do, it signs with a subkey."""

    def __init__(self, folder: Path) -> None:
        self.home = folder / "gnupg"
        self.home.mkdir(mode=0o700)
        self.gpg("--passphrase=", "--quick-generate-key", "mirror", "ed25519", "cert", "never")

        listing = self.gpg("--with-colons", "--list-keys").decode().splitlines()
        self.fingerprint = next(line.split(":")[9] for line in listing if line.startswith("fpr:"))
        self.gpg("--passphrase=", "--quick-add-key", self.fingerprint, "ed25519", "sign", "never")

    def close(self) -> None:
        """End the daemon that gpg has started for this key."""
        run("gpgconf", "--homedir", self.home, "--kill", "all")

    def gpg(self, *arguments: str, stdin: bytes = b"") -> bytes:
        return run("gpg", "--homedir", self.home, "--batch", *arguments, stdin=stdin)


class Mirror:
    """The suite sid of a mirror, and a snapshot archive whose address the apt of that sid has."""

    def __init__(self, folder: Path, key: Key) -> None:
        self.folder = folder / "debian"
        self.url = url_of(self.folder)
        self.suite = self.folder / "dists/sid"
        self.archive = folder / "archive/debian"
        self.signers = [key]
        self.keyring = [key]
        self.codename = "sid"

    def publish(self, *libraries: Package) -> None:
        """Add the files of `libraries`, and sign an index that lists no other libraries."""
        packages = [*libraries, *self._system_packages()]
        for package in packages:
            write(self.file_of(package), package.content)

        index = lzma.compress("".join(one.record_of_index() for one in packages).encode())
        write(self.suite / INDEX, index)

        release = (
            f"Suite: unstable\nCodename: {self.codename}\nDate: Sat, 02 Jan 2027 08:08:01 UTC\n"
            f"SHA256:\n {sha256(index).hexdigest()} {len(index)} {INDEX}\n"
        ).encode()
        write(self.suite / "Release", release)
        signatures = [key.gpg("--detach-sign", stdin=release) for key in self.signers]
        write(self.suite / "Release.gpg", b"".join(signatures))

    def file_of(self, package: Package) -> Path:
        return self.folder / package.directory / package.file_name

    def archived_file_of(self, package: Package) -> Path:
        snapshot = self.archive / f"{PINNED_DATE.replace('-', '')}T235959Z"
        return snapshot / package.directory / package.file_name

    def _system_packages(self) -> list[Package]:
        keys = b"".join(key.gpg("--export") for key in self.keyring)
        keyring = "usr/share/keyrings/debian-archive-keyring.pgp"
        library = f"\0{url_of(self.archive)}/@SNAPSHOTID@/\0".encode()
        return [
            Package.of_file("debian-archive-keyring", "2025.1", keyring, keys),
            Package.of_file("libapt-pkg7.0", "3.3", "usr/lib/libapt-pkg.so.7.0.0", library),
            Package("apt", "3.3", b"", depends="libapt-pkg7.0 (>= 3.3), libc6"),
        ]


def lock_file(packages: Iterable[Package], key: Key) -> str:
    lines = "".join(package.line_of_lock_file() for package in packages)
    return f"date {PINNED_DATE}\nkey {key.fingerprint}\n{lines}"


def url_of(folder: Path) -> str:
    """The address of a folder, for a command that `beside_mirrors` has wrapped."""
    return f"http://127.0.0.1{folder}"


def beside_mirrors(mounts: str, *command: str | Path) -> list[str | Path]:
    """The command in a network that has nothing but the mirrors."""
    return mounted(mounts, sys.executable, Path(__file__).with_name("serve_mirrors.py"), *command)


def control(name: str, version: str) -> str:
    return f"Package: {name}\nVersion: {version}\nArchitecture: {ARCHITECTURE}\n"


def write_library(folder: Path, name: str, version: str) -> None:
    """Write a static library whose one function, such as `dqlite_version`, returns `version`."""
    folder.mkdir(parents=True, exist_ok=True)
    source = f'const char *{name}_version(void) {{ return "{version}"; }}'
    run("cc", "-fPIC", "-c", "-o", folder / "version.o", "-xc", "-", stdin=source.encode())
    run("ar", "rcs", folder / f"lib{name}.a", folder / "version.o")


def write(path: Path, content: bytes) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)


def run(*command: str | Path, stdin: bytes = b"") -> bytes:
    return subprocess.run(command, input=stdin, stdout=subprocess.PIPE, check=True).stdout
