"""The buffer beside the durable insert (`ack=buffer`). Begin with `buffers`."""
