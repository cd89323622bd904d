"""Runs Kafka Connect with Debezium's connectors for PostgreSQL, from the jars that install_debezium.sh fetches."""

from tests.support.ports import free_ports

from .java_programs import JavaProgram, jars, write_properties

CONNECT = "org.apache.kafka.connect"


def start_debezium(node, folder, port, connectors):
    """Start a worker with only the settings that have no default. `connectors` has further ones by topic prefix."""
    worker = {
        "bootstrap.servers": node.kafka,
        "listeners": f"http://127.0.0.1:{free_ports(1)[0]}",
        "key.converter": f"{CONNECT}.json.JsonConverter",
        "value.converter": f"{CONNECT}.json.JsonConverter",
        "offset.storage.file.filename": folder / "offsets",
        "plugin.path": jars().with_name("debezium"),
        "plugin.discovery": "service_load",
    }
    files = [write_properties(folder / "worker.properties", worker)]
    for prefix, settings in connectors.items():
        connector = {
            "name": prefix,
            "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
            "topic.prefix": prefix,
            "plugin.name": "pgoutput",
            "database.hostname": "127.0.0.1",
            "database.port": port,
            "database.user": "postgres",
            "database.dbname": "postgres",
        }
        files.append(write_properties(folder / f"{prefix}.properties", connector | settings))
    return JavaProgram(folder, f"{CONNECT}.cli.ConnectStandalone", *files)
