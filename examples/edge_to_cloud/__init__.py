"""An embedded database, an edge node and a cluster, connected by edge sync. `__main__.py` runs them."""
