"""Removal of erased records from every place that stores them. `phases` has the rules, and `eraser` executes them."""
