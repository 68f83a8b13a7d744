# Exact match with the row's `answer`, or another `column`. Only the correct text is rewarded, so no guard is needed.
reward:
  kind: exact
  ignore_case: true
  ignore_punctuation: true
