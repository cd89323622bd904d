"""Repeats tests with random pauses and a slow replica, to expose races (`make shake`). The first failure ends it."""

import argparse
import subprocess
import sys

CHANGED_TIMES = 10
NO_TESTS_CODE = 5
TEST_FILES = ":(glob)tests/**/test_*.py"
OPTIONS = ("-q", "-p", "tests.random_pauses", "-p", "tests.slow_node", "-p", "no:cacheprovider", "-m", "not evidence")


def list_changed_files(base: str | None) -> list[str]:
    """List the test files that are new or differ from `base`, by default from the upstream branch, or else HEAD."""
    if base is None:
        upstream = subprocess.run(["git", "merge-base", "HEAD", "@{upstream}"], capture_output=True, check=False)
        base = upstream.stdout.decode().strip() or "HEAD"
    commands = ("diff", "--name-only", "--diff-filter=d", base), ("ls-files", "--others", "--exclude-standard")
    outputs = (subprocess.check_output(["git", *one, "--", TEST_FILES], text=True) for one in commands)
    return sorted({path for output in outputs for path in output.splitlines()})


def main(argv: list[str]) -> int:
    parser = argparse.ArgumentParser(
        usage="make shake [BASE=COMMIT] [ONLY=PATHS] [TIMES=N] [TESTERS=N]", description=__doc__
    )
    parser.add_argument("--base", help="the commit with which files are compared")
    parser.add_argument("--times", type=int, help=f"by default {CHANGED_TIMES} for changed files, and otherwise 1")
    parser.add_argument("--processes", default="2")
    parser.add_argument("tests", nargs="*", help="arguments of pytest, in place of the changed files")
    args = parser.parse_args(argv)
    times = (1 if args.tests else CHANGED_TIMES) if args.times is None else args.times
    if times < 1:
        sys.exit(f"TIMES is {times}, but must be at least 1.")
    try:
        tests = args.tests or list_changed_files(args.base)
    except subprocess.CalledProcessError:
        sys.exit("Git cannot list the changed files. Set BASE to a commit, or name the tests with ONLY=PATHS.")
    if not tests:
        sys.exit("No test file has changed. Compare with an earlier commit (BASE=HEAD~1), or name tests (ONLY=PATHS).")
    command = [
        sys.executable,
        "-m",
        "pytest",
        *OPTIONS,
        "--numprocesses",
        args.processes,
        "--dist",
        "worksteal",
        *tests,
    ]
    for number in range(1, times + 1):
        print(f"Round {number} of {times}:", *tests, flush=True)
        if (code := subprocess.call(command)) == NO_TESTS_CODE:
            sys.exit("No test was selected. `make shake` leaves out the tests of `make evidence`.")
        if code:
            return code
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
