"""Generate the `*_pb2` modules and their type stubs: `python -m gateway.flight.protocol.generate`.

Arrow's .proto files come from its `flight-core` jar, which Maven downloads, and `grpcio-tools` supplies protoc. The
generated code is committed, but Arrow's files are not. With --check, nothing is written, and the exit code is 1 if the
committed files differ.
"""

# protobuf has no type stubs:
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

import argparse
import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path
from typing import Final

from google.protobuf.descriptor_pb2 import FileDescriptorSet

HERE: Final = Path(__file__).parent
ARROW_VERSION: Final = "18.3.0"
MODULES: Final = {"Flight": "flight_pb2", "FlightSql": "flight_sql_pb2", "Handle": "handle_pb2"}
ARROW_FILES: Final = ("Flight.proto", "FlightSql.proto")
ARROW_CREDIT: Final = f"""\
# The source file is part of Apache Arrow {ARROW_VERSION}, Copyright 2025 The Apache Software Foundation,
# and is licensed under the Apache License, Version 2.0.
# This product includes software developed at The Apache Software Foundation (http://www.apache.org/).
"""
BYTES_PER_LINE: Final = 80
COMMAND_SECONDS_MAX: Final = 300


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m gateway.flight.protocol.generate", description=__doc__)
    parser.add_argument("--check", action="store_true", help="write nothing, exit 1 if files differ")
    is_check = parser.parse_args().check
    with tempfile.TemporaryDirectory() as folder:
        _fetch_arrow_files(Path(folder))
        files = {name: text for proto in MODULES for name, text in _compile(proto, Path(folder)).items()}
    stale = [name for name, text in files.items() if not (HERE / name).exists() or (HERE / name).read_text() != text]
    for name in stale:
        if not is_check:
            (HERE / name).write_text(files[name])
        sys.stdout.write(f"{name} {'is out of date' if is_check else 'was written'}\n")
    return int(is_check and bool(stale))


def _fetch_arrow_files(folder: Path) -> None:
    artifact = f"org.apache.arrow:flight-core:{ARROW_VERSION}"
    _run(folder, "mvn", "-B", "-q", "dependency:copy", f"-Dartifact={artifact}", f"-DoutputDirectory={folder}")
    with zipfile.ZipFile(folder / f"flight-core-{ARROW_VERSION}.jar") as jar:
        for name in ARROW_FILES:
            jar.extract(name, folder)


def _compile(proto: str, folder: Path) -> dict[str, str]:
    """Return the module and the type stub of a .proto file, by file name."""
    source, module = f"{proto}.proto", MODULES[proto]
    protoc = (sys.executable, "-m", "grpc_tools.protoc", "-I.", f"-I{HERE}")
    _run(folder, *protoc, "--descriptor_set_out=descriptors", "--pyi_out=.", source)
    (file,) = FileDescriptorSet.FromString((folder / "descriptors").read_bytes()).file
    data = file.SerializeToString()
    lines = "".join(f"    {data[at : at + BYTES_PER_LINE]!r}\n" for at in range(0, len(data), BYTES_PER_LINE))
    header = f"# Generated from {source} by `make flight-messages`. Do not edit.\n"
    if source in ARROW_FILES:
        header += ARROW_CREDIT
    code = f"from .descriptors import load_definitions\n\nglobals().update(load_definitions(\n{lines}))\n"
    return {f"{module}.py": header + code, f"{module}.pyi": header + (folder / f"{proto}_pb2.pyi").read_text()}


def _run(folder: Path, *command: str) -> None:
    try:
        subprocess.run(command, cwd=folder, check=True, timeout=COMMAND_SECONDS_MAX)  # noqa: S603 - fixed commands
    except (OSError, subprocess.SubprocessError) as error:
        sys.exit(f"Cannot generate Flight's messages, which needs Maven and grpcio-tools: {error}")


if __name__ == "__main__":
    sys.exit(main())
