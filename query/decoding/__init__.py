"""Decodes fields from the records of a snapshot, whatever its attributes are, and finds the values that a type changes.

SQL reads undeclared fields this way (`query/sql/sources/fields/`), and `query/checks/` verifies guessed attributes.
"""
