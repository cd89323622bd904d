"""The client that mirrors topics from Apache Kafka with their offsets."""
