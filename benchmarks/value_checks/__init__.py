"""The benchmark `value_checks`, and the program that it runs with each version."""
