"""The steps that fill a materialized view on its leader, and the position that they commit."""
