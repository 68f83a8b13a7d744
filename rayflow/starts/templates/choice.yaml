# Multiple choice: compares the letter in the response with the row's `answer`.
reward:
  kind: choice
