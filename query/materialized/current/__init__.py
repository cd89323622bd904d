"""The rows of `view.__current`, which a query computes from the events that no step has written."""
