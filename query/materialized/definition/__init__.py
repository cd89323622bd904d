"""What CREATE MATERIALIZED VIEW accepts, and the definition that it stores or replaces."""
