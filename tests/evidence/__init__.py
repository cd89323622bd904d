"""The long tests that belong to no single module, and the runner of `make evidence` and `make search`."""
