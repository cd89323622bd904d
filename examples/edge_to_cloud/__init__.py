"""An embedded database that syncs a materialized view to a cluster. `__main__.py` runs both."""
