"""The owner of local data files: a registry of their uses, the rule for deleting them, and the collector."""
