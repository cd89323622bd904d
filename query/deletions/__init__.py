"""Deletion of a time range, for HTTP and the embedded database: the count, its notices, the limits and the request."""
