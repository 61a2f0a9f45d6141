"""If a mirror has dropped a pinned package, cargo takes a newer one. Wheels and images do not."""

import shutil
import subprocess
import sys
import zipfile
from contextlib import closing

import pytest
from installation import ROOT
from signed_mirror import INDEX, Key, Mirror, Package, write, write_library
from small_checkout import Checkout

pytestmark = pytest.mark.timeout(600)

PINNED_VERSIONS = ["1.18.7-2", "3.53.4-2"]
NOTICE = "this build links libdqlite 1.18.10-1 from a mirror, not the pinned package (1.18.7-2)"


@pytest.fixture(scope="module")
def key(tmp_path_factory):
    with closing(Key(tmp_path_factory.mktemp("key"))) as key:
        yield key


@pytest.fixture(scope="module")
def pinned():
    return Package.build("dqlite", "1.18.7-2")


@pytest.fixture(scope="module")
def newer():
    return Package.build("dqlite", "1.18.10-1")


@pytest.fixture(scope="module")
def sqlite():
    return Package.build("sqlite3", "3.53.4-2")


@pytest.fixture(scope="module")
def shared_checkout(pinned, sqlite, key, tmp_path_factory):
    return Checkout(tmp_path_factory.mktemp("checkout"), [pinned, sqlite], key)


@pytest.fixture
def mirror(newer, sqlite, key, tmp_path):
    """A mirror that has dropped the pinned libdqlite."""
    mirror = Mirror(tmp_path / "debian", key)
    mirror.publish(newer, sqlite)
    return mirror


@pytest.fixture
def snapshot(pinned, sqlite, key, tmp_path):
    """A mirror that still has the pinned libdqlite."""
    snapshot = Mirror(tmp_path / "snapshot", key)
    snapshot.publish(pinned, sqlite)
    return snapshot


@pytest.fixture
def checkout(shared_checkout, mirror, tmp_path):
    """The checkout with `mirror` and an empty cache, and without the results of other tests."""
    shared_checkout.variables = {
        "CASE": tmp_path.name,
        "DQLITE_DEBIAN_MIRROR": mirror.url,
        "XDG_CACHE_HOME": str(tmp_path / "cache"),
    }
    for folder in [shared_checkout.folder / "dist", shared_checkout.bin]:
        shutil.rmtree(folder, ignore_errors=True)
    return shared_checkout


@pytest.fixture
def own_library(tmp_path):
    """A directory for DQLITE_LIB_DIR. Even the pinned version is not the pinned package."""
    folder = tmp_path / "own"
    write_library(folder, "dqlite", "1.18.7")
    write(folder / "pkgconfig/dqlite.pc", b"Version: 1.18.7\n")
    return str(folder)


def configure_apt(checkout, tmp_path, text):
    """Give the machine's apt more settings."""
    write(tmp_path / "apt.conf", text.encode())
    checkout.variables["APT_CONFIG"] = str(tmp_path / "apt.conf")


def output_of(executable):
    return subprocess.check_output([executable], text=True).splitlines()


def files_of_wheel(checkout):
    (wheel,) = checkout.folder.glob("dist/*.whl")
    with zipfile.ZipFile(wheel) as archive:
        return {name: archive.read(name) for name in archive.namelist()}


def assert_success(done):
    assert done.returncode == 0, done.stdout


def assert_refusal(done, *words):
    """The error has these words, and says how to get the pinned package."""
    assert done.returncode != 0, done.stdout
    for word in [*words, "Set DQLITE_DEBIAN_MIRROR", "that has pool/main/libdqlite-dev_1.18.7-2"]:
        assert word in done.stdout


def test_pinned_package_is_preferred(checkout, mirror, pinned):
    write(mirror.file_of(pinned), pinned.content)

    built = checkout.build()
    assert_success(built)
    assert "dropped" not in built.stdout
    assert output_of(checkout.executable) == PINNED_VERSIONS


def test_newer_package_is_taken_and_marked(checkout, pinned, newer):
    built = checkout.build()
    assert_success(built)
    assert f"dropped {pinned.file_name}; using 1.18.10-1, SHA-256 {newer.checksum}" in built.stdout
    assert output_of(checkout.executable) == ["1.18.10-1", "3.53.4-2", NOTICE]


# Debian compares the upstream version first, and the revision after the hyphen only then.
@pytest.mark.parametrize("version", ["1.18.7-2+b1", "1.18.7.1-1"])
def test_rebuild_and_point_release_are_newer(checkout, mirror, sqlite, version):
    mirror.publish(Package.build("dqlite", version), sqlite)

    assert_success(checkout.build())
    assert output_of(checkout.executable)[0] == version


# In Debian's order, a version with a tilde comes before the same version without that suffix.
@pytest.mark.parametrize("version", ["1.18.6-3", "1.18.7~rc3-1", "1.19.0-1"])
def test_older_version_and_other_series_are_refused(checkout, mirror, version):
    mirror.publish(Package.build("dqlite", version))
    assert_refusal(checkout.build(), f"sid has version {version}")


def test_other_package_of_the_pinned_version_is_refused(checkout, mirror, newer, sqlite, tmp_path):
    other = newer._replace(version="1.18.7-2")
    mirror.publish(other, sqlite)
    mirror.file_of(other).unlink()
    write(tmp_path / "cache/dqlite/packages" / other.file_name, other.content)

    assert_refusal(checkout.build(), "sid has version 1.18.7-2")


def test_other_key_is_refused_even_if_apt_trusts_it(checkout, mirror, newer, sqlite, tmp_path):
    with closing(Key(tmp_path)) as other:
        mirror.key = other
        mirror.publish(newer, sqlite)
    configure_apt(checkout, tmp_path, f'Dir::Etc::TrustedParts "{other.keyrings}";')

    assert_refusal(checkout.build(), "is not signed")


def test_unsigned_mirror_is_refused_even_if_apt_allows_it(checkout, mirror, tmp_path):
    (mirror.suite / "InRelease").unlink()
    configure_apt(checkout, tmp_path, 'Acquire::AllowInsecureRepositories "true";')

    assert_refusal(checkout.build(), "is not signed")


def test_changed_index_is_refused(checkout, mirror, newer):
    changed = newer._replace(content=newer.content[:-1] + b"x")
    write(mirror.file_of(changed), changed.content)
    index = mirror.suite / INDEX
    index.write_text(index.read_text().replace(newer.checksum, changed.checksum))

    assert_refusal(checkout.build(), "Hash Sum mismatch")


def test_changed_release_file_is_refused(checkout, mirror):
    release = mirror.suite / "InRelease"
    release.write_text(release.read_text().replace("Suite: unstable", "Suite: sid"))

    assert_refusal(checkout.build(), "BADSIG")


def test_changed_package_is_refused(checkout, mirror, newer, tmp_path):
    write(mirror.file_of(newer), newer.content[:-1] + b"x")

    assert_refusal(checkout.build(), newer.file_name, "wrong checksum")
    assert not list(tmp_path.glob("cache/dqlite/packages/libdqlite*"))


def test_preferred_release_of_the_machine_does_not_hinder(checkout, tmp_path):
    write(tmp_path / "preferences", b"Package: *\nPin: release a=unstable\nPin-Priority: -1\n")
    preferences = f'Dir::Etc::Preferences "{tmp_path}/preferences";'
    configure_apt(checkout, tmp_path, f'APT::Default-Release "bookworm";\n{preferences}')

    assert_success(checkout.build())
    assert output_of(checkout.executable)[0] == "1.18.10-1"


def test_another_mirror_replaces_the_newer_package(checkout, snapshot):
    assert_success(checkout.build())

    assert_success(checkout.build(DQLITE_DEBIAN_MIRROR=snapshot.url))
    assert output_of(checkout.executable) == PINNED_VERSIONS


def test_wheel_refuses_the_newer_package_of_an_earlier_build(checkout, mirror, snapshot, tmp_path):
    # The cache, the target directory and the source tree now have the newer package.
    assert_success(checkout.call_backend("build_editable"))
    assert NOTICE in output_of(checkout.bin / "dqlite")
    shutil.rmtree(checkout.folder / "dist")

    for settings in [None, {"portable": "true"}]:
        refused = checkout.call_backend("build_wheel", settings)
        assert_refusal(refused, str(mirror.folder), "DQLITE_PINNED_ONLY", "pip install --editable")
        assert not list(checkout.folder.glob("dist/*"))

    assert_success(checkout.call_backend("build_wheel", DQLITE_DEBIAN_MIRROR=snapshot.url))
    executable = tmp_path / "dqlite"
    executable.write_bytes(files_of_wheel(checkout)["dqlite/_bin/dqlite"])
    executable.chmod(0o755)
    assert output_of(executable) == PINNED_VERSIONS


def test_wheel_refuses_a_newer_sqlite(checkout, mirror, pinned, sqlite):
    mirror.file_of(sqlite).unlink()
    mirror.publish(pinned, Package.build("sqlite3", "3.54.0-1"))
    assert_success(checkout.build())
    assert "links libsqlite3 3.54.0-1 from a mirror" in output_of(checkout.executable)[-1]

    refused = checkout.call_backend("build_wheel")
    assert refused.returncode != 0
    assert f"cannot get Debian's package {sqlite.file_name}" in refused.stdout


def test_wheel_refuses_a_library_of_the_user(checkout, own_library):
    assert_success(checkout.build(DQLITE_LIB_DIR=own_library))
    assert "links libdqlite 1.18.7 from DQLITE_LIB_DIR" in output_of(checkout.executable)[-1]

    refused = checkout.call_backend("build_wheel", DQLITE_LIB_DIR=own_library)
    assert_refusal(refused, f"{own_library}/libdqlite.a", "DQLITE_PINNED_ONLY")


def test_wheel_of_the_client_has_no_executable_of_an_earlier_build(checkout):
    write(checkout.bin / "dqlite", b"earlier")

    assert_success(checkout.call_backend("build_wheel", {"client-only": "true"}))
    assert b"earlier" not in files_of_wheel(checkout).values()
    assert (checkout.bin / "dqlite").read_bytes() == b"earlier"


def test_pinned_build_is_not_repeated_for_a_wheel(checkout, snapshot):
    checkout.variables["DQLITE_DEBIAN_MIRROR"] = snapshot.url
    assert_success(checkout.build())

    again = checkout.build(DQLITE_PINNED_ONLY="1")
    assert_success(again)
    assert "Compiling" not in again.stdout


def test_image_refuses_an_executable_with_a_newer_package(checkout, tmp_path):
    assert_success(checkout.build())
    executable, image = tmp_path / "dqlite", tmp_path / "image.tar"
    subprocess.run(["strip", "-o", executable, checkout.executable], check=True)

    refused = checkout.run(sys.executable, ROOT / "tools/build-image", executable, image)
    assert refused.returncode != 0
    assert NOTICE in refused.stdout
    assert "DQLITE_PINNED_ONLY" in refused.stdout
    assert not image.exists()
