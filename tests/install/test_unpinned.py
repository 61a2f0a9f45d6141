"""If a mirror has dropped a pinned package, a build asks a snapshot, and then takes a newer one."""

import lzma
import shutil
import subprocess
import zipfile
from contextlib import closing

import pytest
from signed_mirror import INDEX, WITHOUT_APT, Key, Mirror, Package, url_of, write, write_library
from small_checkout import Checkout

pytestmark = pytest.mark.timeout(600)

PINNED_VERSIONS = ["1.18.7-2", "3.53.4-2"]
WARNING = "no mirror or snapshot gave the pinned"
NOT_SIGNED = "no key of packages.lock has signed it"
NOTICE = "this build links libdqlite 1.18.10-1 from a mirror, not the pinned package (1.18.7-2)"


@pytest.fixture(scope="module")
def key(tmp_path_factory):
    with closing(Key(tmp_path_factory.mktemp("key"))) as key:
        yield key


@pytest.fixture(scope="module")
def pinned():
    return Package.of_library("dqlite", "1.18.7-2")


@pytest.fixture(scope="module")
def newer():
    return Package.of_library("dqlite", "1.18.10-1")


@pytest.fixture(scope="module")
def sqlite():
    return Package.of_library("sqlite3", "3.53.4-2")


@pytest.fixture(scope="module")
def shared_checkout(pinned, sqlite, key, tmp_path_factory):
    return Checkout(tmp_path_factory.mktemp("checkout"), [pinned, sqlite], key)


@pytest.fixture
def mirror(newer, sqlite, key, tmp_path):
    """A mirror that has dropped the pinned libdqlite."""
    mirror = Mirror(tmp_path, key)
    mirror.publish(newer, sqlite)
    return mirror


@pytest.fixture
def old_mirror(pinned, sqlite, key, tmp_path):
    """A mirror that still has the pinned libdqlite."""
    mirror = Mirror(tmp_path / "old", key)
    mirror.publish(pinned, sqlite)
    return mirror


@pytest.fixture
def checkout(shared_checkout, mirror, tmp_path):
    """The checkout with `mirror` and an empty cache, and without the results of other tests."""
    shared_checkout.variables = {
        "CASE": tmp_path.name,
        "DQLITE_DEBIAN_MIRROR": mirror.url,
        "XDG_CACHE_HOME": str(tmp_path / "cache"),
    }
    shared_checkout.mounts = "true"
    # A new apt would name the real snapshot archive.
    configure_apt(shared_checkout, tmp_path, "#clear Acquire::Snapshots;")
    for folder in [shared_checkout.folder / "dist", shared_checkout.bin]:
        shutil.rmtree(folder, ignore_errors=True)
    return shared_checkout


@pytest.fixture(params=["with apt", "without apt"])
def any_machine(request, checkout):
    if request.param == "without apt":
        checkout.mounts = WITHOUT_APT


@pytest.fixture
def other_key(tmp_path):
    with closing(Key(tmp_path)) as key:
        yield key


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


def executable_of_wheel(checkout, tmp_path):
    executable = tmp_path / "dqlite"
    executable.write_bytes(files_of_wheel(checkout)["dqlite/_bin/dqlite"])
    executable.chmod(0o755)
    return executable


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
    assert WARNING not in built.stdout
    assert output_of(checkout.executable) == PINNED_VERSIONS


@pytest.mark.usefixtures("any_machine")
def test_snapshot_is_preferred_to_a_newer_package(checkout, mirror, pinned, tmp_path):
    write(mirror.archived_file_of(pinned), pinned.content)

    built = checkout.build()
    assert_success(built)
    assert WARNING not in built.stdout
    assert output_of(checkout.executable) == PINNED_VERSIONS
    assert (tmp_path / "cache/dqlite/packages" / pinned.file_name).exists()


@pytest.mark.usefixtures("any_machine")
def test_busy_archive_is_asked_again(checkout, mirror, pinned):
    file = mirror.archived_file_of(pinned)
    write(file, pinned.content)
    write(file.with_name(f"{file.name}.busy"), b"")

    assert_success(checkout.build())
    assert output_of(checkout.executable) == PINNED_VERSIONS


def test_page_of_a_vendors_repository_is_passed_over(checkout, old_mirror, pinned, key, tmp_path):
    vendor = Mirror(tmp_path / "a-vendor", key)
    write(vendor.file_of(pinned), b"<html>Welcome.</html>")
    sources = tmp_path / "sources.list"
    write(sources, f"deb {vendor.url} stable main\ndeb {old_mirror.url} sid main\n".encode())
    settings = f'Dir::Etc::SourceList "{sources}"; Dir::Etc::SourceParts "{tmp_path}/none";'
    configure_apt(checkout, tmp_path, settings)

    assert_success(checkout.build(DQLITE_DEBIAN_MIRROR=""))
    assert output_of(checkout.executable) == PINNED_VERSIONS


def test_error_without_apt_says_so_once_and_where_mirrors_are_listed(checkout):
    checkout.mounts = WITHOUT_APT

    refused = checkout.build(DQLITE_DEBIAN_MIRROR="")
    assert_refusal(refused, "it has no apt", "/mirror/list")
    # Cargo repeats the whole output of a failed build script.
    errors = [line for line in refused.stdout.splitlines() if line.startswith("error: ")]
    assert sum("knows no default mirror" in line for line in errors) == 1


@pytest.mark.usefixtures("any_machine")
def test_proxy_in_capitals_is_used(checkout, old_mirror, tmp_path):
    # A proxy in the machine's own settings would come before the variable.
    configure_apt(checkout, tmp_path, "#clear Acquire;")
    behind_proxy = f"http://mirror.invalid{old_mirror.folder}"

    built = checkout.build(DQLITE_DEBIAN_MIRROR=behind_proxy, HTTP_PROXY="http://127.0.0.1:80")
    assert_success(built)
    assert output_of(checkout.executable) == PINNED_VERSIONS


def test_offline_build_takes_only_files_of_this_machine(checkout, old_mirror):
    refused = checkout.build(DQLITE_DEBIAN_MIRROR=old_mirror.url, CARGO_NET_OFFLINE="true")
    assert_refusal(refused, "CARGO_NET_OFFLINE")

    folder = old_mirror.folder.as_uri()
    assert_success(checkout.build(DQLITE_DEBIAN_MIRROR=folder, CARGO_NET_OFFLINE="true"))


def test_archive_that_apt_names_needs_no_index(checkout, mirror, pinned, tmp_path):
    write(mirror.archived_file_of(pinned), pinned.content)
    shutil.rmtree(mirror.suite)
    address = f"{url_of(mirror.archive)}/@SNAPSHOTID@/"
    configure_apt(checkout, tmp_path, f'Acquire::Snapshots::URI::Origin::Debian "{address}";')

    assert_success(checkout.build())
    assert output_of(checkout.executable) == PINNED_VERSIONS


def test_apt_can_forbid_the_archive(checkout, mirror, pinned, tmp_path):
    write(mirror.archived_file_of(pinned), pinned.content)
    configure_apt(checkout, tmp_path, 'Acquire::Snapshots::URI::Override::Origin::Debian "no";')

    assert_success(checkout.build())
    assert output_of(checkout.executable)[0] == "1.18.10-1"


def test_wrong_file_of_the_archive_is_passed_over(checkout, mirror, pinned):
    write(mirror.archived_file_of(pinned), b"<html>This host is blocked.</html>")

    assert_success(checkout.build())
    assert output_of(checkout.executable)[0] == "1.18.10-1"


@pytest.mark.usefixtures("any_machine")
def test_newer_package_is_taken_with_one_warning(checkout, pinned, newer):
    built = checkout.build()
    assert_success(built)
    assert output_of(checkout.executable) == ["1.18.10-1", "3.53.4-2", NOTICE]

    (warning,) = [line for line in built.stdout.splitlines() if WARNING in line]
    for word in [pinned.file_name, "1.18.10-1", newer.checksum, "no snapshot", "404"]:
        assert word in warning


def test_newest_of_several_listed_versions_is_taken(checkout, mirror, pinned, newer, sqlite):
    older = [pinned._replace(version=version) for version in ["1.18.9-1", "1.18.6-1"]]
    mirror.publish(older[0], newer._replace(directory="pool/moved"), older[1], sqlite)
    mirror.file_of(newer).unlink()

    assert_success(checkout.build())
    assert output_of(checkout.executable)[0] == "1.18.10-1"


def test_newer_sqlite_gives_nodes_no_notice(checkout, mirror, pinned, sqlite):
    mirror.file_of(sqlite).unlink()
    mirror.publish(pinned, Package.of_library("sqlite3", "3.54.0-1"))

    built = checkout.build()
    assert_success(built)
    assert WARNING in built.stdout
    assert output_of(checkout.executable) == ["1.18.7-2", "3.54.0-1"]


# Debian compares the upstream version first, and the revision after the hyphen only then.
@pytest.mark.parametrize("version", ["1.18.7-2+b1", "1.18.7.1-1"])
def test_rebuild_and_point_release_are_newer(checkout, mirror, sqlite, version):
    mirror.publish(Package.of_library("dqlite", version), sqlite)

    assert_success(checkout.build())
    assert output_of(checkout.executable)[0] == version


# In Debian's order, a version with a tilde comes before the same version without that suffix.
@pytest.mark.parametrize("version", ["1.18.6-3", "1.18.7~rc3-1", "1.19.0-1"])
def test_older_version_and_other_series_are_refused(checkout, mirror, version):
    mirror.publish(Package.of_library("dqlite", version))
    assert_refusal(checkout.build(), f"sid has version {version}")


def test_other_package_of_the_pinned_version_is_refused(checkout, mirror, newer, sqlite, tmp_path):
    other = newer._replace(version="1.18.7-2")
    mirror.publish(other, sqlite)
    mirror.file_of(other).unlink()
    write(tmp_path / "cache/dqlite/packages" / other.file_name, other.content)

    assert_refusal(checkout.build(), "sid has version 1.18.7-2")


@pytest.mark.usefixtures("any_machine")
def test_other_key_is_refused_even_in_the_keyring(checkout, mirror, newer, sqlite, other_key):
    mirror.signers = [other_key]
    mirror.keyring.append(other_key)
    mirror.publish(newer, sqlite)

    assert_refusal(checkout.build(), NOT_SIGNED)


def test_unknown_key_beside_a_pinned_one_does_not_hinder(
    checkout, mirror, newer, sqlite, other_key
):
    mirror.signers.insert(0, other_key)
    mirror.publish(newer, sqlite)

    assert_success(checkout.build())


def test_unsigned_mirror_is_refused_even_if_apt_allows_it(checkout, mirror, tmp_path):
    (mirror.suite / "Release.gpg").unlink()
    allowance = 'Acquire::AllowInsecureRepositories "true";'
    configure_apt(checkout, tmp_path, f"#clear Acquire::Snapshots;\n{allowance}")

    assert_refusal(checkout.build(), "has no signed sid", "Release.gpg")


def test_signature_of_another_text_is_refused(checkout, mirror, key):
    write(mirror.suite / "Release.gpg", key.gpg("--clearsign", stdin=b"Another text.\n"))

    assert_refusal(checkout.build(), NOT_SIGNED)


def test_other_suite_is_refused(checkout, mirror, newer, sqlite):
    mirror.codename = "rc-buggy"
    mirror.publish(newer, sqlite)

    assert_refusal(checkout.build(), "its index is that of rc-buggy")


def test_changed_index_is_refused(checkout, mirror, newer):
    changed = newer._replace(content=newer.content[:-1] + b"x")
    write(mirror.file_of(changed), changed.content)
    index = lzma.decompress((mirror.suite / INDEX).read_bytes()).decode()
    index = index.replace(newer.checksum, changed.checksum)
    write(mirror.suite / INDEX, lzma.compress(index.encode()))

    assert_refusal(checkout.build(), "Packages.xz: wrong checksum")


def test_changed_release_file_is_refused(checkout, mirror):
    release = mirror.suite / "Release"
    release.write_text(release.read_text().replace("Suite: unstable", "Suite: sid"))

    assert_refusal(checkout.build(), NOT_SIGNED)


def test_changed_package_is_refused(checkout, mirror, newer, tmp_path):
    write(mirror.file_of(newer), newer.content[:-1] + b"x")

    assert_refusal(checkout.build(), newer.file_name, "wrong checksum")
    assert not list(tmp_path.glob("cache/dqlite/packages/libdqlite*"))


def test_another_mirror_replaces_the_newer_package(checkout, old_mirror):
    assert_success(checkout.build())

    assert_success(checkout.build(DQLITE_DEBIAN_MIRROR=old_mirror.url))
    assert output_of(checkout.executable) == PINNED_VERSIONS


def test_wheel_takes_the_newer_package(checkout, tmp_path):
    assert_success(checkout.call_backend("build_wheel"))

    assert output_of(executable_of_wheel(checkout, tmp_path)) == ["1.18.10-1", "3.53.4-2", NOTICE]
    assert b"1.18.10-1" in files_of_wheel(checkout)["dqlite/_bin/libraries.cdx.json"]


def test_release_refuses_the_newer_package_of_an_earlier_build(checkout, mirror, pinned, tmp_path):
    # The cache, the target directory and the source tree now have the newer package.
    assert_success(checkout.call_backend("build_editable"))
    assert NOTICE in output_of(checkout.bin / "dqlite")
    shutil.rmtree(checkout.folder / "dist")
    checkout.variables["DQLITE_PINNED_ONLY"] = "1"

    for settings in [None, {"portable": "true"}]:
        refused = checkout.call_backend("build_wheel", settings)
        assert_refusal(refused, mirror.url, "no snapshot", "DQLITE_PINNED_ONLY", "make move-pins")
        assert not list(checkout.folder.glob("dist/*"))

    write(mirror.archived_file_of(pinned), pinned.content)
    assert_success(checkout.call_backend("build_wheel"))
    assert output_of(executable_of_wheel(checkout, tmp_path)) == PINNED_VERSIONS


def test_release_refuses_a_newer_sqlite(checkout, mirror, pinned, sqlite):
    mirror.file_of(sqlite).unlink()
    mirror.publish(pinned, Package.of_library("sqlite3", "3.54.0-1"))
    assert_success(checkout.build())

    refused = checkout.build(DQLITE_PINNED_ONLY="1")
    assert refused.returncode != 0
    assert f"cannot get Debian's package {sqlite.file_name}" in refused.stdout


def test_release_refuses_a_library_of_the_user(checkout, own_library):
    assert_success(checkout.build(DQLITE_LIB_DIR=own_library))
    assert "links libdqlite 1.18.7 from DQLITE_LIB_DIR" in output_of(checkout.executable)[-1]

    refused = checkout.build(DQLITE_LIB_DIR=own_library, DQLITE_PINNED_ONLY="1")
    assert_refusal(refused, f"{own_library}/libdqlite.a", "DQLITE_PINNED_ONLY")


def test_wheel_of_the_client_has_no_executable_of_an_earlier_build(checkout):
    write(checkout.bin / "dqlite", b"earlier")

    assert_success(checkout.call_backend("build_wheel", {"client-only": "true"}))
    assert b"earlier" not in files_of_wheel(checkout).values()
    assert (checkout.bin / "dqlite").read_bytes() == b"earlier"


def test_pinned_build_is_not_repeated_for_a_release(checkout, old_mirror):
    checkout.variables["DQLITE_DEBIAN_MIRROR"] = old_mirror.url
    assert_success(checkout.build())

    again = checkout.build(DQLITE_PINNED_ONLY="1")
    assert_success(again)
    assert "Compiling" not in again.stdout


@pytest.fixture
def move_pins(checkout):
    """Runs the command. The lock file gets its content back after the test."""
    before = checkout.lock_file.read_text()
    command = ["cargo", "run", "--release", "-p", "dqlite-build", "--bin", "move-pins", "--"]
    yield lambda *arguments: checkout.run(*command, *arguments)
    if checkout.lock_file.read_text() != before:
        checkout.lock_file.write_text(before)


def test_moved_pins_serve_a_release(checkout, move_pins, mirror, newer, sqlite, key, other_key):
    mirror.signers.append(other_key)
    mirror.keyring.append(other_key)
    mirror.publish(newer, sqlite)
    before = checkout.lock_file.read_text()

    due = move_pins("--check")
    assert due.returncode == 1
    assert "becomes 1.18.10-1" in due.stdout
    assert checkout.lock_file.read_text() == before

    assert_success(move_pins())
    lines = checkout.lock_file.read_text().splitlines()
    assert {"date 2027-01-02", f"key {key.fingerprint}", f"key {other_key.fingerprint}"} < {*lines}
    assert_success(move_pins("--check"))
    assert_success(checkout.build(DQLITE_PINNED_ONLY="1"))
    assert output_of(checkout.executable) == ["1.18.10-1", "3.53.4-2"]


@pytest.mark.parametrize("fault", ["other key", "other series", "changed package"])
def test_pins_stay_after_a_fault(checkout, move_pins, mirror, newer, sqlite, other_key, fault):
    before = checkout.lock_file.read_text()
    if fault == "other key":
        mirror.signers = mirror.keyring = [other_key]
        mirror.publish(newer, sqlite)
        reason = NOT_SIGNED
    elif fault == "other series":
        mirror.publish(newer._replace(version="1.19.0-1"), sqlite)
        reason = "sid has version 1.19.0-1"
    else:
        write(mirror.file_of(newer), b"something else")
        reason = "wrong checksum"

    refused = move_pins()
    assert refused.returncode == 1
    assert reason in refused.stdout
    assert checkout.lock_file.read_text() == before
