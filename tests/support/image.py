"""Builds and runs the container image without a container engine, by executing the Dockerfile in a plain Debian.

The base image is the root file system of tests/programs/install_debian.sh, with its Python. Each instruction that
changes files produces a layer, which is cached under a hash of its inputs. A container gets what an engine would give
it: an overlay of the layers, volumes, its own network namespace, and PID 1.
"""

import base64
import hashlib
import os
import re
import shlex
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from fnmatch import fnmatch
from pathlib import Path
from typing import Self

import dockerfile
import psutil

from .polling import wait_until

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "timesplit"
LAYERS_KEPT = 30  # a build of the image has nine
IN_USE_S = 3_600
LINE_DEADLINE_S = 500
START_DEADLINE_S = 40
STOP_DEADLINE_S = 60
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
PROXIES = ("http_proxy", "https_proxy", "no_proxy", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY")

Command = Sequence[str]


@dataclass(frozen=True, slots=True)
class Layer:
    """The file changes of one instruction. `key` hashes the inputs of this layer and of all layers below it."""

    folder: Path
    key: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Image:
    """A built image. `layers` starts with the lowest, and `health` is the HEALTHCHECK command."""

    layers: tuple[Layer, ...]
    environment: Mapping[str, str] = field(default_factory=lambda: {"PATH": PATH})
    folder: str = "/"
    user: str = "0:0"
    volumes: tuple[str, ...] = ()
    ports: tuple[str, ...] = ()
    health: Command = ()
    entrypoint: Command = ()
    command: Command = ()


def base_root(path: Path) -> Path:
    """Return the Debian root, with a C compiler, that stands in for the Dockerfile's first base image."""
    name = next(line.value[0] for line in dockerfile.parse_file(str(path)) if line.cmd == "FROM")
    return CACHE / f"debian-{name.rpartition('-')[2]}-python"


def skip_reason(path: Path) -> str:
    """Return why this machine cannot build the Dockerfile, or an empty string if it can."""
    root = base_root(path)
    if os.geteuid() != 0:
        return "mount and chroot need root"
    if not root.is_dir():
        return f"{root} is missing: run tests/programs/install_debian.sh"
    steps = [["mount", "-t", "overlay", "overlay", "-o", f"lowerdir={root}/etc:{root}/usr", f"{root}/mnt"]]
    command = [*_unshare("--net"), "sh", "-euc", _script(steps, ["chroot", str(root), "true"])]
    tried = subprocess.run(command, capture_output=True, text=True, check=False)
    return tried.stderr.strip()


class Builder:
    """Builds the layers of one Dockerfile. COPY reads from `context`."""

    def __init__(self, path: Path, context: Path) -> None:
        self._path = path
        self._context = context
        self._cache = CACHE / "layers"
        root = base_root(path)
        packages = (root / "var/lib/dpkg/status").read_bytes()
        # All base images in the Dockerfile are variants of the same one, such as `slim`.
        self._base = Image(layers=(Layer(root, hashlib.sha256(packages).hexdigest()),))
        self._stages: dict[str, Image] = {}

    def build(self) -> Image:
        """Build and return the last stage. A failed instruction raises `AssertionError` with its output."""
        self._cache.mkdir(parents=True, exist_ok=True)
        name = ""
        for line in dockerfile.parse_file(str(self._path)):
            if line.cmd == "FROM":
                name = line.value[-1] if len(line.value) > 1 else ""
                self._stages[name] = self._stages.get(line.value[0], self._base)
            else:
                self._stages[name] = self._apply(self._stages[name], line)
        _prune_layers(self._cache)
        return self._stages[name]

    def _apply(self, image: Image, line: dockerfile.Command) -> Image:
        match line.cmd:
            case "RUN":
                return self._add_layer(image, line.original, lambda upper: _run(image, upper, _exec_form(line)))
            case "WORKDIR":
                folder = line.value[0]
                made = self._add_layer(image, line.original, lambda upper: _run(image, upper, ("mkdir", "-p", folder)))
                return replace(made, folder=folder)
            case "COPY":
                return self._apply_copy(image, line)
            case "ENV":
                texts = [_expanded(text, image.environment) for text in line.value[1::2]]
                new = dict(zip(line.value[::2], texts, strict=True))
                return replace(image, environment={**image.environment, **new})
            case "USER":
                return replace(image, user=line.value[0])
            case "VOLUME":
                return replace(image, volumes=line.value)
            case "EXPOSE":
                return replace(image, ports=line.value)
            case "HEALTHCHECK":
                return replace(image, health=_exec_form(line)[1:])
            case "ENTRYPOINT":
                return replace(image, entrypoint=_exec_form(line))
            case "CMD":
                return replace(image, command=_exec_form(line))
            case _:
                raise AssertionError(f"{self._path}:{line.start_line}: this builder does not support {line.cmd}")

    def _apply_copy(self, image: Image, line: dockerfile.Command) -> Image:
        flags = dict(flag.lstrip("-").split("=", 1) for flag in line.flags)
        assert set(flags) <= {"from"}, f"{self._path}:{line.start_line}: this builder supports only --from"
        *sources, target = line.value
        to = Path(image.folder, target).relative_to("/")
        if "from" in flags:
            other_image = self._stages[flags["from"]]
            inputs = line.original + other_image.layers[-1].key
            return self._add_layer(image, inputs, lambda upper: _copy_from(other_image, sources, upper, to))
        found = {path: self._context / path for source in sources for path in self._files(source)}
        fingerprints = [
            (str(path), one.stat().st_mode, hashlib.sha256(one.read_bytes()).digest()) for path, one in found.items()
        ]

        def copy(upper: Path) -> None:
            for path, one in found.items():
                (upper / to / path).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy2(one, upper / to / path)

        return self._add_layer(image, f"{line.original} {fingerprints}", copy)

    def _files(self, source: str) -> Iterator[Path]:
        """List the files of a COPY source that .dockerignore does not exclude."""
        lines = (self._context / ".dockerignore").read_text().splitlines()
        ignored = [line for line in lines if line and not line.startswith("#")]
        assert not any(re.search(r"[!\[\\]|./.", line.removeprefix("**/")) for line in ignored), (
            "unsupported .dockerignore pattern"
        )

        def is_ignored(path: Path) -> bool:
            anywhere = (line.removeprefix("**/") for line in ignored if line.startswith("**/"))
            return any(fnmatch(path.name, line) for line in anywhere) or any(fnmatch(str(path), one) for one in ignored)

        def walk(folder: Path) -> Iterator[Path]:
            for one in sorted(folder.iterdir()):
                path = one.relative_to(self._context)
                if not is_ignored(path):
                    yield from walk(one) if one.is_dir() else [path]

        return walk(self._context) if source == "." else iter([Path(source)])

    def _add_layer(self, image: Image, inputs: str, make: Callable[[Path], None]) -> Image:
        """Return the image with one more layer, which `make` fills unless it is cached."""
        key_parts = (image.layers[-1].key, sorted(image.environment.items()), image.folder, image.user, inputs)
        key = hashlib.sha256(repr(key_parts).encode()).hexdigest()
        folder = self._cache / key[:16]
        if folder.is_dir():
            os.utime(folder)
        else:
            with tempfile.TemporaryDirectory(prefix="new-", dir=self._cache) as name:
                upper = Path(name, "upper")
                upper.mkdir(mode=0o755)
                make(upper)
                with suppress(OSError):  # a concurrent build created the layer first
                    upper.rename(folder)
        return replace(image, layers=(*image.layers, Layer(folder, key)))


class Container:
    """Context manager that runs an image with a read-only root. Its volumes are stored in `state`."""

    def __init__(self, image: Image, state: Path, environment: Mapping[str, str] | None = None) -> None:
        self.log = state / "log"
        self._image = replace(image, environment={**image.environment, **(environment or {})})
        root = state / "root"
        root.mkdir()
        steps = [
            *_mounts(image, root),
            ["ip", "link", "set", "lo", "up"],
        ]
        for number, volume in enumerate(image.volumes):
            steps += [["cp", "-aT", f"{root}{volume}", f"{state}/volume-{number}"]]
            steps += [["mount", "--bind", f"{state}/volume-{number}", f"{root}{volume}"]]
        command = [*_chroot(self._image, root), *image.entrypoint, *image.command]
        with self.log.open("wb") as log:
            self._process = subprocess.Popen(
                [*_unshare("--net", "--uts", "--ipc"), "sh", "-euc", _script(steps, command)], stdout=log, stderr=log
            )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self._process.poll() is None:
            unshare = psutil.Process(self._process.pid)
            for one in (*unshare.children(), unshare):
                one.kill()
            self._process.wait()

    def wait_healthy(self) -> None:
        wait_until(self._is_healthy, deadline_s=START_DEADLINE_S, what="the health check")

    def execute(self, *command: str) -> str:
        """Run a command in the container as its user and return stdout, like `docker exec`. Assert that it succeeds."""
        done = self._exec(command)
        assert done.returncode == 0, f"{command} ended with {done.returncode}: {done.stderr}"
        return done.stdout

    def write_file(self, path: str, content: bytes) -> None:
        """Write a small file as the container's user. The path must be in a volume."""
        self.execute("sh", "-c", 'echo "$1" | base64 --decode > "$0"', path, base64.b64encode(content).decode())

    def run_in_network(self, *command: str, stdin: str = "") -> str:
        """Run a host command in the container's network namespace and return stdout."""
        return subprocess.run(
            ["nsenter", "--target", str(self._pid), "--net", *command],
            input=stdin, capture_output=True, text=True, timeout=60, check=True,
        ).stdout  # fmt: skip

    def stop(self) -> int:
        """Send SIGTERM to PID 1, as a container engine does, and return the exit code."""
        os.kill(self._pid, signal.SIGTERM)
        return self._process.wait(STOP_DEADLINE_S)

    @property
    def _pid(self) -> int:
        return psutil.Process(self._process.pid).children()[0].pid

    def _is_healthy(self) -> bool:
        assert self._process.poll() is None, f"the container exited:\n{self.log.read_text()[-4000:]}"
        return bool(psutil.Process(self._process.pid).children()) and self._exec(self._image.health).returncode == 0

    def _exec(self, command: Command) -> "subprocess.CompletedProcess[str]":
        uid, gid = self._image.user.split(":")
        inside = ["nsenter", "--target", str(self._pid), "--mount", "--net", "--uts", "--ipc", "--pid", "--root"]
        return subprocess.run(
            [*inside, "--setuid", uid, "--setgid", gid, *_environment(self._image), *command],
            capture_output=True, text=True, timeout=60, check=False,
        )  # fmt: skip


def _prune_layers(cache: Path) -> None:
    """Delete all but the most recently used layers. Keep any used in the last hour, since another run may need them."""
    used: list[tuple[float, Path]] = []
    for folder in cache.iterdir():
        with suppress(FileNotFoundError):  # a concurrent build removed it
            used.append((folder.stat().st_mtime, folder))
    for used_s, folder in sorted(used, reverse=True)[LAYERS_KEPT:]:
        if time.time() - used_s > IN_USE_S:
            shutil.rmtree(folder, ignore_errors=True)


def _run(image: Image, upper: Path, command: Command) -> None:
    """Run an instruction's command on top of the image, and collect its changes in `upper`."""
    root, work = upper.with_name("root"), upper.with_name("work")
    root.mkdir()
    work.mkdir()
    steps = [
        *_mounts(image, root, f",upperdir={upper},workdir={work}"),
        ["mount", "-t", "tmpfs", "tmpfs", f"{root}/run"],
    ]
    steps += [["mount", "--bind", name, f"{root}{name}"] for name in ("/etc/resolv.conf", "/etc/hosts")]
    # Pass the host's pip and proxy settings into the build, with the files that they name.
    settings = {name: text for name, text in os.environ.items() if name.startswith("PIP_") or name in PROXIES}
    for name, text in settings.items():
        if text.startswith("/") and Path(text).exists():
            settings[name] = f"/run/{name}"
            steps.append(["mkdir" if Path(text).is_dir() else "touch", f"{root}/run/{name}"])
            steps.append(["mount", "--bind", text, f"{root}/run/{name}"])
    other_image = replace(image, environment={**settings, **image.environment})
    _check([*_unshare(), "sh", "-euc", _script(steps, [*_chroot(other_image, root), *command])])


def _copy_from(image: Image, sources: Sequence[str], upper: Path, to: Path) -> None:
    root = upper.with_name("root")
    root.mkdir()
    (upper / to).mkdir(parents=True)
    folders = [f"{root}{source}/." for source in sources]
    _check([*_unshare(), "sh", "-euc", _script(_mounts(image, root), ["cp", "-a", *folders, str(upper / to)])])


def _check(command: Command) -> None:
    done = subprocess.run(command, capture_output=True, text=True, timeout=LINE_DEADLINE_S, check=False)
    assert done.returncode == 0, f"{command[-1]}\nended with {done.returncode}:\n{(done.stdout + done.stderr)[-4000:]}"


def _unshare(*more: str) -> list[str]:
    """Return the command prefix for a process that has private mount and PID namespaces and dies with its parent."""
    return ["setpriv", "--pdeathsig=KILL", "unshare", "--mount", "--pid", "--fork", "--kill-child", *more, "--"]


def _mounts(image: Image, root: Path, upper: str = "") -> list[Command]:
    layers = ":".join(str(layer.folder) for layer in reversed(image.layers))
    steps: list[Command] = [
        ["mount", "-t", "overlay", "overlay", "-o", f"lowerdir={layers}{upper}", str(root)],
        ["mount", "-t", "proc", "proc", f"{root}/proc"],
        ["mount", "-t", "tmpfs", "tmpfs", f"{root}/dev"],
    ]
    for name in ("null", "zero", "random", "urandom"):
        steps += [["touch", f"{root}/dev/{name}"], ["mount", "--bind", f"/dev/{name}", f"{root}/dev/{name}"]]
    return steps


def _script(steps: Sequence[Command], command: Command) -> str:
    """Return a shell script that runs the steps and then execs the command."""
    return "\n".join([*map(shlex.join, steps), f"exec {shlex.join(command)}"])


def _chroot(image: Image, root: Path) -> list[str]:
    uid, gid = image.user.split(":")
    # Changing the user clears the parent-death signal, so set it again.
    user = ["setpriv", f"--reuid={uid}", f"--regid={gid}", "--clear-groups", "--pdeathsig=KILL"]
    return ["chroot", str(root), *user, *_environment(image)]


def _environment(image: Image) -> list[str]:
    return ["env", f"--chdir={image.folder}", "-i", *(f"{name}={text}" for name, text in image.environment.items())]


def _exec_form(line: dockerfile.Command) -> Command:
    """Return an instruction's command in exec form, converting the shell form if necessary."""
    *before, text = line.value
    return line.value if line.json else (*before, "/bin/sh", "-c", text)


def _expanded(text: str, environment: Mapping[str, str]) -> str:
    (plain,) = shlex.split(text) or [""]
    return re.sub(r"\$(\w+)", lambda found: environment.get(found[1], ""), plain)
