"""What other settings of the selection would do, estimated from stored scores."""
