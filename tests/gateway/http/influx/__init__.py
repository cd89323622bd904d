"""Tests of the InfluxDB API."""
