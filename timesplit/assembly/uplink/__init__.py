"""The link over which an edge delivers its synced topics."""
