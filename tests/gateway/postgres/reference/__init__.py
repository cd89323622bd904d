"""Compares the dialect `postgresql` with a real PostgreSQL, and with recordings of its results."""
