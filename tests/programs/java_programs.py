"""Runs Java programs that use Kafka, from the jars that install_java.sh fetches."""

import subprocess
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Self

from tests.clients import kafka_tools
from tests.support.polling import wait_until

_LOGGING = """<Configuration status="ERROR"><Appenders><Console name="C" target="SYSTEM_ERR">
<PatternLayout pattern="%d %p %c{{1}}: %m%n"/></Console></Appenders>
<Loggers><Root level="INFO"><AppenderRef ref="C"/></Root>{loggers}</Loggers></Configuration>"""
# These loggers would fill the log with settings and with the test's own REST requests.
_QUIET = {"org.apache.kafka.common.config.AbstractConfig": "WARN", "org.apache.kafka.connect.runtime.rest": "WARN"}


def jars() -> Path:
    return kafka_tools.jars().with_name("kafka-programs")


def write_properties(path: Path, settings: Mapping[str, object]) -> Path:
    path.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    return path


class JavaProgram:
    """A Java process. Leaving the context kills it with SIGKILL, so it flushes nothing and does not leave its group."""

    def __init__(
        self, folder: Path, main_class: str, *arguments: Path, levels: Mapping[str, str] | None = None
    ) -> None:
        """`folder` receives the log. `levels` sets log levels by class name."""
        assert jars().is_dir(), "Kafka's programs are missing: run tests/programs/install_java.sh"
        loggers = "".join(
            f'<Logger name="{name}" level="{level}"/>' for name, level in (_QUIET | dict(levels or {})).items()
        )
        logging = folder / "log4j2.xml"
        logging.write_text(_LOGGING.format(loggers=loggers))
        self._main_class = main_class
        self._log = folder / "log"
        java = [
            "java",
            "-Xmx256M",
            "-XX:+UseSerialGC",
            "-XX:TieredStopAtLevel=1",
            f"-Dlog4j2.configurationFile={logging}",
        ]
        with self._log.open("wb") as log:
            self._process = subprocess.Popen(
                [*java, "-cp", f"{jars()}/*", main_class, *map(str, arguments)], stdout=log, stderr=log
            )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.wait()

    def log(self) -> str:
        return self._log.read_text(errors="replace")

    def wait_until(
        self, condition: Callable[[], object], *, what: str, deadline_s: float = 240.0, pause_s: float = 0.01
    ) -> None:
        """Wait for a condition.

        At the deadline, or if the program exits, raise `AssertionError` with its log's tail.
        """

        def is_true() -> object:
            assert self._process.poll() is None, f"{self._main_class} ended with {self._process.returncode}"
            return condition()

        try:
            wait_until(is_true, deadline_s=deadline_s, what=what, pause_s=pause_s)
        except AssertionError as error:
            error.add_note(self.log()[-8000:])
            raise
