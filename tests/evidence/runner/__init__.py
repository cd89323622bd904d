"""Runs groups of long tests, and remembers which tests have passed on this source tree."""
