"""Benchmarks. Each reports a ratio against another system or a stated baseline, measured in the same run."""

import os
import sys

# Earlier releases documented `python -m benchmarks.NAME`. Python sets argv[0] to "-m" while it imports the package.
if sys.argv[0] == "-m":
    match sys.orig_argv[-len(sys.argv)].split("."):
        case ["benchmarks", name]:
            os.execv(sys.executable, [sys.executable, "-m", "benchmarks", name, *sys.argv[1:]])
