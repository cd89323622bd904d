"""Edge sync: the sender at the edge, the receiver in the cloud, and their messages (docs/decisions/0061)."""
