"""Scripted histories for the disk budget, the memory budget, the scrubber, the registry and the read-only start.

Each schedule waits for the state that it needs, so it finds its planted bug with any seed.
"""
