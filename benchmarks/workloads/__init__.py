"""Generated events and queries."""
