"""Episodes with tools: the user's tools in processes of their own, and the loop between them and an engine."""
