"""What only the synchronous API needs: locks, interrupts, and waiting in a thread."""
