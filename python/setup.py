"""Builds the shared library into the package, and a wheel for each supported CPython on this platform.

| the Rust source | is at |
|-|-|
| in a clone | ``..`` |
| in a source distribution | ``rust``, with a manifest that has no tests, examples or program |

``ONCEFLIGHT_LIBRARY`` names a library that is built already, and ``ONCEFLIGHT_NOTICES`` its licence notices.
"""

import json
import os
import platform
import re
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

from setuptools import Distribution, setup
from setuptools.command.build_py import build_py
from setuptools.command.sdist import sdist

try:
    from setuptools.command.bdist_wheel import bdist_wheel  # setuptools has its own since 70.1
except ImportError:
    from wheel.bdist_wheel import bdist_wheel

if platform.python_implementation() != "CPython":
    raise SystemExit(f"onceflight needs CPython, and this is {platform.python_implementation()}")

HERE = Path(__file__).resolve().parent
VERSIONS = range(9, 16)  # 3.9 to 3.15
NAME = {"darwin": "libonceflight.dylib", "win32": "onceflight.dll"}.get(sys.platform, "libonceflight.so")
SOURCE = ["Cargo.lock", "LICENSE-APACHE", "LICENSE-MIT", "build.rs", "capi", "packaging", "src"]


def library(notices: Path) -> Path:
    """Returns the library that is named, or builds one. Writes its licence notices to `notices`."""
    named = os.environ.get("ONCEFLIGHT_LIBRARY")
    if named:
        if os.environ.get("ONCEFLIGHT_NOTICES"):
            shutil.copyfile(os.environ["ONCEFLIGHT_NOTICES"], notices)
        return Path(named).resolve()
    root = next((root for root in (HERE / "rust", HERE.parent) if (root / "capi" / "Cargo.toml").exists()), None)
    if root is None:
        raise SystemExit("onceflight: no Rust source here; build in a clone, or set ONCEFLIGHT_LIBRARY")
    if not shutil.which("cargo"):
        raise SystemExit("onceflight is built from Rust source, and there is no cargo: install Rust (https://rustup.rs)")
    build = ["cargo", "build", "--release", "--package", "onceflight-c", "--message-format=json-render-diagnostics"]
    build += ["--config", "packaging/libraries.toml"]
    # Several units use all cores. The few nanoseconds that they add to a call matter only in C and C++.
    build += ["--config", "profile.release.package.onceflight.codegen-units=16"]
    # In a source distribution, Cargo must remove the tests' dependencies from the lock file.
    if root == HERE.parent:
        build.append("--locked")
    told = subprocess.run(build, cwd=root, check=True, stdout=subprocess.PIPE).stdout
    subprocess.run([sys.executable, root / "packaging" / "notices.py", notices, "--package", "onceflight-c"], check=True)
    built = [path for line in told.splitlines() for path in json.loads(line).get("filenames", [])]
    shared = [Path(path) for path in built if path.endswith(NAME)]
    if not shared:
        raise SystemExit(f"onceflight: Cargo built no {NAME}; if you set RUSTFLAGS on musl, add -Ctarget-feature=-crt-static")
    return shared[0]


def python_tags() -> str:
    """Returns the tags of the supported interpreters and of the building one, sorted as PEP 425 requires."""
    versions = {*VERSIONS, sys.version_info[1]}
    return ".".join(sorted(f"cp3{version}" for version in versions))


class Build(build_py):
    def run(self) -> None:
        super().run()
        package = HERE / "onceflight" if self.editable_mode else Path(self.build_lib) / "onceflight"
        (package / "_lib").mkdir(parents=True, exist_ok=True)
        to = package / "_lib" / NAME
        shutil.copyfile(library(to.with_name("THIRD-PARTY-NOTICES.txt")), to)
        strip = os.environ.get("CROSS_COMPILE", "") + "strip"
        if sys.platform != "win32" and shutil.which(strip):
            subprocess.run([strip, "-S", str(to)], check=True)


class Source(sdist):
    def make_release_tree(self, base_dir: str, files: "list[str]") -> None:
        super().make_release_tree(base_dir, files)
        rust = Path(base_dir) / "rust"
        for name in SOURCE:
            part = HERE.parent / name
            if part.is_dir():
                shutil.copytree(part, rust / name, ignore=shutil.ignore_patterns("bin"))
            else:
                rust.mkdir(exist_ok=True)
                shutil.copyfile(part, rust / name)
        manifest = (HERE.parent / "Cargo.toml").read_text()
        manifest = re.sub(r"(?m)^\[(?:\[\w+\]|dev-dependencies)\]\n(?:[^\[\n].*\n|\n)*|^default-run .*\n", "", manifest)
        (rust / "Cargo.toml").write_text(re.sub(r"(?m)^members = .*", 'members = ["capi"]', manifest))


class Platform(Distribution):
    def has_ext_modules(self) -> bool:
        return True  # so that it goes where platform code goes


class PlatformWheel(bdist_wheel):
    def get_tag(self) -> "tuple[str, str, str]":
        system = sysconfig.get_platform().replace("-", "_").replace(".", "_")
        found = [
            (int(major), int(minor))
            for file in Path(self.bdist_dir or ".").rglob(NAME)
            for major, minor in re.findall(rb"GLIBC_(\d+)\.(\d+)", file.read_bytes())
        ]
        is_linux = system.startswith("linux_")
        # musl is tested first, because on ARM64 its libgcc also has a symbol version named GLIBC_2.0.
        if is_linux and "musl" in (sysconfig.get_config_var("HOST_GNU_TYPE") or ""):
            system = system.replace("linux", "musllinux_1_2")
        elif is_linux and found:  # the oldest glibc that has all that the library needs
            system = system.replace("linux", "manylinux_%d_%d" % max(found))
        elif sys.platform == "darwin":  # Cargo builds for one architecture, even if Python is universal.
            system = super().get_tag()[2].replace("universal2", platform.machine())
        return python_tags(), "none", system


setup(
    license="MIT OR Apache-2.0",
    distclass=Platform,
    cmdclass={"build_py": Build, "sdist": Source, "bdist_wheel": PlatformWheel},
)
