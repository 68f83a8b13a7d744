"""The preference table: which rows a refresh computes, the Delta versions, their gate and their export."""
