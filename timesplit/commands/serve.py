"""`timesplit serve`: run one node until SIGTERM or Ctrl-C."""

import gc
import os
from dataclasses import fields
from pathlib import Path

import click

from store.limits.native_pools import limit_server_pools

from ..config.cgroups import count_cores
from ..config.container import fit_settings_to_container, guard_workers
from ..config.loader import LoadedSettings, SettingSource, load_settings
from ..config.memory import fit_settings_to_memory, read_memory_limit
from ..config.mistaken_paths import describe_mistaken_path
from ..config.settings import Settings, Value, find_misspelled_variables, format_setting, get_setting_spec
from .help_sections import write_sections

# All other options are listed after these, as advanced settings.
SECTIONS = {
    "Common settings": ("data", "kafka", "http", "postgres", "postgres_dialect", "advertise", "workers"),
    "Cluster settings": ("node_id", "peer", "members", "join"),
    "Options": ("config", "is_print", "help"),
}


class _ServeCommand(click.Command):
    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        help_option = self.get_help_option(ctx)  # Its name depends on the version of Click.
        named = {"help" if option is help_option else option.name: option for option in self.get_params(ctx)}
        rows = {name: row for name, option in named.items() if (row := option.get_help_record(ctx))}
        sections = {title: [rows.pop(name) for name in names] for title, names in SECTIONS.items()}
        write_sections(formatter, sections | {"Advanced settings": list(rows.values())})


@click.command(
    name="serve",
    cls=_ServeCommand,
    epilog="Settings without an option, such as memory_bytes_max, retention_ms and strict_queries, go in the --config"
    " file or in environment variables such as TIMESPLIT_RETENTION_MS. --print-config lists all of them.",
)
@click.option("--data", help="Data directory (default ./timesplit-data).")
@click.option("--kafka", help="HOST:PORT of the Kafka listener (default 127.0.0.1:9092).")
@click.option("--http", help="HOST:PORT of the HTTP listener (default 127.0.0.1:8080).")
@click.option("--postgres", help="HOST:PORT of the PostgreSQL listener (default: none).")
@click.option("--postgres-dialect", help="SQL dialect of the PostgreSQL listener: postgresql (default) or duckdb.")
@click.option("--advertise", help="HOST or HOST:PORT to advertise to clients.")
@click.option("--workers", metavar="N", help="Number of nodes to start on this machine, or auto for one per core.")
@click.option("--node-id", type=int, help="Id of this node (default 1).")
@click.option("--peer", help="HOST:PORT of the listener for other nodes (default 127.0.0.1:9192).")
@click.option("--members", help="Initial members of a new cluster: 1@HOST:PEERPORT,2@…")
@click.option("--join", help="Peer addresses of the cluster to join: HOST:PEERPORT,…")
@click.option("--config", type=click.Path(path_type=Path, dir_okay=False), help="TOML file with settings.")
@click.option(
    "--print-config", "is_print", is_flag=True, help="Print every setting with its value and source, then exit."
)
@click.option("--host", help="Label of this machine, used for replica placement.")
@click.option("--rack", help="Rack or availability zone of this machine, used for replica placement and client.rack.")
@click.option("--flight", help="HOST:PORT of the Arrow Flight SQL listener (default: none).")
@click.option("--listeners", help="Kafka listeners, instead of --kafka: SASL_SSL://HOST:PORT,…")
@click.option(
    "--advertised-listeners", help="Address to advertise to the clients of each listener: SASL_SSL://HOST:PORT,…"
)
@click.option(
    "--insecure",
    is_flag=False,
    flag_value="true",
    metavar="[peer]",
    help="Let other machines use all listeners without a login. --insecure=peer opens only the peer port.",
)
@click.option("--peer-tls", help="Folder with this node's TLS certificate for connections between nodes.")
@click.option("--peer-tls-mode", help="required (default), or allowed to also accept nodes without certificates.")
@click.option("--schema-registry-url", help="URL of the schema registry for decoding Avro and Protobuf values.")
@click.option("--log-level", help="Lowest level to log: FATAL, ERROR, WARN, INFO (default) or DEBUG.")
@click.option("--log-format", help="text (default), or json for one object per line.")
@click.option(
    "--traces",
    is_flag=True,
    default=None,
    help="Trace requests with OpenTelemetry, configured by the OTEL_* environment variables.",
)
def command(config: Path | None, *, is_print: bool, **options: Value | None) -> int:
    """Run a node that serves the Kafka and HTTP APIs from one data directory."""
    loaded = load_settings(options, config_file=config)
    given = [name for name, origin in loaded.origins.items() if origin is not SettingSource.DEFAULT]
    settings, warnings = fit_settings_to_container(loaded.settings, given)
    warnings += [
        f"{name} is not a setting and is ignored. Did you mean {suggestion}?"
        for name, suggestion in find_misspelled_variables(os.environ)
    ]
    if mistake := describe_mistaken_path(settings.data, "Give the listeners' addresses with --kafka and --http."):
        warnings.append(mistake)
    has_json_logs = loaded.settings.log_format == "json" and not is_print
    for text in () if has_json_logs else warnings:
        click.echo(f"timesplit: {text}", err=True)
    if is_print:
        _print_settings(loaded)
        return 0
    limit_server_pools(count_cores())
    if os.path.isdir(Path(loaded.settings.data, "workers")):  # noqa: PTH112 - an unreadable directory is reported later
        from ..config.worker_directories import check_worker_count

        check_worker_count(Path(loaded.settings.data), loaded.settings.workers)
    if loaded.settings.workers > 1:
        from ..workers.supervisor import supervise

        return supervise(settings, given, warnings if has_json_logs else ())
    settings = fit_settings_to_memory(settings, read_memory_limit(), given)
    guard_workers(settings)
    # Nearly all objects created during startup stay alive, so garbage collection is off until the node is ready.
    gc.disable()
    from ..server.lifecycle import serve

    is_peer_given = loaded.origins["peer"] is not SettingSource.DEFAULT
    if not has_json_logs:
        return serve(settings, is_peer_given=is_peer_given)
    from ..observability.logs import log_fatal_error

    try:
        return serve(settings, is_peer_given=is_peer_given, warnings=warnings)
    except Exception as error:  # noqa: BLE001 - with JSON logs, this error must be JSON too
        return log_fatal_error(error)


def _print_settings(loaded: LoadedSettings) -> None:
    for setting in fields(Settings):
        meaning = get_setting_spec(setting.name)
        value = getattr(loaded.settings, setting.name)
        # TOML has no null, so a setting without a value is a comment.
        line = f"# {setting.name} =" if value is None else f"{setting.name} = {format_setting(setting.name, value)}"
        click.echo(f"{line}  # {loaded.origins[setting.name]}; {meaning.unit}: {meaning.description}")
