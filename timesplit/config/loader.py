"""Loading and validation of a node's settings.

Precedence, from lowest to highest: default, TOML file (`--config`), environment (`TIMESPLIT_…`), command line.
For `http`, the file overrides the environment.
"""

import os
import tomllib
from collections.abc import Mapping
from dataclasses import Field, dataclass, fields
from enum import StrEnum
from pathlib import Path
from typing import cast

from store.model.name_suggestions import find_closest_name

from ..errors import SettingsError
from .cgroups import count_cores
from .settings import (
    ADDRESSES,
    LOG_FORMATS,
    LOG_LEVELS,
    PEER_TLS_MODES,
    RACK_LENGTH_MAX,
    SYNC_BYTES_PER_S_MIN,
    WORKERS_MAX,
    Settings,
    Value,
    get_setting_spec,
    parse_address,
    parse_advertise,
    parse_join_addresses,
    parse_members,
)


class SettingSource(StrEnum):
    DEFAULT = "default"
    FILE = "file"
    ENVIRONMENT = "environment"
    COMMAND_LINE = "command line"


@dataclass(frozen=True, slots=True)
class LoadedSettings:
    """The effective settings, and for each setting name the source of its value."""

    settings: Settings
    origins: Mapping[str, SettingSource]


def load_settings(
    options: Mapping[str, Value | None],
    *,
    config_file: Path | None = None,
    environment: Mapping[str, str] | None = None,
) -> LoadedSettings:
    """Merge the defaults, the file, the environment and the command line, and validate the result.

    `options` holds the command line values, where None means not given. Raises: SettingsError.
    """
    environment = os.environ if environment is None else environment
    known: dict[str, Field[Value]] = {f.name: cast("Field[Value]", f) for f in fields(Settings)}
    values: dict[str, Value] = {}
    origins = dict.fromkeys(known, SettingSource.DEFAULT)
    for name, raw in _read_file(config_file).items():
        if name not in known:
            suggestion = find_closest_name(name, known)
            raise SettingsError(
                f"{config_file}: unknown setting {name!r}" + (f"; did you mean {suggestion}?" if suggestion else "")
            )
        try:
            values[name] = _convert_value(known[name], raw)
        except SettingsError as error:
            raise SettingsError(f"{config_file}: {error}") from error
        origins[name] = SettingSource.FILE
    for name, setting in known.items():
        text = environment.get(f"TIMESPLIT_{name.upper()}")
        # TIMESPLIT_HTTP also selects the node that client commands connect to. A URL can only be meant for them, and
        # the node's own config file takes precedence.
        is_for_clients = name == "http" and text is not None and (origins[name] is SettingSource.FILE or "://" in text)
        if text is not None and not is_for_clients:
            values[name] = _convert_value(setting, text)
            origins[name] = SettingSource.ENVIRONMENT
    for name, given in options.items():
        if given is not None:
            values[name] = _convert_value(known[name], given)
            origins[name] = SettingSource.COMMAND_LINE
    settings = Settings(**values)  # pyright: ignore[reportArgumentType] - each value was checked against its field
    _check_meta_engine(settings)
    _check_listeners(settings)
    if settings.members and settings.join:
        raise SettingsError(
            "members and join cannot both be set. Use members to bootstrap a cluster, or join to add a node to one."
        )
    if settings.members and settings.node_id not in parse_members(settings):
        raise SettingsError(
            f"members does not include this node, whose node_id is {settings.node_id}: {settings.members!r}"
        )
    parse_join_addresses(settings)
    _check_rack(settings.rack)
    _check_peer_tls(settings)
    _check_admin(settings)
    _check_oauth(settings)
    _check_log(settings)
    _check_sync(settings)
    _check_remote(settings, environment)
    if settings.schema_registry_url:
        _check_registry_url(settings.schema_registry_url)
    _check_open_listeners(settings, is_peer_given=origins["peer"] is not SettingSource.DEFAULT)
    return LoadedSettings(settings, origins)


def _check_open_listeners(settings: Settings, *, is_peer_given: bool) -> None:
    from .open_listeners import check_open_listeners  # keeps the gateway out of the start of commands

    peer = parse_address(settings.peer, "peer")
    if settings.members and not is_peer_given:
        peer = parse_members(settings)[settings.node_id]
    check_open_listeners(settings, peer_host=peer[0])


def _check_registry_url(url: str) -> None:
    from store.decoding.registry_client import HttpSchemaRegistry  # most commands need no HTTP client
    from store.errors import InvalidRegistryUrlError

    try:
        HttpSchemaRegistry(url)
    except InvalidRegistryUrlError as error:
        raise SettingsError(str(error)) from None


def _read_file(path: Path | None) -> Mapping[str, Value]:
    if path is None:
        return {}
    try:
        return tomllib.loads(path.read_text())
    except tomllib.TOMLDecodeError as error:
        hint = 'strings and addresses need quotes, as in kafka = "127.0.0.1:9092"'
        raise SettingsError(f"Cannot parse the config file {path} ({hint}): {error}") from error
    except (OSError, UnicodeDecodeError) as error:
        raise SettingsError(f"Cannot read the config file {path}: {error}") from error


def _convert_value(setting: Field[Value], raw: Value) -> Value:
    name = setting.name
    spec = get_setting_spec(name)
    if name == "insecure":
        return "peer" if raw == "peer" else str(_convert_flag(name, raw, "true, false or peer")).lower()
    if isinstance(setting.default, bool | None):
        return _convert_flag(name, raw, "true or false")
    if isinstance(setting.default, int):
        if name == "workers" and raw == "auto":
            return min(count_cores(), WORKERS_MAX)
        if isinstance(raw, bool) or not isinstance(raw, str | int):
            raise SettingsError(f"{name} must be an integer, not {raw!r}.")
        try:
            number = int(raw)
        except ValueError as error:
            raise SettingsError(f"{name} must be an integer, not {raw!r}.") from error
        if (spec.minimum is not None and number < spec.minimum) or (spec.maximum is not None and number > spec.maximum):
            raise SettingsError(
                f"{name} is {number}, but must be from {spec.minimum} to {spec.maximum} {spec.unit}".rstrip()
            )
        return number
    if not isinstance(raw, str):
        if name in ADDRESSES and isinstance(raw, int):
            raise SettingsError(f'{name} must be "HOST:PORT", such as {name} = "127.0.0.1:{raw}", not {raw}.')
        raise SettingsError(f"{name} must be a quoted string, not {raw!r}.")
    return raw


def _convert_flag(name: str, raw: Value, choices: str) -> bool:
    if isinstance(raw, str) and raw.lower() in {"true", "false", "1", "0", "yes", "no"}:
        return raw.lower() in {"true", "1", "yes"}
    if isinstance(raw, bool):
        return raw
    raise SettingsError(f"{name} must be {choices}, not {raw!r}.")


def _check_rack(rack: str) -> None:
    if len(rack) > RACK_LENGTH_MAX:
        raise SettingsError(f"rack has {len(rack)} characters, but may have at most {RACK_LENGTH_MAX}.")
    # The Java client trims client.rack, so such a rack would never match.
    if rack != rack.strip() or not rack.isprintable():
        raise SettingsError(f"rack must be printable text that does not begin or end with a space, not {rack!r}.")


def _check_peer_tls(settings: Settings) -> None:
    if not settings.peer_tls_mode:
        return
    if settings.peer_tls_mode not in PEER_TLS_MODES:
        raise SettingsError(f"peer_tls_mode must be {' or '.join(PEER_TLS_MODES)}, not {settings.peer_tls_mode!r}.")
    if not settings.peer_tls:
        raise SettingsError("peer_tls_mode requires peer_tls, the folder with the node's certificates.")


def _check_admin(settings: Settings) -> None:
    if bool(settings.admin_user) != bool(settings.admin_password_file):
        raise SettingsError("admin_user and admin_password_file must be set together.")
    if ":" in settings.admin_user:
        raise SettingsError(
            f"admin_user is {settings.admin_user!r}, but HTTP Basic authentication cannot send a name with a colon."
            " Give only the name, such as admin."
        )


def _check_oauth(settings: Settings) -> None:
    if settings.oauth_jwks and not (settings.oauth_audience and settings.oauth_issuer):
        raise SettingsError(
            "oauth_jwks requires oauth_audience and oauth_issuer, because a provider may sign the tokens of other"
            " applications and tenants with the same keys. Set them to the claims aud and iss of your tokens."
        )


def _check_log(settings: Settings) -> None:
    if settings.log_level.upper() not in LOG_LEVELS:
        raise SettingsError(f"log_level must be one of {', '.join(LOG_LEVELS)}, not {settings.log_level!r}.")
    if settings.log_format not in LOG_FORMATS:
        raise SettingsError(f"log_format must be {' or '.join(LOG_FORMATS)}, not {settings.log_format!r}.")


def _check_sync(settings: Settings) -> None:
    if bool(settings.sync_user) != bool(settings.sync_password_file):
        raise SettingsError("sync_user and sync_password_file must be set together.")
    if 0 < settings.sync_bytes_per_s < SYNC_BYTES_PER_S_MIN:
        raise SettingsError(
            f"sync_bytes_per_s is {settings.sync_bytes_per_s}, but must be at least {SYNC_BYTES_PER_S_MIN}, or 0 for no"
            " limit."
        )


def _check_remote(settings: Settings, environment: Mapping[str, str]) -> None:
    if not settings.remote_url:
        if settings.remote_endpoint or settings.remote_region:
            raise SettingsError("remote_endpoint and remote_region require remote_url, such as s3://BUCKET/PREFIX.")
        return
    from sharding.errors import InvalidRequestError  # keeps the node out of the start of commands
    from sharding.remote.s3_location import S3Location

    try:
        S3Location.parse(settings.remote_url, "", "", {})
    except InvalidRequestError as error:
        raise SettingsError(f"Cannot use remote_url: {error}") from None
    try:
        S3Location.parse(settings.remote_url, settings.remote_endpoint, settings.remote_region, environment)
    except InvalidRequestError as error:
        raise SettingsError(str(error)) from None


def _check_listeners(settings: Settings) -> None:
    from .kafka_listeners import parse_listeners  # keeps the gateway out of the start of commands

    for name in ADDRESSES:
        parse_address(cast("str", getattr(settings, name)), name)
    if settings.flight:
        parse_address(settings.flight, "flight")
    if settings.postgres:
        parse_address(settings.postgres, "postgres")
    if (typing := settings.flight_parameter_types) not in {"inferred", "typed", "text"}:
        raise SettingsError(f"flight_parameter_types must be inferred, typed or text, not {typing!r}.")
    if settings.postgres_dialect not in {"duckdb", "postgresql"}:
        raise SettingsError(f"postgres_dialect must be postgresql or duckdb, not {settings.postgres_dialect!r}.")
    if settings.flight_tls and not settings.tls_certificate:
        raise SettingsError("flight_tls requires tls_certificate.")
    if settings.postgres_tls and not settings.tls_certificate:
        raise SettingsError("postgres_tls requires tls_certificate.")
    if (
        (settings.flight_tls or settings.postgres_tls)
        and settings.tls_client_auth != "none"
        and not settings.tls_client_ca
    ):
        raise SettingsError(
            "tls_client_auth requires tls_client_ca, the CA certificates that sign client certificates."
        )
    parse_advertise(settings)
    parse_listeners(settings)


def _check_meta_engine(settings: Settings) -> None:
    from raft.engines import Engine  # keeps Raft out of the start of commands

    engines = [engine.value for engine in Engine]
    if settings.meta_engine not in engines:
        raise SettingsError(f"meta_engine must be {' or '.join(engines)}, not {settings.meta_engine!r}.")
