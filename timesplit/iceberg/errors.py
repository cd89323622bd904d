"""The error of an Iceberg export."""

from ..errors import TimesplitError


class IcebergError(TimesplitError):
    """An export failed, for example because the catalog is unreachable or the table belongs to another topic."""
