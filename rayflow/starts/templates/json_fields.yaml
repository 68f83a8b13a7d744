# Credit for each field of the JSON object in the row's `answer`.
reward:
  kind: json_fields
