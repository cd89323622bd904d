"""Real Apache Kafka brokers (KRaft, default settings) on loopback, as the baseline of benchmarks.

`tests/install_tools.sh` fetches the jars. By default Kafka writes only to the page cache, whereas Timesplit calls
fdatasync before it responds in every comparison.
"""

import shutil
import subprocess
import tempfile
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Self

from tests.clients.kafka_tools import jars
from tests.support.certificates import Authority
from tests.support.ports import free_ports

READY_DEADLINE_S = 60.0
CLIENT_DEADLINE_S = 3_600.0
CLUSTER_ID = "5L6g3nShT-eMCtK--X86sw"


class ApacheKafka:
    """`count` processes, each both broker and controller, with their data in a temporary folder.

    With more than one process, internal topics have up to 3 replicas and min.insync.replicas is 2.
    """

    def __init__(
        self, count: int = 1, authority: Authority | None = None, properties: Mapping[str, str] | None = None
    ) -> None:
        """With a certificate authority, clients connect with TLS. `properties` are additional broker settings."""
        self._properties = properties or {}
        self.address = ""
        self._authority = authority
        self.processes: list[subprocess.Popen[bytes]] = []
        self.ready_s = 0.0
        self._count = count
        self._folder = Path(tempfile.mkdtemp(prefix="apache-kafka-"))

    def __enter__(self) -> Self:
        (self._folder / "log4j2.xml").write_text(
            '<Configuration status="ERROR"><Appenders><Console name="C" target="SYSTEM_ERR"><PatternLayout/></Console>'
            '</Appenders><Loggers><Root level="WARN"><AppenderRef ref="C"/></Root></Loggers></Configuration>'
        )
        ids = range(1, self._count + 1)
        ports = {node_id: free_ports(3) for node_id in ids}
        self.address = ",".join(f"127.0.0.1:{kafka}" for kafka, *_ in ports.values())
        voters = ",".join(f"{node_id}@127.0.0.1:{controller}" for node_id, (*_, controller) in ports.items())
        configs = {node_id: self._configure(node_id, *ports[node_id], voters) for node_id in ids}
        start = time.perf_counter()
        for node_id, config in configs.items():
            with (self._folder / f"log{node_id}").open("wb") as log:
                command = [*self._java(), "kafka.Kafka", str(config)]
                self.processes.append(subprocess.Popen(command, stdout=log, stderr=log))
        try:
            self._wait_until_ready()
        except BaseException:  # This includes interrupts, since nothing else would stop the brokers.
            self.__exit__()
            raise
        self.ready_s = time.perf_counter() - start
        return self

    def _configure(self, node_id: int, kafka: int, broker_port: int, controller: int, voters: str) -> Path:
        """Write a broker's settings and format its data folder."""
        copies = str(min(3, self._count))
        clients = f"{'PLAINTEXT' if self._authority is None else 'SSL'}://127.0.0.1:{kafka}"
        brokers = f"BROKERS://127.0.0.1:{broker_port}"
        properties = {
            "process.roles": "broker,controller",
            "node.id": str(node_id),
            "controller.quorum.voters": voters,
            "listeners": f"{clients},{brokers},CONTROLLER://127.0.0.1:{controller}",
            "advertised.listeners": f"{clients},{brokers}",
            "controller.listener.names": "CONTROLLER",
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,SSL:SSL,BROKERS:PLAINTEXT,CONTROLLER:PLAINTEXT",
            "inter.broker.listener.name": "BROKERS",
            "log.dirs": str(self._folder / f"data{node_id}"),
            "offsets.topic.replication.factor": copies,
            "transaction.state.log.replication.factor": copies,
            "transaction.state.log.min.isr": "1" if self._count == 1 else "2",
            "min.insync.replicas": "1" if self._count == 1 else "2",
            "group.initial.rebalance.delay.ms": "0",
            **self._properties,
        }
        if self._authority is not None:
            properties |= {
                "ssl.keystore.type": "PEM",
                "ssl.keystore.location": str(self._authority.issue(f"kafka{node_id}")),
                "ssl.truststore.type": "PEM",
                "ssl.truststore.location": str(self._authority.ca),
            }
        config = self._folder / f"server{node_id}.properties"
        config.write_text("".join(f"{key}={value}\n" for key, value in properties.items()))
        tool = ["java", "-cp", f"{jars()}/*", "kafka.tools.StorageTool", "format", "-t", CLUSTER_ID, "-c", str(config)]
        subprocess.run(tool, check=True, capture_output=True, timeout=60)
        return config

    def _java(self) -> list[str]:
        return [
            "java",
            "-server",
            "-Xms1G",
            "-Xmx1G",
            "-XX:+UseG1GC",
            "-XX:MaxGCPauseMillis=20",
            f"-Dlog4j2.configurationFile={self._folder / 'log4j2.xml'}",
            "-cp",
            f"{jars()}/*",
        ]

    def _wait_until_ready(self) -> None:
        from confluent_kafka import KafkaException
        from confluent_kafka.admin import AdminClient

        end = time.monotonic() + READY_DEADLINE_S
        while time.monotonic() < end and all(process.poll() is None for process in self.processes):
            try:
                admin = AdminClient(self.client | {"log_level": 0})
                brokers = admin.list_topics(timeout=1).brokers
                if len(brokers) == self._count:
                    return
            except KafkaException:
                continue
        raise RuntimeError(f"Apache Kafka did not start: {(self._folder / 'log1').read_text()[-2000:]}")

    def __exit__(self, *_: object) -> None:
        for process in self.processes:
            process.terminate()
        for process in self.processes:
            try:
                process.wait(20)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
        shutil.rmtree(self._folder, ignore_errors=True)

    @property
    def client(self) -> dict[str, object]:
        """The librdkafka settings for connecting to these brokers."""
        return client_settings(self.address, self._authority)

    @property
    def pids(self) -> list[int]:
        return [process.pid for process in self.processes]

    @property
    def pid(self) -> int:
        """The process id of a single-broker cluster."""
        (pid,) = self.pids
        return pid


def run_client(program: str, *arguments: str) -> str:
    """Run a Java class or source file with Kafka's jars and the optimizing compiler, and return its stdout."""
    command = ["java", "-Xmx1G", "-XX:+UseParallelGC", "-cp", f"{jars()}/*", program, *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=CLIENT_DEADLINE_S, check=False)
    assert done.returncode == 0, f"{program} ended with {done.returncode}:\n{(done.stdout + done.stderr)[-3000:]}"
    return done.stdout


def client_settings(servers: str, authority: Authority | None) -> dict[str, object]:
    tls = {} if authority is None else {"security.protocol": "SSL", "ssl.ca.location": str(authority.ca)}
    return {"bootstrap.servers": servers, **tls}
