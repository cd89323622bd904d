"""What `benchmarks.curves` and `benchmarks.study` are made of."""
