"""The node's side of mirrors, which are topics that follow a topic in Apache Kafka with the same offsets."""
