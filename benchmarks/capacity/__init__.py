"""The capacity of a server under the mix, measured with clients that need little CPU."""
