"""`python -m tests.support.script FILE …` is `python FILE …` in a form that the fork server recognizes."""

import runpy
import sys

if __name__ == "__main__":
    del sys.argv[0]
    runpy.run_path(sys.argv[0], run_name="__main__")
