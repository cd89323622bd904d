"""The costs and the latency of materialized views. `benchmark.py` describes the method."""
