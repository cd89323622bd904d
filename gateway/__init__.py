"""The client-facing layer: the Kafka, HTTP, Arrow Flight and PostgreSQL listeners, and the web console."""
