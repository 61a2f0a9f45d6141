"""The works of the part `breadth`, and the client that runs them on one system."""
