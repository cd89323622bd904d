"""Benchmarks. Each reports a ratio against another system or a stated baseline, measured in the same run."""
