"""The built-in schema registry, which serves the REST API of Confluent Schema Registry."""
