"""The differences between Linux and macOS: syncing files, memory limits, socket options, and ending with a parent.

Each function checks whether a system call exists, not which system it runs on, so tests can imitate macOS by hiding
the Linux calls. Optimizations that only Linux has (AIO, `RWF_NOWAIT`, `malloc_trim` and cgroups) stay with their users,
which work without them. Every layer may import this package, and it imports only the standard library.
That is why it also has the resolver of host names, the TLS context of clients, and shielded waits.
"""
