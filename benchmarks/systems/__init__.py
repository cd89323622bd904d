"""The systems that Timesplit is compared with."""
