# Validates the response as JSON against the row's `schema`. The guard also requires the row's `topic` in the response.
reward:
  kind: json_schema
  guards: {max_repetition: 0.3, max_copied: 0.5, topic_column: topic}
