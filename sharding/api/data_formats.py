"""The data format at which each feature begins. This is the only place that gives a feature its format number.

A node uses a feature only once the cluster's format has reached that number (`ShardAccess.may_use`), because an older
node could not read its messages, commands or files. `raft.formats` has the range of formats at which this release runs,
and docs/decisions/0019 explains how to extend a format.

No service runs below the lowest format of that range, so the services need no check for the features up to it. The
catalog does: its log begins at format 3, and the replay of a command must give the state that it first gave. These
numbers therefore never change.

The versions of single file types, of backups and of cursors are separate, and are defined with their layouts.
"""

from typing import Final

# Conditions of the catalog's commands

BALANCING_MIN_FORMAT: Final = 7
"""Balancing, draining, and the removal of shards."""
NO_COMPACTED_RUNS_MIN_FORMAT: Final = 7
"""The first of a concurrent seal and a change to compaction wins, and the other fails."""
RECOVERY_MIN_FORMAT: Final = 7
"""The catalog records which replicas are complete, and which shards with several replicas are lost."""
REMOTE_MIN_FORMAT: Final = 7
"""The setting `remote.storage.enable` takes effect."""
SPREAD_MIN_FORMAT: Final = 7
"""The setting `history.replication` takes effect."""
FIELD_IDS_MIN_FORMAT: Final = 8
"""The catalog assigns the field ids of Parquet files and Iceberg tables."""
HOME_VERSION_MIN_FORMAT: Final = 8
"""The catalog rejects runs that were copied to a topic's former home nodes."""
EMPTIED_TOPICS_MIN_FORMAT: Final = 10
"""A topic keeps its `evicted_end` while it has no listed object."""
RESET_HOLD_MIN_FORMAT: Final = 10
"""A reset of the history's own limit is also delayed if the change lowers `retention.*`."""
NEWEST_EXPIRY_MIN_FORMAT: Final = 11
"""Time limits can also apply to a stream's open split and its newest sealed split."""
STANDBY_MIN_FORMAT: Final = 11
"""The catalog lists its deleted topics, for a standby cluster."""
GROWTH_MIN_FORMAT: Final = 12
"""Shards and topics record the replication factor to which they grow when nodes join."""
HISTORY_RULE_MIN_FORMAT: Final = 12
"""The catalog rejects a change that shortens a history without asking for it, and pending holds become settings."""

# Conditions of the services

TAKEOVER_MIN_FORMAT: Final = 12
"""A promotion or a restore raises the leader epochs, and copies transactional ids. Rounds omit what has not changed."""
BACKUP_HOLD_MIN_FORMAT: Final = 12
"""A backup holds back DeleteRecords and compaction."""
EXACT_AGGREGATES_MIN_FORMAT: Final = 12
"""No node estimates a percentile or a distinct count, and all align weeks alike, so any may finish an aggregate."""
PARTITIONER_MIN_FORMAT: Final = 12
"""Inserts follow the setting `partitioner` or a sample of the topic's keys, which any replica can take."""
