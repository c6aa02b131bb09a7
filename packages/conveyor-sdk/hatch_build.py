"""Adds the `.proto` files and the compiled loops to the wheel.

The `.proto` files are installed beside the generated modules, for services in other languages. With
`-I site-packages`, protoc resolves `import "conveyor_sdk/wire/record.proto"`. The files come from
`proto/` at the root of the repository or of the source distribution.

The modules in `COMPILED` are compiled if a C compiler and Python's headers are available. The wheel
is then specific to this platform, and works with every CPython from 3.11 on. Otherwise it is a
pure-Python wheel with the same behavior. `CONVEYOR_NATIVE=false` (or `0`, `no`, `off`) forces the
pure wheel, and `true` makes a failed compilation an error.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

WIRE = Path("conveyor_sdk") / "wire"
CARRIER = Path("conveyor_sdk") / "carrier"
COMPILED = ("json_spans", "loops", "payloads", "record_fields", "record_run", "record_slots")
"""Modules of `carrier`. Each `NAME.py` is compiled as `_NAME`, with the C types in `_NAME.pxd`."""
NATIVE = os.environ.get("CONVEYOR_NATIVE", "").lower()
PURE = NATIVE in {"false", "0", "no", "off"}
# Types come from the `.pxd` files, not from annotations. The modules check their own bounds.
DIRECTIVES = {
    "language_level": 3,
    "annotation_typing": False,
    "boundscheck": False,
    "wraparound": False,
}


class WheelContents(BuildHookInterface):
    """The hook that hatchling finds in this file."""

    def dependencies(self) -> list[str]:
        """Return the build-time dependencies."""
        compiles = self.target_name == "wheel" and not PURE
        return ["cython>=3.1,<4", "setuptools>=77"] if compiles else []

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Add the files to the build. An editable install reads the protocols from the
        repository.
        """
        if version != "editable":
            self._add_protocols(build_data)
        if self.target_name == "wheel":
            self._add_loops(version, build_data)

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        """Remove the temporary build directory."""
        if compiled := build_data.get("compiled"):
            shutil.rmtree(compiled)

    def _add_protocols(self, build_data: dict[str, Any]) -> None:
        root = Path(self.root)
        for proto in (root / "proto", root.parent.parent / "proto"):
            for path in sorted((proto / WIRE).glob("*.proto")):
                place = WIRE if self.target_name == "wheel" else "proto" / WIRE
                build_data["force_include"][str(path)] = str(place / path.name)
            if (proto / WIRE).is_dir():
                return
        raise FileNotFoundError(f"the .proto files are neither in {root} nor in the repository")

    def _add_loops(self, version: str, build_data: dict[str, Any]) -> None:
        sources = Path(self.root) / "src"
        if version == "editable":  # An editable install imports the modules beside the sources.
            for name in COMPILED:
                for old in (sources / CARRIER).glob(f"_{name}.*.*"):
                    old.unlink()
        if PURE:
            return
        folder = Path(tempfile.mkdtemp())
        build_data["compiled"] = str(folder)
        built = self._compile(sources, folder)
        if built is None:
            return
        if version == "editable":
            for module in built:
                shutil.copy(module, sources / CARRIER / module.name)
            return
        platform = self.build_config.builder.get_best_matching_tag().rpartition("-")[2]
        build_data["pure_python"] = False
        build_data["tag"] = f"cp311-abi3-{platform}"
        for module in built:
            build_data["force_include"][str(module)] = str(CARRIER / module.name)

    def _compile(self, sources: Path, folder: Path) -> list[Path] | None:
        """Return the compiled modules, or None if the compiler or the headers are missing."""
        # These are installed only when compiling; see `dependencies`.
        from Cython.Build import cythonize  # noqa: PLC0415
        from setuptools import Distribution, Extension  # noqa: PLC0415
        from setuptools.errors import BaseError, CCompilerError  # noqa: PLC0415

        extensions = [
            Extension(
                f"conveyor_sdk.carrier._{name}",
                [str(sources / CARRIER / f"{name}.py")],
                define_macros=[("Py_LIMITED_API", "0x030B0000")],
                py_limited_api=True,
            )
            for name in COMPILED
        ]
        modules = cythonize(
            extensions, build_dir=str(folder), compiler_directives=DIRECTIVES, quiet=True
        )
        command = Distribution({"ext_modules": modules}).get_command_obj("build_ext")
        command.build_lib = command.build_temp = str(folder)
        command.ensure_finalized()
        try:
            command.run()
        except (BaseError, CCompilerError, OSError) as error:
            if NATIVE == "true":
                raise
            self.app.display_warning(f"using the pure-Python loops: {error}")
            return None
        return [Path(built) for built in command.get_outputs()]
