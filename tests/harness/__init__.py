"""What keeps end-to-end tests from failing by chance. Both `tests/clients` and `tests/cluster` use it."""
