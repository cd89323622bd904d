"""Bounds the decoded size of a workbook by reading it once in a process with limited memory.

The reader allocates a sheet as a dense rectangle, so two cells far apart take gigabytes, and a failed allocation
aborts the process. Shared strings and repeated rows multiply too, differently in XLSX, XLSB, XLS and ODS.
A trial covers all of these without a second parser for each format.
"""
# python-calamine carries partial types:
# pyright: reportUnknownMemberType=false

import io
import resource
import socket
import sys
from contextlib import closing, suppress
from typing import Final

from oscompat.memory import limit_memory
from oscompat.processes import exit_with_launcher

from ..errors import FileError, FileTooLargeError
from .budget import SizeBudget, make_too_large_error

CELL_BYTES: Final = 32
SECONDS_MAX: Final = 60.0
# The reader holds the cells twice for a moment, beside the file itself.
MEMORY_FACTOR: Final = 2
TOO_LARGE_EXIT: Final = 3


def check_workbook(content: bytes, bytes_max: int) -> None:
    """Check in a subprocess that a workbook decodes within `bytes_max`.

    Raises: FileTooLargeError, FileError, OverloadedError, OSError.
    """
    from sharding.errors import OverloadedError
    from sharding.runtime.workers import WorkerProcess, WorkerProgram  # the trial process starts faster without it

    def exchange() -> tuple[bytes, int | None]:
        last_line = b""
        with suppress(OSError):  # The exit code gives the reason.
            process.socket.sendall(content)
            process.socket.shutdown(socket.SHUT_WR)
        with suppress(OSError), process.socket.makefile("rb") as errors:
            for line in errors:
                last_line = line.strip() or last_line
        return last_line, process.wait_for_exit(None)

    with closing(WorkerProcess(WorkerProgram(__name__, "stderr"), bytes_max)) as process:
        try:
            reason, code = process.submit(exchange).result(SECONDS_MAX)
        except TimeoutError:
            raise FileTooLargeError(f"reading the workbook takes more than {SECONDS_MAX:g} s: save it as CSV") from None
    if code and process.kill_reason:
        raise OverloadedError(f"{process.kill_reason}. Retry the request.")
    if code and (code == TOO_LARGE_EXIT or code < 0):
        raise make_too_large_error(bytes_max)
    if code:
        raise FileError(f"the workbook cannot be read: {reason.decode(errors='replace')}")


def _read_cells(bytes_max: int) -> int:
    """Read the workbook on standard input as `SheetTable` does, and return the exit code."""
    try:
        from python_calamine import CalamineError, CalamineWorkbook, SheetVisibleEnum
    except ImportError:
        return 0  # `SheetTable` names the missing extra
    file, budget = io.BytesIO(sys.stdin.buffer.read()), SizeBudget(bytes_max)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    limit_memory(MEMORY_FACTOR * (bytes_max + len(file.getvalue())))
    try:
        book = CalamineWorkbook.from_object(file)
        for sheet in book.sheets_metadata:
            if sheet.visible == SheetVisibleEnum.Visible:
                for row in book.get_sheet_by_name(sheet.name, load_merged_cells=False).iter_rows():
                    budget.charge(CELL_BYTES * len(row) + sum(len(cell) for cell in row if isinstance(cell, str)))
    except FileTooLargeError, MemoryError:
        return TOO_LARGE_EXIT
    except CalamineError as error:
        # `SheetTable` hits any other error within the same memory limit, and reports it.
        return TOO_LARGE_EXIT if "limit exceeded" in str(error) else 0
    return 0


if __name__ == "__main__":
    exit_with_launcher()
    sys.exit(_read_cells(int(sys.argv[1])))
