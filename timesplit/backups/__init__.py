"""Backups of a running node or cluster: `timesplit backup` and `timesplit restore`.

`layout` defines the files of a backup, `storage` and `bucket_storage` store them, `save` writes them, and `restore`
loads them into a cluster. The last two are clients of the Kafka and HTTP APIs; `sharding.backups` is the node's
side.
"""
