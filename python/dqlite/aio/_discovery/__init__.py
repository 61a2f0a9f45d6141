"""Ways to reach a cluster beside the native leader search: custom streams, node files."""
