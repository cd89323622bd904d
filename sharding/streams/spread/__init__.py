"""Streams whose shards are on different nodes: the calls with which ticks, views and sealing reach remote shards."""
