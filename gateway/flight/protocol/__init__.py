"""The protobuf messages of Flight and Flight SQL. `make flight-messages` generates the `*_pb2` modules."""
