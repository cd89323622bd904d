"""One broker of Apache Kafka 2.8 with its ZooKeeper, from the jars that tests/programs/install_old_kafka.sh fetches."""

import os
import subprocess
from collections.abc import Mapping
from pathlib import Path

from benchmarks.systems.apache_kafka import SMALL_JVM, ApacheKafka

from .ports import free_ports

JARS = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "timesplit" / "kafka-2.8.2"


class OldKafka(ApacheKafka):
    """The broker has a plaintext listener at `address`."""

    def __init__(self, properties: Mapping[str, str]) -> None:
        assert JARS.is_dir(), "Kafka 2.8 is missing: run tests/programs/install_old_kafka.sh"
        super().__init__(properties=properties)
        self._zookeeper: subprocess.Popen[bytes] | None = None

    def __exit__(self, *details: object) -> None:
        for process in filter(None, [*self.processes, self._zookeeper]):
            process.kill()
            process.wait()
        super().__exit__(*details)

    def _configure(self, node_id: int, kafka: int, *_: object) -> None:
        (zookeeper_port,) = free_ports(1)
        zookeeper = {
            "dataDir": self._folder / "zookeeper",
            "clientPortAddress": "127.0.0.1",
            "clientPort": zookeeper_port,
            "admin.enableServer": "false",
        }
        self._zookeeper = self._start("org.apache.zookeeper.server.ZooKeeperServerMain", 0, zookeeper)
        self._settings = {
            "broker.id": node_id,
            "listeners": f"PLAINTEXT://127.0.0.1:{kafka}",
            "log.dirs": self._folder / f"data{node_id}",
            "zookeeper.connect": f"127.0.0.1:{zookeeper_port}",
            "zookeeper.connection.timeout.ms": 120_000,
            "offsets.topic.replication.factor": 1,
            "transaction.state.log.replication.factor": 1,
            "transaction.state.log.min.isr": 1,
            **self._properties,
        }

    def _spawn(self, node_id: int) -> subprocess.Popen[bytes]:
        return self._start("kafka.Kafka", node_id, self._settings)

    def _start(self, main_class: str, number: int, settings: Mapping[str, object]) -> subprocess.Popen[bytes]:
        config = self._folder / f"server{number}.properties"
        config.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        with (self._folder / f"log{number}").open("ab") as log:
            return subprocess.Popen(
                ["java", *SMALL_JVM, "-cp", f"{JARS}/*", main_class, config], stdout=log, stderr=log
            )
