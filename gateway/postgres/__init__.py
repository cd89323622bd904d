"""The PostgreSQL listener, which serves read-only SQL queries to PostgreSQL clients."""
