"""SQL text and parameters: what the client must know before it sends a statement."""
