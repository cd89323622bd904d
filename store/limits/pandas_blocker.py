"""Hides pandas from a worker process. pyarrow and DuckDB import it if it is installed, which takes half a second."""

import sys


def block_pandas() -> None:
    sys.meta_path.insert(0, _PandasBlocker())


class _PandasBlocker:
    def find_spec(self, fullname: str, path: object = None, target: object = None) -> None:
        del path, target
        if fullname == "pandas":
            raise ModuleNotFoundError("Worker processes do not use pandas.", name=fullname)
