"""The places that may store erased records. Each offers a `job.Visit` for its phases, and none calls another."""
