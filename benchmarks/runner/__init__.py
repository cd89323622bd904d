"""The parts of `python -m benchmarks` that all benchmarks share: options, nodes, meters, the baseline and results."""
