"""Opening of Iceberg catalogs: a folder with a SQLite file, a SQL database, or a REST catalog.

Further catalog properties, such as a token, come from pyiceberg's own configuration of the catalog `timesplit`.
"""

import re
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final, cast

from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.catalog.sql import SqlCatalog
from pyiceberg.exceptions import RESTError
from pyiceberg.utils.config import Config
from requests import PreparedRequest, RequestException, Response, Session
from requests.adapters import HTTPAdapter
from sqlalchemy.exc import SQLAlchemyError

from .errors import IcebergError

if TYPE_CHECKING:
    from pyiceberg.catalog import Catalog

NAME: Final = "timesplit"
"""The catalog's name in pyiceberg's configuration. A SQL catalog also stores its tables under this name."""
CONNECT_DEADLINE_S: Final = 10.0
RESPONSE_DEADLINE_S: Final = 120.0


def open_catalog(location: str, warehouse: str | None) -> "Catalog":
    """Open the catalog at `location`: a folder, an HTTP(S) URL or a database URL. Raises: IcebergError."""
    given = {"uri": location} | ({} if warehouse is None else {"warehouse": warehouse})
    configured = cast("Mapping[str, str]", Config().get_catalog_config(NAME) or {})
    with translate_catalog_errors(location):
        if location.startswith(("http://", "https://")):
            return _RestCatalog(NAME, **{**configured, **given})
        if "://" not in location:
            folder = Path(location).absolute()
            folder.mkdir(parents=True, exist_ok=True)
            given = {"uri": f"sqlite:///{folder / 'catalog.db'}", "warehouse": warehouse or f"file://{folder}"}
        elif "warehouse" not in {**configured, **given}:
            raise IcebergError(
                f"The catalog {_strip_credentials(location)} only lists tables. Pass --warehouse to say where their"
                " metadata is stored."
            )
        return SqlCatalog(NAME, **{**configured, **given})


@contextmanager
def translate_catalog_errors(location: str) -> Generator[None]:
    """Convert the errors of a catalog in the enclosed code into an IcebergError that names the catalog."""
    try:
        yield
    except (RESTError, RequestException, SQLAlchemyError, OSError, ImportError) as error:
        reason = str(error).strip().partition("\n")[0] or type(error).__name__
        raise IcebergError(f"A request to the catalog {_strip_credentials(location)} failed: {reason}") from error


def _strip_credentials(location: str) -> str:
    """Remove the user and password from a URL, because error messages end up in logs."""
    return re.sub(r"//[^/]*@", "//", location)


class _RestCatalog(RestCatalog):
    """A REST catalog with timeouts. pyiceberg's own waits forever for a server that never responds."""

    def _create_session(self) -> Session:
        session = super()._create_session()
        for scheme in ("http://", "https://"):
            session.mount(scheme, _TimeoutAdapter())
        return session


class _TimeoutAdapter(HTTPAdapter):
    def send(
        self,
        request: PreparedRequest,
        stream: bool = False,
        timeout: object = None,
        verify: bool | str = True,
        cert: object = None,
        proxies: dict[str, str] | None = None,
    ) -> Response:
        return super().send(
            request,
            stream=stream,
            timeout=cast("float | None", timeout) or (CONNECT_DEADLINE_S, RESPONSE_DEADLINE_S),
            verify=verify,
            cert=cast("str | None", cert),
            proxies=proxies,
        )
