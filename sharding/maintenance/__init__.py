"""Background work: disk and memory budgets, scrubbing and repair."""
