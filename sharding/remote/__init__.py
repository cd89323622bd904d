"""Remote storage: runs and packs in an object store (docs/decisions/0062)."""
