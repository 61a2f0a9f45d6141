"""A mirror of Debian in a folder, with small packages and an index that a new key signs."""

import platform
import subprocess
from email.utils import formatdate
from hashlib import sha256
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]
POOL = "pool/main"
INDEX = f"main/binary-{ARCHITECTURE}/Packages"


class Package(NamedTuple):
    """The package of the library `name`, such as `dqlite`."""

    name: str
    version: str
    content: bytes

    @classmethod
    def build(cls, name: str, version: str) -> "Package":
        with TemporaryDirectory() as folder:
            files, package = Path(folder, "files"), Path(folder, "package.deb")
            write(files / "DEBIAN/control", control(name, version).encode())
            write_library(files / "usr/lib", name, version)
            run("dpkg-deb", "-Zxz", "-z0", "--nocheck", "--build", files, package)
            return cls(name, version, package.read_bytes())

    @property
    def file_name(self) -> str:
        return f"lib{self.name}-dev_{self.version}_{ARCHITECTURE}.deb"

    @property
    def checksum(self) -> str:
        return sha256(self.content).hexdigest()

    def line_of_lock_file(self) -> str:
        return f"lib{self.name}-dev {self.version} {ARCHITECTURE} {POOL} {self.checksum}\n"

    def record_of_index(self) -> str:
        file = f"Filename: {POOL}/{self.file_name}\nSize: {len(self.content)}\n"
        return f"{control(self.name, self.version)}{file}SHA256: {self.checksum}\n\n"


class Key:
    """A new key. The folder `keyrings` has its public part under the name of Debian's keyring."""

    def __init__(self, folder: Path) -> None:
        self.home = folder / "gnupg"
        self.keyrings = folder / "keyrings"
        self.home.mkdir(mode=0o700)
        self._gpg("--passphrase=", "--quick-generate-key", "mirror", "ed25519", "sign", "never")
        write(self.keyrings / "debian-archive-keyring.gpg", self._gpg("--export"))

    def sign(self, text: str) -> bytes:
        return self._gpg("--clearsign", stdin=text.encode())

    def close(self) -> None:
        """End the daemon that gpg has started for this key."""
        run("gpgconf", "--homedir", self.home, "--kill", "all")

    def _gpg(self, *arguments: str, stdin: bytes = b"") -> bytes:
        return run("gpg", "--homedir", self.home, "--batch", *arguments, stdin=stdin)


class Mirror:
    """The suite sid of a mirror."""

    def __init__(self, folder: Path, key: Key) -> None:
        self.folder = folder
        self.key = key
        self.url = folder.as_uri()
        self.suite = folder / "dists/sid"

    def publish(self, *packages: Package) -> None:
        """Add the files of `packages`, and sign an index that lists only these."""
        for package in packages:
            write(self.file_of(package), package.content)

        index = "".join(package.record_of_index() for package in packages).encode()
        write(self.suite / INDEX, index)

        release = (
            f"Suite: unstable\nCodename: sid\nDate: {formatdate(usegmt=True)}\n"
            f"Architectures: {ARCHITECTURE}\nComponents: main\n"
            f"SHA256:\n {sha256(index).hexdigest()} {len(index)} {INDEX}\n"
        )
        write(self.suite / "Release", release.encode())
        write(self.suite / "InRelease", self.key.sign(release))

    def file_of(self, package: Package) -> Path:
        return self.folder / POOL / package.file_name


def control(name: str, version: str) -> str:
    return f"Package: lib{name}-dev\nVersion: {version}\nArchitecture: {ARCHITECTURE}\n"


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
