"""The PostgreSQL listener, which serves SQL to PostgreSQL clients."""
